package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/tuning"
	"github.com/musterhq/muster/coordinator"
	"github.com/musterhq/muster/coordinator/podnet"
	"github.com/musterhq/muster/coordinator/servicenet"
	"github.com/musterhq/muster/coordinator/store/etcd"
)

// coordinatorFlags are the settings of "muster coordinator".
type coordinatorFlags struct {
	serverFlags
	listen, name         string
	leaseTTL, agentGrace time.Duration
	allowProbeHost       []string
	podCIDR, serviceCIDR string
	etcd                 etcd.ClientConfig
}

func (s *coordinatorFlags) add(f *pflag.FlagSet) {
	s.serverFlags.add(f, ":7701")
	f.StringVar(&s.advertise, "advertise", "", "the host that agents reach this coordinator at (default: the listen host, else the default route's address, else the machine's only one)")
	f.StringVar(&s.listen, "listen", ":7700", "where the API and the agents' sessions are served, HOST:PORT; port 0: any free one")
	f.StringVar(&s.name, "name", "", "this coordinator's name in the gossip (default: coordinator-HOSTNAME)")
	f.DurationVar(&s.leaseTTL, "lease-ttl", 10*time.Second, "how long a node's acknowledged renewal lasts, 3s to 10m")
	f.DurationVar(&s.agentGrace, "agent-grace", 10*time.Second, "how long a dead agent's pods stay where they run while their machine lives, 0 to 1h")
	f.StringVar(&s.podCIDR, "pod-cidr", podnet.Default, "the IPv4 network, /8 to /24, that pods have addresses of: a /24 for each node; nodes keep what they have")
	ServiceCIDRFlag(f, &s.serviceCIDR)
	f.StringSliceVar(&s.allowProbeHost, "allow-probe-host", nil, "networks, as CIDR, that probes may reach besides the pod's own address")
	f.StringSliceVar(&s.etcd.Endpoints, "etcd-endpoints", nil, "URLs of an etcd of your own, https://HOST:PORT or http://HOST:PORT (default: one inside the coordinator)")
	f.StringVar(&s.etcd.CA, "etcd-ca", "", "PEM file of who has signed the certificates of --etcd-endpoints (default: whom this machine trusts)")
	f.StringVar(&s.etcd.Cert, "etcd-cert", "", "PEM file of the certificate to show to --etcd-endpoints; needs --etcd-key")
	f.StringVar(&s.etcd.Key, "etcd-key", "", "PEM file of the key of --etcd-cert")
	f.StringVar(&s.etcd.User, "etcd-user", "", "the user of --etcd-endpoints, where they ask for one; needs --etcd-password-file")
	f.StringVar(&s.etcd.PasswordFile, "etcd-password-file", "", "file with the password of --etcd-user")
}

// externalEtcd is the cluster of one's own; nil without one.
func (s *coordinatorFlags) externalEtcd() (*etcd.ClientConfig, error) {
	if len(s.etcd.Endpoints) == 0 {
		if s.etcd.CA+s.etcd.Cert+s.etcd.Key+s.etcd.User+s.etcd.PasswordFile != "" {
			return nil, cli.Usagef("--etcd-ca, --etcd-cert, --etcd-key, --etcd-user and --etcd-password-file are for --etcd-endpoints")
		}
		return nil, nil
	}
	if err := s.etcd.Check(); err != nil {
		return nil, cli.Usage(err)
	}
	return &s.etcd, nil
}

// probeHosts parses --allow-probe-host.
func (s *coordinatorFlags) probeHosts() ([]netip.Prefix, error) {
	var hosts []netip.Prefix
	for _, text := range s.allowProbeHost {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, cli.Usagef("--allow-probe-host %s: want a network such as 10.0.0.0/8", text)
		}
		hosts = append(hosts, p)
	}
	return hosts, nil
}

// CoordinatorCommand returns "muster coordinator".
func CoordinatorCommand(env cli.Env) *cobra.Command {
	var s coordinatorFlags
	cmd := &cobra.Command{
		Use: "coordinator --data-dir DIR", Short: "Run a coordinator", Args: cobra.NoArgs,
		Example: "  muster coordinator --data-dir /var/lib/muster/coordinator --listen :7700 --advertise 10.0.0.1",
		Long:    "Run a coordinator with an etcd of its own, in the foreground. It writes a client config for an admin to\nDIR/client.yaml: MUSTER_CONFIG=DIR/client.yaml muster status",
	}
	s.add(cmd.Flags())
	s.setRun(cmd, env, func(ctx context.Context, log *slog.Logger) error {
		external, err := s.externalEtcd()
		if err != nil {
			return err
		}
		hosts, err := s.probeHosts()
		if err != nil {
			return err
		}
		pool, err := netip.ParsePrefix(s.podCIDR)
		if err != nil {
			return cli.Usagef("--pod-cidr %s: want a network such as %s", s.podCIDR, podnet.Default)
		}
		services, err := ParseServiceCIDR(s.serviceCIDR)
		if err != nil {
			return err
		}
		c, err := coordinator.New(coordinator.Config{
			Etcd:    external,
			DataDir: s.dataDir, Listen: s.listen, HTTPListen: s.httpListen, GossipListen: s.gossipListen, Advertise: s.advertise,
			Name: s.name, LeaseTTL: s.leaseTTL, AgentGrace: s.agentGrace, AllowProbeHosts: hosts, OpenMetrics: s.metricsAuth == "none",
			PodCIDR: pool, ServiceCIDR: services, Heap: &tuning.Heap{Env: env}, Log: log,
		})
		if err != nil {
			return cli.Usage(err)
		}
		err = c.Run(ctx)
		if _, repair := errors.AsType[*coordinator.RepairError](err); repair && env.UnderSystemd() && ctx.Err() == nil {
			fmt.Fprintln(env.Stderr, cli.Explain(err))
			return cli.ExitCode(cli.ExitConfig)
		}
		return err
	})
	return cmd
}

func ServiceCIDRFlag(f *pflag.FlagSet, to *string) {
	f.StringVar(to, "service-cidr", "", "the IPv4 network, /12 to /30, of the Services' virtual addresses; it can grow later "+
		"(default: "+servicenet.Default+"; on loopback a /19 in 127.128.0.0/9)")
}

func ParseServiceCIDR(text string) (netip.Prefix, error) {
	cidr, err := netip.ParsePrefix(text)
	if err != nil && text != "" {
		return cidr, cli.Usagef("--service-cidr %s: want a network such as %s", text, servicenet.Default)
	}
	return cidr, nil
}
