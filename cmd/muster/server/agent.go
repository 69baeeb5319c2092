package server

import (
	"context"
	"fmt"
	stdlog "log"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/agent/dns/daemon"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/machine/tuning"
)

// ImageFlags are the image settings that "muster agent" and "muster dev" share.
type ImageFlags struct {
	mode, registryConfig, registryAuth string
	insecureRegistries                 []string
}

// Add declares the flags.
func (s *ImageFlags) Add(f *pflag.FlagSet) {
	f.StringVar(&s.mode, "images", "", "how to treat container images: run, ignore (run the command on the host) "+
		"or refuse (default: run if the node supports it, otherwise refuse)")
	f.StringVar(&s.registryConfig, "registry-config", "", "directory with registry mirrors and CAs, in containerd's HOST/hosts.toml format")
	f.StringVar(&s.registryAuth, "registry-auth", "", "Docker config.json file with registry credentials for all pods of the node")
	f.StringSliceVar(&s.insecureRegistries, "insecure-registry", nil,
		"registries (HOST or HOST:PORT) that may use plain HTTP or an untrusted certificate")
}

// Check validates the flags.
func (s *ImageFlags) Check() error {
	switch s.mode {
	case "", spec.ImagesRun, spec.ImagesIgnore, spec.ImagesRefuse:
		return nil
	}
	return cli.Usagef("--images %s: want run, ignore or refuse", s.mode)
}

// Args converts the non-empty flags to command-line arguments for "muster agent".
func (s *ImageFlags) Args() (args []string) {
	for _, f := range [][2]string{
		{"--images", s.mode}, {"--registry-config", s.registryConfig}, {"--registry-auth", s.registryAuth},
		{"--insecure-registry", strings.Join(s.insecureRegistries, ",")},
	} {
		if f[1] != "" {
			args = append(args, f[:]...)
		}
	}
	return args
}

// agentFlags are the settings of "muster agent".
type agentFlags struct {
	serverFlags
	// cfg holds the settings that need no conversion.
	cfg                    agent.Config
	images                 ImageFlags
	checks                 bool
	labels, systemReserved []string
}

func (s *agentFlags) add(f *pflag.FlagSet) {
	cfg := &s.cfg
	s.serverFlags.add(f, ":7703", ":7702")
	f.StringVar(&cfg.Advertise, "advertise", "",
		"fixed address at which other nodes reach this node (default: the current local address of the coordinator connection)")
	f.BoolVar(&cfg.BehindNAT, "behind-nat", false,
		"add a local route for --advertise, if the machine can't reach itself at its outer address behind 1:1 NAT; needs root")
	f.StringVar(&cfg.Node, "node", "", "name of the node, a DNS-1123 subdomain (required)")
	f.StringSliceVar(&cfg.Join, "join", nil, "API addresses of coordinators, HOST:PORT (required)")
	f.StringVar(&cfg.Token, "token", "", "join token from \"muster token create\"; needed only for the first start")
	f.StringVar(&cfg.GuardListen, "guard-listen", ":7704", "HOST:PORT of the node's guard process (TCP); port 0 picks a free port")
	s.images.Add(f)
	f.StringSliceVar(&s.labels, "labels", nil,
		"node labels (KEY=VALUE) in addition to kubernetes.io/hostname, os and arch; ignored on an outpost")
	f.StringVar(&cfg.RunAs, "run-as", "", "default user for containers without an image "+
		"(default: \"nobody\" if the agent runs as root, otherwise the agent's user)")
	f.BoolVar(&cfg.AllowPrivilegedPods, "allow-privileged-pods", false,
		"allow any user and group, capabilities beyond NET_BIND_SERVICE, host namespaces, any hostPath and setuid programs in pods")
	f.StringSliceVar(&cfg.HostPathAllow, "host-path-allow", nil,
		"host files and directories that any pod may mount as a hostPath, with their subdirectories")
	f.StringVar(&cfg.SharedVolumeDir, "shared-volume-dir", "",
		`directory that all nodes mount, such as an NFS export, for claims of the storage class "shared"`)
	f.Int32SliceVar(&cfg.HostPortAllow, "host-port-allow", nil, "ports that host ports and node ports may take from a program of the node")
	f.Int64SliceVar(&cfg.HostUserAllow, "host-user-allow", nil, "user IDs, other than that of --run-as, for containers without an image")
	f.Int64SliceVar(&cfg.HostGroupAllow, "host-group-allow", nil, "group IDs, other than that of --run-as, for containers without an image")
	f.BoolVar(&cfg.RequireImage, "require-image", false, "refuse containers without an image")
	f.BoolVar(&cfg.AllowCloudMetadata, "allow-cloud-metadata", false, "let pods with their own network reach a cloud's metadata service")
	f.Int64Var(&cfg.PodPIDs, "pod-pids-limit", 8192,
		"maximum processes and threads per pod (needs cgroups), up to half of what all pods may have; 0 means no limit")
	f.StringSliceVar(&s.systemReserved, "system-reserved", nil, "cpu, memory and pid that pods can't have, such as memory=1Gi,pid=4000 "+
		"(default: no cpu; 256Mi of memory and 2048 pids, each plus 5% of the node and at most half of it)")
	f.IntVar(&cfg.ProbeCPUWarning, "probe-cpu-warning", 10,
		fmt.Sprintf("emit a warning event if probes use more than this percentage of a container's CPU limit over a minute, up to %d; "+
			"0 disables it", agent.MaxProbeCPUWarningPercent))
	f.IntVar(&cfg.ProbeHistoryMiB, "probe-history-mib", 64,
		fmt.Sprintf("disk space for probe history in MiB, %d to %d; the oldest results are overwritten; 0 keeps the history in memory only",
			agent.MinProbeHistoryMiB, agent.MaxProbeHistoryMiB))
	f.BoolVar(&cfg.TrustPodPorts, "trust-pod-ports", false, `for "muster dev": keep the answers of failed probes without a pod network`)
	f.Lookup("trust-pod-ports").Hidden = true
	f.StringVar(&cfg.Network, "network", "",
		"pod network: host-gw (flat cluster network) or none (pods share the node's network, with separate addresses if possible) "+
			"(default: host-gw if the agent runs as root on a non-loopback address)")
	f.DurationVar(&cfg.ShutdownGracePeriod, "shutdown-grace-period", time.Minute,
		"longest grace period of a pod when systemd shuts the machine down, up to 20m; 0 leaves the pods to systemd")
	f.BoolVar(&cfg.Outpost, "outpost", false, "only probe the targets of checks: needs no root, runs no pods and opens no port")
	f.StringVar(&cfg.OutpostListen, "outpost-listen", "",
		"HOST:PORT at which an outpost serves health checks and metrics (HTTPS, without authentication); off by default")
	f.BoolVar(&cfg.NoPods, "no-pods", false, "accept no pods, and create no pod network; for a machine that only probes the targets of checks")
	f.BoolVar(&s.checks, "checks", true, "probe the targets of checks")
	CheckFlags(f, &cfg.Checks)
	config.Secret(f, "token")
}

// CheckFlags declares the node's policy for checks. Both "muster agent" and "muster dev" have these
// flags.
func CheckFlags(f *pflag.FlagSet, to *handler.Config) {
	f.StringSliceVar(&to.Allow, "check-allow", nil, "networks that checks may reach although they are denied by default: "+
		"loopback, link-local and metadata addresses, the node's own, and on an outpost private ones and its own networks")
	f.StringSliceVar(&to.Deny, "check-deny", nil, "networks that checks must not reach; the longest matching prefix wins")
	f.StringVar(&to.CAFile, "check-ca", "", "PEM file with private CAs that checks trust, in addition to the system's")
	f.StringVar(&to.Proxy, "check-proxy", "", "proxy for HTTP checks, http://[USER:PASSWORD@]HOST:PORT")
	f.StringSliceVar(&to.NoProxy, "check-no-proxy", nil, "domains and networks that HTTP checks reach without --check-proxy")
	f.StringVar(&to.PluginDir, "check-plugins", "", "directory with the monitoring plugins that exec:// checks may run")
	f.BoolVar(&to.Trace, "check-trace", true, "trace the path to a target when it does not answer, and on request")
	config.Secret(f, "check-proxy")
}

// agentConfig validates the flags and converts them to the agent's configuration.
func (s *agentFlags) agentConfig() (cfg agent.Config, err error) {
	if err := s.images.Check(); err != nil {
		return cfg, err
	}
	cfg = s.cfg
	cfg.NoChecks = !s.checks
	cfg.DataDir = s.dataDir
	cfg.GossipListen = s.gossipListen
	cfg.HTTPListen = s.httpListen
	cfg.OpenMetrics = s.metricsAuth == "none"
	cfg.OpenHealth = s.metricsAuth == "except-health"
	cfg.Images, cfg.InsecureRegistries = s.images.mode, s.images.insecureRegistries
	cfg.RegistryConfig, cfg.RegistryAuth = s.images.registryConfig, s.images.registryAuth
	if cfg.Labels, err = cli.ParseLabels(s.labels); err != nil {
		return cfg, err
	}
	if cfg.SystemReserved, err = manifest.ParseReserved(s.systemReserved); err != nil {
		return cfg, cli.Usagef("--system-reserved %v", err)
	}
	cfg.Program, err = os.Executable()
	return cfg, err
}

// DeclareAgent declares the agent's settings. The function check validates their values without
// starting an agent. It ignores node and join, which "muster join" sets later.
func DeclareAgent(f *pflag.FlagSet) (check func() error) {
	var s agentFlags
	s.add(f)
	return func() error {
		cfg, err := s.agentConfig()
		if err != nil {
			return err
		}
		if cfg.Log, err = s.checkUnstarted(); err != nil {
			return err
		}
		if faults := spec.ValidateLabels("--labels", cfg.Labels); len(faults) > 0 {
			return cli.Usagef("%s", faults[0].String())
		}
		cfg.Node = "node"
		cfg.Join = []string{"coordinator:7700"}
		_, err = agent.New(cfg)
		return err
	}
}

// AgentCommand returns "muster agent".
func AgentCommand(env cli.Env) *cobra.Command {
	var s agentFlags
	cmd := &cobra.Command{
		Use: "agent --data-dir DIR --node NAME --join HOST:PORT[,…]", Args: cobra.NoArgs, Short: "Run the agent of a node",
		Long: `Run the agent, which probes the targets of checks, and runs and probes the pods of a node, in the foreground.
Pods keep running when the agent stops. The agent adopts them when it restarts with the same data directory.
If systemd stops the agent because the machine shuts down, the agent stops its pods first.`,
		Example: `  # Join a cluster; later starts need no token
  muster agent --data-dir /var/lib/muster/agent --node node-1 --join 10.0.0.1:7700 --token TOKEN

  # Only probe, from a machine behind NAT; the token is from "muster token create --role outpost"
  muster agent --outpost --data-dir ~/muster --node home --join muster.example.test:7700 --token TOKEN`,
	}
	s.add(cmd.Flags())
	s.setRun(cmd, env, func(ctx context.Context, log *slog.Logger) error {
		stdlog.SetOutput(attempt.LogFilter{Out: env.Stderr})
		cfg, err := s.agentConfig()
		if err != nil {
			return err
		}
		cfg.Log, cfg.TimerSlack = log, tuning.RaiseTimerSlack(env.Getenv, env.Exec)
		tuning.ReduceGCPercent(env.Getenv)
		a, err := agent.New(cfg)
		if err != nil {
			return cli.Usage(err)
		}
		return a.Run(ctx)
	})
	cleanup := &cobra.Command{
		Use: "cleanup --data-dir DIR", Short: "Remove the mounts, links, routes and rules of a stopped agent", Args: cobra.NoArgs,
		Example: "  muster agent cleanup --data-dir /var/lib/muster/agent",
		RunE: func(*cobra.Command, []string) error {
			if s.dataDir == "" {
				return cli.Usagef("--data-dir is required")
			}
			if err := agent.CleanNetwork(s.dataDir); err != nil {
				return err
			}
			agent.UnmountVolumes(s.dataDir)
			return nil
		},
	}
	cleanup.Flags().StringVar(&s.dataDir, "data-dir", "", "data directory of the agent (required)")
	cmd.AddCommand(cleanup)
	return cmd
}

// SupervisorCommand returns a hidden command that acts as a supervisor (the parent process of a
// pod's containers). The command is used by builds that do not embed the separate supervisor
// binary.
func SupervisorCommand() *cobra.Command {
	self := []string{"muster", "pod-supervisor"}
	return &cobra.Command{
		Use: "pod-supervisor", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) {
			os.Exit(guard.RunSupervisorBinary(self, args))
		},
	}
}

// DNSCommand returns a hidden command that acts as a node's DNS server, in builds that do not embed
// the separate binary.
func DNSCommand() *cobra.Command {
	return &cobra.Command{
		Use: daemon.Subcommand, Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) {
			os.Exit(daemon.Main(append([]string{daemon.Subcommand}, args...)))
		},
	}
}
