package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/coordinator"
	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/operator"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/machine/tuning"
)

// coordinatorFlags are the settings of "muster coordinator".
type coordinatorFlags struct {
	serverFlags
	listen, advertise, name string
	join                    []string
	token, kubernetesSecret string
	pingListen              string
	pingCert, pingKey       string
	settings                coordinator.Settings
	plannedStart            time.Time
	forwardRenewalsFrom     int
	deletionSpeedup         int
	storageFence            string
	pageConfig              string
	allowProbeHost          []string
	podAccessFrom           []string
	podCIDR, serviceCIDR    string
	etcd                    etcd.ClientConfig
}

func (s *coordinatorFlags) add(f *pflag.FlagSet) {
	s.serverFlags.add(f, ":7701", ":7706")
	s.settings = coordinator.DefaultSettings()
	s.settings.Given = f.Changed
	f.StringVar(&s.advertise, "advertise", "",
		"host at which others reach the coordinator "+
			"(default: the host of --listen, or the source of the route to --join or of the default route)")
	f.StringVar(&s.listen, "listen", ":7700", "HOST:PORT of the API for clients, agents and other coordinators; port 0 picks a free port")
	f.StringVar(&s.pingListen, "ping-listen", "", "HOST:PORT at which jobs send the pings of push checks, such as :7705 (default: off)")
	f.StringVar(&s.pingCert, "ping-tls-cert-file", "", "serve pings over HTTPS with this PEM certificate chain; a renewal needs no restart")
	f.StringVar(&s.pingKey, "ping-tls-key-file", "", "PEM key of --ping-tls-cert-file")
	f.StringVar(&s.name, "name", "", "name of this coordinator, unique among coordinators and nodes (default: coordinator-HOSTNAME)")
	f.StringSliceVar(&s.join, "join", nil, "API addresses of the coordinators to join, HOST:PORT; needed only for the first start")
	f.StringVar(&s.token, "token", "", `join token from "muster token create --role coordinator"; needed only for the first start`)
	config.Secret(f, "token")
	f.StringVar(&s.kubernetesSecret, "kubernetes-secret", "",
		`Secret of Kubernetes in which "muster operator" keeps the join token; --join must then list all coordinators, including this one`)
	f.DurationVar(&s.settings.LeaseTTL, "lease-ttl", s.settings.LeaseTTL,
		"time for which a node's lease is valid after each renewal, 3s to 10m")
	f.DurationVar(&s.settings.AgentGrace, "agent-grace", s.settings.AgentGrace,
		"time before pods move off a node whose agent is down but whose machine is up, 0 to 1h")
	f.StringVar(&s.podCIDR, "pod-cidr", podnet.Default,
		"IPv4 range for pod addresses, /8 to /24; each node gets a /24, and existing nodes keep theirs")
	f.StringVar((*string)(&s.settings.PodNetwork.Mode), "pod-network", "",
		"how pods reach other nodes: vxlan (UDP port 7708) or direct (default: the current mode; vxlan in a new cluster)")
	f.StringSliceVar(&s.podAccessFrom, "pod-access-from", nil,
		"IPv4 CIDR ranges that may reach pods and cluster IPs, in addition to nodes and coordinators; may be empty")
	f.DurationVar(&s.settings.Snapshots.Every, "snapshot-every", s.settings.Snapshots.Every,
		"interval between automatic snapshots of the store, at least 1s; 0 disables them")
	f.IntVar(&s.settings.Snapshots.Keep, "snapshot-keep", s.settings.Snapshots.Keep,
		"number of automatic snapshots to keep, at least 1")
	f.StringVar(&s.settings.Snapshots.Dir, "snapshot-dir", "", "directory for automatic snapshots (default: snapshots in the data directory)")
	f.StringVar(&s.storageFence, "storage-fence-command", "",
		"program that takes a lost node's access to --shared-volume-dir away; it gets the node's name and address")
	f.StringVar(&s.pageConfig, "page-config", "", "for the systemd unit: client config to renew for the page on this machine")
	f.Lookup("page-config").Hidden = true
	f.TimeVar(&s.plannedStart, "planned-start", time.Time{}, []string{time.RFC3339}, `when "muster dev" started the cluster`)
	f.Lookup("planned-start").Hidden = true
	f.IntVar(&s.forwardRenewalsFrom, "forward-renewals-from", 0, "for tests: number of nodes from which agents renew through followers")
	f.Lookup("forward-renewals-from").Hidden = true
	f.IntVar(&s.deletionSpeedup, "deletion-speedup", 0, "for tests: divisor of the waits before ephemeral nodes are deleted")
	f.Lookup("deletion-speedup").Hidden = true
	ServiceCIDRFlag(f, &s.serviceCIDR)
	AlertFlags(f, &s.settings.Alerts)
	HistoryFlags(f, &s.settings.CheckHistory)
	f.StringSliceVar(&s.allowProbeHost, "allow-probe-host", nil, "CIDR ranges that probes may reach in addition to the pod's address")
	f.StringSliceVar(&s.etcd.Endpoints, "etcd-endpoints", nil, "URLs of an external etcd, http[s]://HOST:PORT (default: embedded etcd)")
	f.StringVar(&s.etcd.CA, "etcd-ca", "", "PEM file with the CA certificates that verify --etcd-endpoints (default: the system's CAs)")
	f.StringVar(&s.etcd.Cert, "etcd-cert", "", "PEM file with the client certificate for --etcd-endpoints; requires --etcd-key")
	f.StringVar(&s.etcd.Key, "etcd-key", "", "PEM file with the private key of --etcd-cert")
	f.StringVar(&s.etcd.User, "etcd-user", "", "user name for --etcd-endpoints; requires --etcd-password-file")
	f.StringVar(&s.etcd.PasswordFile, "etcd-password-file", "", "file with the password of --etcd-user")
}

// externalEtcd returns the validated --etcd-* flags, or nil if the embedded etcd is used.
func (s *coordinatorFlags) externalEtcd() (*etcd.ClientConfig, error) {
	if len(s.etcd.Endpoints) == 0 {
		if s.etcd.CA+s.etcd.Cert+s.etcd.Key+s.etcd.User+s.etcd.PasswordFile != "" {
			return nil, cli.Usagef("--etcd-ca, --etcd-cert, --etcd-key, --etcd-user and --etcd-password-file require --etcd-endpoints")
		}
		return nil, nil
	}
	if err := s.etcd.Check(); err != nil {
		return nil, cli.Usage(err)
	}
	return &s.etcd, nil
}

// pingTLS validates the --ping-tls-* flags. It returns nil for plain HTTP.
func (s *coordinatorFlags) pingTLS(log *slog.Logger) (*tls.Config, error) {
	if s.pingCert+s.pingKey == "" {
		return nil, nil
	}
	if s.pingListen == "" || s.pingCert == "" || s.pingKey == "" {
		return nil, cli.Usagef("--ping-tls-cert-file and --ping-tls-key-file must be used together, and with --ping-listen")
	}
	cfg, err := cli.LoadTLS(s.pingCert, s.pingKey, log)
	if err != nil {
		return nil, cli.Usagef("--ping-tls-cert-file and --ping-tls-key-file: %w", err)
	}
	return cfg, nil
}

// parseNetworks parses the values of a flag. It skips empty ones, which is how a settings file
// passes "".
func parseNetworks(flag string, values []string) ([]netip.Prefix, error) {
	var networks []netip.Prefix
	for _, text := range values {
		if text == "" {
			continue
		}
		p, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			return nil, cli.Usagef("--%s %s: want a network such as 10.0.0.0/8", flag, text)
		}
		networks = append(networks, p)
	}
	return networks, nil
}

// awaitJoin waits until a coordinator on Kubernetes may start. If the coordinator must join a
// cluster, awaitJoin sets s.token. Otherwise, it clears s.join.
func (s *coordinatorFlags) awaitJoin(ctx context.Context, log *slog.Logger) error {
	_, port, _ := net.SplitHostPort(s.listen)
	start := operator.Start{
		HasCluster: func() bool { return coordinator.HasCluster(s.dataDir) },
		Secret:     s.kubernetesSecret, Address: net.JoinHostPort(s.advertise, port), All: s.join,
	}
	if !slices.Contains(s.join, start.Address) {
		return cli.Usagef("--kubernetes-secret: --join must include this coordinator's --advertise and port, which are %q", start.Address)
	}
	api, err := kubeclient.New("")
	if err != nil {
		return fmt.Errorf("--kubernetes-secret: %w", err)
	}
	s.token = start.AwaitToken(ctx, api, log)
	if s.token == "" {
		s.join = nil
	}
	return nil
}

// coordinatorConfig validates the flags and converts them to the coordinator's configuration,
// except for --join and --token.
func (s *coordinatorFlags) coordinatorConfig(log *slog.Logger) (cfg coordinator.Config, err error) {
	external, err := s.externalEtcd()
	if err != nil {
		return cfg, err
	}
	if s.settings.AllowProbeHosts, err = parseNetworks("allow-probe-host", s.allowProbeHost); err != nil {
		return cfg, err
	}
	if s.settings.PodNetwork.AccessFrom, err = parseNetworks("pod-access-from", s.podAccessFrom); err != nil {
		return cfg, err
	}
	if s.settings.PodCIDR, err = netip.ParsePrefix(s.podCIDR); err != nil {
		return cfg, cli.Usagef("--pod-cidr %s: want a network such as %s", s.podCIDR, podnet.Default)
	}
	if s.settings.ServiceCIDR, err = ParseServiceCIDR(s.serviceCIDR); err != nil {
		return cfg, err
	}
	if _, err := exec.LookPath(s.storageFence); err != nil && s.storageFence != "" {
		return cfg, cli.Usagef("--storage-fence-command: %w", err)
	}
	pingTLS, err := s.pingTLS(log)
	if err != nil {
		return cfg, err
	}
	return coordinator.Config{
		DataDir: s.dataDir, Listen: s.listen, HTTPListen: s.httpListen, GossipListen: s.gossipListen, Advertise: s.advertise,
		Name: s.name, Settings: s.settings, Etcd: external, OpenMetrics: s.metricsAuth == "none",
		OpenHealth:   s.metricsAuth == "except-health",
		PlannedStart: s.plannedStart, Replace: s.kubernetesSecret != "", PingListen: s.pingListen, PingTLS: pingTLS,
		ForwardRenewalsFrom: s.forwardRenewalsFrom,
		DeletionSpeedup:     s.deletionSpeedup,
		StorageFenceCommand: s.storageFence, PageConfig: s.pageConfig, Log: log,
	}, nil
}

// DeclareCoordinator is like [DeclareAgent], for the coordinator.
func DeclareCoordinator(f *pflag.FlagSet) (check func() error) {
	var s coordinatorFlags
	s.add(f)
	return func() error {
		log, err := s.checkUnstarted()
		if err != nil {
			return err
		}
		cfg, err := s.coordinatorConfig(log)
		if err != nil {
			return err
		}
		cfg.Join = s.join
		_, err = coordinator.New(cfg)
		return err
	}
}

// CoordinatorCommand returns "muster coordinator".
func CoordinatorCommand(env cli.Env) *cobra.Command {
	var s coordinatorFlags
	cmd := &cobra.Command{
		Use: "coordinator --data-dir DIR", Args: cobra.NoArgs, Short: "Run a coordinator",
		Long: `Run a coordinator, which stores the cluster's state and schedules pods, in the foreground.
It uses an embedded etcd unless --etcd-endpoints is set. It writes an admin client config to DIR/client.yaml.

With three coordinators, any one may fail. They share these flags, so a coordinator that joins needs none of them: --lease-ttl,
--agent-grace, --pod-*, --service-cidr, --allow-probe-host, --snapshot-every, --snapshot-keep, --check-history-* and the
settings of alerts. To change one for all, change it on any coordinator and restart that one. The cluster uses the receivers of all.`,
		Example: `  muster coordinator --data-dir /var/lib/muster/coordinator --advertise 10.0.0.1
  MUSTER_CONFIG=/var/lib/muster/coordinator/client.yaml muster status
  # On two more machines; the token is from "muster token create --role coordinator --uses 2"
  muster coordinator --data-dir /var/lib/muster/coordinator --join 10.0.0.1:7700 --token TOKEN`,
	}
	s.add(cmd.Flags())
	s.setRun(cmd, env, func(ctx context.Context, log *slog.Logger) error {
		cfg, err := s.coordinatorConfig(log)
		if err != nil {
			return err
		}
		if s.kubernetesSecret != "" {
			if err := s.awaitJoin(ctx, log); err != nil || ctx.Err() != nil {
				return err
			}
		}
		cfg.Join, cfg.Token = s.join, s.token
		cfg.Heap = &tuning.Heap{Getenv: env.Getenv}
		c, err := coordinator.New(cfg)
		if err != nil {
			return cli.Usage(err)
		}
		err = c.Run(ctx)
		if _, repair := errors.AsType[*coordinator.RepairError](err); repair && env.UnderSystemd() && ctx.Err() == nil {
			fmt.Fprintln(env.Stderr, apicall.Explain(err))
			return cli.ExitCode(cli.ExitConfig)
		}
		return err
	})
	return cmd
}

// HistoryFlags declares the flags for the stored latency history of checks. Both "muster
// coordinator" and "muster dev" have these flags.
func HistoryFlags(f *pflag.FlagSet, to *series.Config) {
	f.IntVar(&to.Targets, "check-history-targets", series.Defaults.Targets,
		"number of targets whose latency is kept for 30 days, at most 100000; 0 turns that off and deletes it")
	f.DurationVar(&to.Step, "check-history-step", series.Defaults.Step,
		"for tests: shortest interval of the kept latency, 1s to 5m; a change discards the kept latency")
}

// AlertFlags declares the settings about alerts. Both "muster coordinator" and "muster dev" have
// these flags.
func AlertFlags(f *pflag.FlagSet, to *alert.Config) {
	f.StringArrayVar(&to.Chats, "notify", nil,
		"[NAME=]URL of a chat, push or mail service for alerts, such as slack://… or smtp://… (may be repeated)")
	f.StringArrayVar(&to.Webhooks, "webhook", nil, "[NAME=]URL that gets alerts in the JSON of Alertmanager's webhook (may be repeated)")
	f.StringArrayVar(&to.Alertmanagers, "alertmanager", nil, "[NAME=]URL of an Alertmanager for alerts (may be repeated)")
	f.StringArrayVar(&to.Heartbeats, "heartbeat", nil, "URL of an outside watchdog that gets a GET every minute (may be repeated)")
	f.StringVar(&to.ExternalURL, "external-url", "", "address of the cluster's page, for links in notifications")
	f.DurationVar(&to.RepeatInterval, "repeat-interval", alert.DefaultRepeatInterval,
		"time between reminders of critical alerts, at least 10s; 0 turns off all reminders")
	f.BoolVar(&to.ClusterAlerts, "cluster-alerts", true, "also send alerts about nodes, coordinators, the store, receivers, pods and Jobs")
	config.Secret(f, "notify", "webhook", "alertmanager", "heartbeat")
}

// ServiceCIDRFlag declares the --service-cidr flag. Both "muster coordinator" and "muster dev" have
// this flag.
func ServiceCIDRFlag(f *pflag.FlagSet, to *string) {
	f.StringVar(to, "service-cidr", "", "IPv4 range for the virtual addresses of Services, /12 to /30; can be enlarged later "+
		"(default: "+servicenet.Default+"; on loopback a /19 in 127.128.0.0/9)")
}

// ParseServiceCIDR parses --service-cidr. An empty value gives the zero prefix, which selects the
// default.
func ParseServiceCIDR(text string) (netip.Prefix, error) {
	cidr, err := netip.ParsePrefix(text)
	if err != nil && text != "" {
		return cidr, cli.Usagef("--service-cidr %s: want a network such as %s", text, servicenet.Default)
	}
	return cidr, nil
}
