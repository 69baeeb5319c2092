package server

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/server/config"
	"github.com/musterhq/muster/cmd/muster/tuning"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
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
	node, token, guardListen string
	join, runtimes           []string
	images                   ImageFlags
	runAs, network           string
	labels, hostPathAllow    []string
	allowPrivilegedPods      bool
	hostPorts                []int32
	hostUsers, hostGroups    []int64
	requireImage, metadata   bool
	podPIDs                  int64
	systemReserved           []string
	probeCPUWarning          int
	probeHistoryMiB          int
	shutdownGrace            time.Duration
}

func (s *agentFlags) add(f *pflag.FlagSet) {
	s.serverFlags.add(f, ":7703")
	f.StringVar(&s.advertise, "advertise", "",
		"fixed address at which other nodes reach this node (default: the current local address of the coordinator connection)")
	f.StringVar(&s.node, "node", "", "name of the node, a DNS-1123 subdomain (required)")
	f.StringSliceVar(&s.join, "join", nil, "API addresses of coordinators, HOST:PORT (required)")
	f.StringVar(&s.token, "token", "", "join token from \"muster token create\"; needed only for the first start")
	f.StringVar(&s.guardListen, "guard-listen", ":7704", "HOST:PORT of the node's guard process (TCP); port 0 picks a free port")
	f.StringSliceVar(&s.runtimes, "runtime", []string{"process"}, "container runtimes of the node; only process is supported")
	s.images.Add(f)
	f.StringSliceVar(&s.labels, "labels", nil, "node labels (KEY=VALUE) in addition to kubernetes.io/hostname, os and arch")
	f.StringVar(&s.runAs, "run-as", "", "default user for containers without an image "+
		"(default: \"nobody\" if the agent runs as root, otherwise the agent's user)")
	f.BoolVar(&s.allowPrivilegedPods, "allow-privileged-pods", false,
		"allow any user and group, capabilities beyond NET_BIND_SERVICE, host namespaces, any hostPath and setuid programs in pods")
	f.StringSliceVar(&s.hostPathAllow, "host-path-allow", nil,
		"host directories that any pod may mount as a hostPath, with their subdirectories")
	f.Int32SliceVar(&s.hostPorts, "host-port-allow", nil, "ports that host ports and node ports may take from a program of the node")
	f.Int64SliceVar(&s.hostUsers, "host-user-allow", nil, "user IDs, other than that of --run-as, for containers without an image")
	f.Int64SliceVar(&s.hostGroups, "host-group-allow", nil, "group IDs, other than that of --run-as, for containers without an image")
	f.BoolVar(&s.requireImage, "require-image", false, "refuse containers without an image")
	f.BoolVar(&s.metadata, "allow-cloud-metadata", false, "let pods with their own network reach a cloud's metadata service")
	f.Int64Var(&s.podPIDs, "pod-pids-limit", 8192,
		"maximum processes and threads per pod (needs cgroups), up to half of what all pods may have; 0 means no limit")
	f.StringSliceVar(&s.systemReserved, "system-reserved", nil, "cpu, memory and pid that pods can't have, such as memory=1Gi,pid=4000 "+
		"(default: no cpu; 256Mi of memory and 2048 pids, each plus 5% of the node and at most half of it)")
	f.IntVar(&s.probeCPUWarning, "probe-cpu-warning", 10,
		fmt.Sprintf("emit a warning event if probes use more than this percentage of a container's CPU limit over a minute, up to %d; "+
			"0 disables it", agent.MaxProbeCPUWarningPercent))
	f.IntVar(&s.probeHistoryMiB, "probe-history-mib", 64,
		fmt.Sprintf("disk space for probe history in MiB, %d to %d; the oldest results are overwritten; 0 keeps the history in memory only",
			agent.MinProbeHistoryMiB, agent.MaxProbeHistoryMiB))
	f.StringVar(&s.network, "network", "",
		"pod network: host-gw (flat cluster network) or none (pods share the node's network, with separate addresses if possible) "+
			"(default: host-gw if the agent runs as root on a non-loopback address)")
	f.DurationVar(&s.shutdownGrace, "shutdown-grace-period", time.Minute,
		"longest grace period of a pod when systemd shuts the machine down, up to 20m; 0 leaves the pods to systemd")
	config.Secret(f, "token")
}

// checkAgent validates the flags that only the agent has.
func (s *agentFlags) checkAgent() error {
	switch {
	case s.node == "":
		return cli.Usagef("--node is required: this node's name")
	case s.podPIDs < 0:
		return cli.Usagef("--pod-pids-limit %d: must not be negative", s.podPIDs)
	case s.probeCPUWarning < 0 || s.probeCPUWarning > agent.MaxProbeCPUWarningPercent:
		return cli.Usagef("--probe-cpu-warning %d: must be 0 to %d", s.probeCPUWarning, agent.MaxProbeCPUWarningPercent)
	case s.probeHistoryMiB != 0 && (s.probeHistoryMiB < agent.MinProbeHistoryMiB || s.probeHistoryMiB > agent.MaxProbeHistoryMiB):
		return cli.Usagef("--probe-history-mib %d: must be 0 or %d to %d", s.probeHistoryMiB, agent.MinProbeHistoryMiB, agent.MaxProbeHistoryMiB)
	case s.shutdownGrace < 0 || s.shutdownGrace > 20*time.Minute: // systemd forces a shutdown after 30 minutes
		return cli.Usagef("--shutdown-grace-period %v: must be 0 to 20m", s.shutdownGrace)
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

func (s *agentFlags) nodeLabels() (map[string]string, error) {
	labels := map[string]string{}
	for _, l := range s.labels {
		k, v, ok := strings.Cut(l, "=")
		if !ok || k == "" {
			return nil, cli.Usagef("--labels %s: want k=v", l)
		}
		if _, twice := labels[k]; twice {
			return nil, cli.Usagef("--labels: duplicate key %s", k)
		}
		labels[k] = v
	}
	return labels, nil
}

// AgentCommand returns "muster agent".
func AgentCommand(env cli.Env) *cobra.Command {
	var s agentFlags
	cmd := &cobra.Command{
		Use: "agent --data-dir DIR --node NAME --join HOST:PORT[,…]", Args: cobra.NoArgs, Short: "Run the agent of a node",
		Long: `Run the agent, which runs and probes the pods of a node, in the foreground.
Pods keep running when the agent stops. The agent adopts them when it restarts with the same data directory.
If systemd stops the agent because the machine shuts down, the agent stops its pods first.`,
		Example: `  # Join a cluster; later starts need no token
  muster agent --data-dir /var/lib/muster/agent --node node-1 --join 10.0.0.1:7700 --token TOKEN`,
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
		reserved, err := manifest.ParseReserved(s.systemReserved)
		if err != nil {
			return cli.Usagef("--system-reserved %v", err)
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
			HostPortAllow: s.hostPorts, HostUserAllow: s.hostUsers, HostGroupAllow: s.hostGroups,
			RequireImage: s.requireImage, AllowCloudMetadata: s.metadata,
			PodPIDs: s.podPIDs, TimerSlack: slack, ProbeCPUWarning: s.probeCPUWarning, ProbeHistoryMiB: s.probeHistoryMiB,
			Program: program, OpenMetrics: s.metricsAuth == "none", ShutdownGracePeriod: s.shutdownGrace, SystemReserved: reserved, Log: log,
		})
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

// SupervisorCommand returns a hidden command that acts as the supervisor. It is used by builds that do not embed the separate
// supervisor binary.
func SupervisorCommand() *cobra.Command {
	self := []string{"muster", "pod-supervisor"}
	return &cobra.Command{
		Use: "pod-supervisor", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) {
			os.Exit(guard.RunSupervisorBinary(self, args))
		},
	}
}
