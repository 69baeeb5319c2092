package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/user"
	"strconv"
	"time"

	"github.com/musterhq/muster/agent/checks"
	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/agent/probing/history"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/model/spec"
)

// Config configures an agent. Addresses have the form HOST:PORT, and port 0 selects a free port.
type Config struct {
	// DataDir is the agent's data directory. It is required.
	DataDir string
	// Node is the node's name, a DNS-1123 subdomain.
	Node string
	// Join lists the API addresses of one or more coordinators.
	Join []string
	// Token is a join token. It is required if DataDir has no certificate yet.
	Token string
	// Outpost is true if the agent runs no pods and only probes the targets of checks. Such an
	// agent uses only the fields DataDir, Node, Join, Token, Checks and OutpostListen.
	Outpost bool
	// OutpostListen applies only if Outpost is true. It is the optional address at which the agent
	// serves its health and metrics without authentication.
	OutpostListen string
	// NoPods is true if no new pods may be placed on the node. The default of Network is then
	// "none".
	NoPods bool
	// NoChecks is true if the node does not probe the targets of checks.
	NoChecks bool
	Checks   handler.Config
	// SimulateAttempt is for load tests. If it is set, the agent calls it instead of sending real
	// requests to the targets of checks.
	SimulateAttempt checks.AttemptFunc
	// GossipListen is the listen address for gossip. HTTPListen is the listen address for metrics
	// and health. GuardListen is the listen address of the guard, a small process that outlives the
	// agent and so shows that the machine is still up.
	GossipListen, HTTPListen, GuardListen string
	// Advertise is the host name or IP address at which other machines reach this node. It defaults
	// to the local address of the coordinator connection.
	Advertise string
	// BehindNAT makes the agent add a local route for Advertise, so that the machine reaches itself
	// there. It needs CAP_NET_ADMIN.
	BehindNAT bool
	// Images is spec.ImagesRun, ImagesIgnore or ImagesRefuse. By default the node runs images if it
	// can, and otherwise refuses them.
	Images string
	// RegistryConfig is an optional directory with registry settings, in containerd's layout
	// HOST/hosts.toml.
	RegistryConfig string
	// RegistryAuth is the optional path of a Docker config.json with registry credentials.
	RegistryAuth string
	// InsecureRegistries lists the registries (HOST or HOST:PORT) that may use plain HTTP or an
	// untrusted certificate.
	InsecureRegistries []string
	// Network is "host-gw" or "none". The default is host-gw if the machine supports it.
	Network string
	Labels  map[string]string
	// RunAs is the user for containers that run a host program instead of an image. If the agent
	// runs as root, the default is "nobody". Otherwise the default is the agent's own user.
	RunAs string
	// AllowPrivilegedPods lets pods request privileges and mount any host path.
	AllowPrivilegedPods bool
	// HostPathAllow lists the files and directory trees that any pod may mount. The paths are
	// absolute.
	HostPathAllow []string
	// SharedVolumeDir is the absolute path of the directory for PersistentVolumeClaims of the
	// storage class "shared". It may be empty.
	SharedVolumeDir string
	// HostPortAllow lists ports that a pod or Service may use as a host port or node port, even if
	// another program on the node listens there. The ports of muster's own servers stay reserved in
	// any case.
	HostPortAllow []int32
	// HostUserAllow lists the user IDs that a manifest may choose for a container without an image.
	// HostGroupAllow lists the group IDs for such a container. The IDs of the user in RunAs are
	// always allowed.
	HostUserAllow, HostGroupAllow []int64
	// RequireImage is true if the node refuses containers that have no image.
	RequireImage bool
	// AllowCloudMetadata is true if pods with their own network may connect to a cloud's metadata
	// service (spec.MetadataServices).
	AllowCloudMetadata bool
	// PodPIDs limits the number of processes and threads in a pod. The effective limit is at most
	// half of the limit for all pods together.
	// Zero means no limit.
	PodPIDs int64
	// SystemReserved is the amount of each resource that is reserved for the system, so that pods
	// can't use it. The keys are "cpu" (in thousandths of a core), "memory" (in bytes) and "pid".
	// For a missing key, the default depends on the machine's size.
	SystemReserved map[string]int64
	// TimerSlack is how long the kernel may delay the timers of a pod's processes. If it is zero,
	// pods inherit the agent's value.
	TimerSlack time.Duration
	// ProbeCPUWarning is a percentage of a container's CPU limit. The agent warns if the
	// container's probes use more CPU than that. Zero disables the warning.
	ProbeCPUWarning int
	// ProbeHistoryMiB is the size of the probe history file. If it is zero, the history is kept in
	// memory only.
	ProbeHistoryMiB int
	// TrustPodPorts is only for "muster dev"; see runner.Config.
	TrustPodPorts bool
	// ShutdownGracePeriod limits the grace period of pods when systemd shuts the machine down. If
	// it is zero, the agent does not stop the pods at a shutdown. It never stops them when only the
	// agent itself is stopped.
	ShutdownGracePeriod time.Duration
	// Program is the path of this executable. If no supervisor binary is embedded, the agent starts
	// this executable as the supervisor and as the DNS server.
	Program string
	// OpenMetrics, if true, lets clients read the metrics and health endpoints without
	// authentication.
	OpenMetrics bool
	// OpenHealth, if true, lets clients read only the health endpoints without authentication. An
	// outpost then serves no metrics.
	OpenHealth bool
	Log        *slog.Logger
}

// MaxProbeCPUWarningPercent is the largest valid Config.ProbeCPUWarning.
const MaxProbeCPUWarningPercent = 100

// MinProbeHistoryMiB and MaxProbeHistoryMiB are the limits of a non-zero Config.ProbeHistoryMiB.
const MinProbeHistoryMiB, MaxProbeHistoryMiB = history.MinFile >> 20, history.MaxFile >> 20

// New validates the configuration and returns an Agent. It opens no ports. Its errors name the
// flags of "muster agent".
func New(cfg Config) (*Agent, error) {
	switch {
	case cfg.Node == "":
		return nil, errors.New("--node is required: this node's name")
	case cfg.Outpost && cfg.NoChecks:
		return nil, errors.New("--outpost: an outpost has no work with --checks=false")
	case cfg.OutpostListen != "" && !cfg.Outpost:
		return nil, errors.New("--outpost-listen needs --outpost: other agents have --http-listen")
	case cfg.PodPIDs < 0:
		return nil, fmt.Errorf("--pod-pids-limit %d: must not be negative", cfg.PodPIDs)
	case cfg.ProbeCPUWarning < 0 || cfg.ProbeCPUWarning > MaxProbeCPUWarningPercent:
		return nil, fmt.Errorf("--probe-cpu-warning %d: must be 0 to %d", cfg.ProbeCPUWarning, MaxProbeCPUWarningPercent)
	case cfg.ProbeHistoryMiB != 0 && (cfg.ProbeHistoryMiB < MinProbeHistoryMiB || cfg.ProbeHistoryMiB > MaxProbeHistoryMiB):
		return nil, fmt.Errorf("--probe-history-mib %d: must be 0 or %d to %d", cfg.ProbeHistoryMiB, MinProbeHistoryMiB, MaxProbeHistoryMiB)
	case cfg.ShutdownGracePeriod < 0 || cfg.ShutdownGracePeriod > 20*time.Minute: // systemd forces a shutdown after 30 minutes
		return nil, fmt.Errorf("--shutdown-grace-period %v: must be 0 to 20m", cfg.ShutdownGracePeriod)
	case len(cfg.Join) == 0:
		return nil, errors.New("--join is required: a coordinator's API address, HOST:PORT")
	case cfg.Network != "" && cfg.Network != spec.NetworkHostGW && cfg.Network != spec.NetworkNone:
		return nil, fmt.Errorf("--network %s: want host-gw or none", cfg.Network)
	}
	if err := cfg.checkAccess(); err != nil {
		return nil, err
	}
	for _, to := range cfg.Join {
		if _, _, err := net.SplitHostPort(to); err != nil {
			return nil, fmt.Errorf("join: %q, must be HOST:PORT of a coordinator's API", to)
		}
	}
	if cfg.NoPods && cfg.Network == "" {
		cfg.Network = spec.NetworkNone
	}
	cfg.Checks.DenyPrivate = cfg.Outpost
	handlers, err := handler.New(cfg.Checks)
	if err != nil {
		return nil, err
	}
	return &Agent{
		handlers: handlers,
		cfg:      cfg, log: cfg.Log, events: event.New("agent", cfg.Node), infoChanged: make(chan struct{}, 1), joined: make(chan struct{}, 1),
	}, nil
}

// lookupUser resolves the --run-as setting. It returns -1, -1 if containers run as the agent's own
// user.
func lookupUser(name string) (uid, gid int, err error) {
	if name == "" {
		if os.Geteuid() != 0 {
			return -1, -1, nil
		}
		name = "nobody"
	}
	u, err := user.Lookup(name)
	if err != nil {
		var byID error
		u, byID = user.LookupId(name)
		if byID != nil {
			return 0, 0, fmt.Errorf("run as %s: %w", name, err)
		}
	}
	if uid, err = strconv.Atoi(u.Uid); err == nil {
		gid, err = strconv.Atoi(u.Gid)
	}
	switch {
	case err != nil:
		return 0, 0, fmt.Errorf("run as %s: %w", name, err)
	case uid == os.Geteuid():
		return -1, -1, nil
	case os.Geteuid() != 0:
		return 0, 0, fmt.Errorf("run as %s: only root can run containers as another user", name)
	}
	return uid, gid, nil
}
