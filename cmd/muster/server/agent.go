package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/tuning"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/internal/spec"
)

// ImageFlags are the settings for images that "muster agent" and "muster dev" share.
type ImageFlags struct {
	mode, registryConfig, registryAuth string
	insecureRegistries                 []string
}

func (s *ImageFlags) Add(f *pflag.FlagSet) {
	f.StringVar(&s.mode, "images", "", "what to do with a container's image: run it, ignore it and run the command on the host, "+
		"or refuse the pod (default: run where that works, else refuse)")
	f.StringVar(&s.registryConfig, "registry-config", "", "directory with mirrors and CAs of registries, as containerd's HOST/hosts.toml")
	f.StringVar(&s.registryAuth, "registry-auth", "", "file with registry credentials for all pods of the node, as Docker's config.json")
	f.StringSliceVar(&s.insecureRegistries, "insecure-registry", nil, "registries, HOST or HOST:PORT, that may be reached by plain HTTP")
}

func (s *ImageFlags) Check() error {
	switch s.mode {
	case "", spec.ImagesRun, spec.ImagesIgnore, spec.ImagesRefuse:
		return nil
	}
	return cli.Usagef("--images %s: want run, ignore or refuse", s.mode)
}

// args returns the settings that are set, as arguments of "muster agent".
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
	node, token, guardListen string
	join, runtimes           []string
	images                   ImageFlags
	runAs, network           string
	labels, hostPathAllow    []string
	allowPrivilegedPods      bool
	podPIDs                  int64
	probeCPUWarning          int
	probeHistoryMiB          int
}

func (s *agentFlags) add(f *pflag.FlagSet) {
	s.serverFlags.add(f, ":7703")
	f.StringVar(&s.advertise, "advertise", "", "a fixed address that others reach this node at (default: that of the connection to the coordinator, also after it has changed)")
	f.StringVar(&s.node, "node", "", "the node's name, a DNS-1123 subdomain (required)")
	f.StringSliceVar(&s.join, "join", nil, "API addresses of coordinators, HOST:PORT (required)")
	f.StringVar(&s.token, "token", "", "a join token; needed the first time only")
	f.StringVar(&s.guardListen, "guard-listen", ":7704", "where the guard answers, TCP, HOST:PORT; port 0: any free one")
	f.StringSliceVar(&s.runtimes, "runtime", []string{"process"}, "the node's runtimes: process (cri is not built yet)")
	s.images.Add(f)
	f.StringSliceVar(&s.labels, "labels", nil, "the node's labels, k=v, besides kubernetes.io/hostname, os and arch")
	f.StringVar(&s.runAs, "run-as", "", "the user that containers without an image run as unless they say otherwise "+
		"(default: nobody as root, else the agent's own)")
	f.BoolVar(&s.allowPrivilegedPods, "allow-privileged-pods", false, "pods may ask for user and group 0, for capabilities besides NET_BIND_SERVICE, for the host's namespaces, and for any hostPath; their set-user-ID programs work")
	f.StringSliceVar(&s.hostPathAllow, "host-path-allow", nil, "directories that every pod's hostPath may be in")
	f.Int64Var(&s.podPIDs, "pod-pids-limit", 8192, "processes and threads that a pod may have, where the agent may make control groups; 0: no limit")
	f.IntVar(&s.probeCPUWarning, "probe-cpu-warning", 10, fmt.Sprintf("percent of its CPU limit that a container's probes may take over a minute before a warning event says so, 0 to %d; 0: no event", agent.MaxProbeCPUWarning))
	f.IntVar(&s.probeHistoryMiB, "probe-history-mib", 64, fmt.Sprintf("MiB on disk for results of probes, of which the oldest are overwritten, %d to %d; 0: they are kept in memory only", agent.MinProbeHistoryMiB, agent.MaxProbeHistoryMiB))
	f.StringVar(&s.network, "network", "", "host-gw: pods have addresses in the cluster's flat network; none: they share the node's, each with an address of its own where that can be (default: host-gw as root where the node's address is not loopback)")
	config.Secret(f, "token")
}

// checkAgent finds what is wrong with the settings that only agents have.
func (s *agentFlags) checkAgent() error {
	switch {
	case s.node == "":
		return cli.Usagef("--node is required: this node's name")
	case s.podPIDs < 0:
		return cli.Usagef("--pod-pids-limit %d: must not be negative", s.podPIDs)
	case s.probeCPUWarning < 0 || s.probeCPUWarning > agent.MaxProbeCPUWarning:
		return cli.Usagef("--probe-cpu-warning %d: must be 0 to %d", s.probeCPUWarning, agent.MaxProbeCPUWarning)
	case s.probeHistoryMiB != 0 && (s.probeHistoryMiB < agent.MinProbeHistoryMiB || s.probeHistoryMiB > agent.MaxProbeHistoryMiB):
		return cli.Usagef("--probe-history-mib %d: must be 0 or %d to %d", s.probeHistoryMiB, agent.MinProbeHistoryMiB, agent.MaxProbeHistoryMiB)
	case len(s.join) == 0:
		return cli.Usagef("--join is required: a coordinator's API address, HOST:PORT")
	case s.network != "" && s.network != "host-gw" && s.network != "none":
		return cli.Usagef("--network %s: want host-gw or none", s.network)
	}
	for _, r := range s.runtimes {
		switch r {
		case "process":
		case "cri":
			return cli.NotBuilt("agent --runtime cri")
		default:
			return cli.Usagef("--runtime %s: want process", r)
		}
	}
	return s.images.Check()
}

// nodeLabels parses --labels.
func (s *agentFlags) nodeLabels() (map[string]string, error) {
	labels := map[string]string{}
	for _, l := range s.labels {
		k, v, ok := strings.Cut(l, "=")
		if !ok || k == "" {
			return nil, cli.Usagef("--labels %s: want k=v", l)
		}
		if _, twice := labels[k]; twice {
			return nil, cli.Usagef("--labels: %s is there twice", k)
		}
		labels[k] = v
	}
	return labels, nil
}

// AgentCommand returns "muster agent".
func AgentCommand(env cli.Env) *cobra.Command {
	var s agentFlags
	cmd := &cobra.Command{
		Use: "agent --data-dir DIR --node NAME --join HOST:PORT[,…]", Short: "Run a node's agent", Args: cobra.NoArgs,
		Example: "  muster agent --data-dir /var/lib/muster/agent --node node-1 --join 10.0.0.1:7700 --token TOKEN\n  muster agent --data-dir /var/lib/muster/agent --node node-1 --join 10.0.0.1:7700     # from the second time on",
		Long:    "Run a node's agent, in the foreground. Stopping it leaves its pods alive; started again with the same directory it\ntakes them up.",
	}
	s.add(cmd.Flags())
	s.setRun(cmd, env, func(ctx context.Context, log *slog.Logger) error {
		if err := s.checkAgent(); err != nil {
			return err
		}
		labels, err := s.nodeLabels()
		if err != nil {
			return err
		}
		program, err := os.Executable()
		if err != nil {
			return err
		}
		slack := tuning.RaiseTimerSlack(env)
		tuning.ReduceGCPercent(env)
		a, err := agent.New(agent.Config{
			DataDir: s.dataDir, Node: s.node, Join: s.join, Token: s.token,
			GossipListen: s.gossipListen, HTTPListen: s.httpListen, GuardListen: s.guardListen, Advertise: s.advertise,
			Images: s.images.mode, InsecureRegistries: s.images.insecureRegistries,
			RegistryConfig: s.images.registryConfig, RegistryAuth: s.images.registryAuth,
			Network: s.network, Labels: labels, RunAs: s.runAs, AllowPrivilegedPods: s.allowPrivilegedPods, HostPathAllow: s.hostPathAllow,
			PodPIDs: s.podPIDs, TimerSlack: slack, ProbeCPUWarning: s.probeCPUWarning, ProbeHistoryMiB: s.probeHistoryMiB,
			Program: program, OpenMetrics: s.metricsAuth == "none", Log: log,
		})
		if err != nil {
			return cli.Usage(err)
		}
		return a.Run(ctx)
	})
	cleanup := &cobra.Command{
		Use: "cleanup --data-dir DIR", Short: "Remove the links, routes and nftables rules of a stopped agent", Args: cobra.NoArgs,
		Example: "  muster agent cleanup --data-dir /var/lib/muster/agent",
		RunE: func(*cobra.Command, []string) error {
			if s.dataDir == "" {
				return cli.Usage(errors.New("no data directory: pass --data-dir DIR"))
			}
			return agent.CleanNetwork(s.dataDir)
		},
	}
	cleanup.Flags().StringVar(&s.dataDir, "data-dir", "", "the agent's data directory")
	cmd.AddCommand(cleanup)
	return cmd
}

// SupervisorCommand is the tiny binary's code in this one, for builds that do not carry the tiny binary. People never
// call it.
func SupervisorCommand() *cobra.Command {
	self := []string{"muster", "pod-supervisor"}
	return &cobra.Command{
		Use: "pod-supervisor", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) {
			os.Exit(guard.RunSupervisorBinary(self, args))
		},
	}
}
