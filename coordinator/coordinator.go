// Package coordinator assembles and runs muster's control plane: the store and its cache, the gRPC API, the agent sessions, the
// gossip and the leader loop. The components themselves are in the subpackages.
//
// Start with run.go, which lists the start-up steps in order and contains the shutdown sequence. storage.go opens etcd, build.go
// wires the components together, and witnesses.go lets the leader check unresponsive nodes through other gossip members.
package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/checks/alert"
	"github.com/musterhq/muster/coordinator/election/activelock"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

// maxGrace is the largest allowed Config.AgentGrace.
const maxGrace = time.Hour

// Heap is notified when the coordinator's start-up begins and ends. The heap grows quickly during that time, so an implementation
// may tune memory management for it.
type Heap interface {
	// BeginStartup is called before the store is loaded, with the size of the database file in
	// bytes. The size is 0 for a new or external store.
	BeginStartup(store int64)
	// EndStartup is called one minute after the coordinator begins to serve. If the cluster has no nodes, it is called without
	// this delay.
	EndStartup()
}

// Config configures a coordinator. Addresses have the form HOST:PORT, and port 0 selects a free port.
type Config struct {
	// DataDir contains the embedded etcd, the encryption key for Secrets and the admin's client config. It is required.
	DataDir string
	// Listen is the address on which the gRPC API listens, for both users and agents.
	Listen string
	// HTTPListen is the address on which the HTTPS server for metrics and health checks listens.
	HTTPListen string
	// GossipListen is the TCP and UDP address for gossip.
	GossipListen string
	// Advertise is the host that agents connect to. It defaults to the host in Listen. If Listen has no specific host, the source
	// address of the default route is used. Without such a route, the machine's only address is used.
	Advertise string
	// Name is the coordinator's gossip name. It defaults to "coordinator-" followed by the hostname.
	Name string
	// LeaseTTL is the duration of node leases, from 3 s to 10 min.
	LeaseTTL time.Duration
	// AgentGrace is how long pods stay on a node whose agent is down, from 0 to one hour.
	AgentGrace time.Duration
	// PodCIDR is the pool from which nodes get their pod CIDRs. It defaults to podnet.Default.
	PodCIDR netip.Prefix
	// ServiceCIDR is the range of cluster IPs. It defaults to the result of servicenet.ChooseCIDR.
	ServiceCIDR netip.Prefix
	// AllowProbeHosts lists the networks that probes may connect to, in addition to their own pod.
	AllowProbeHosts []netip.Prefix
	// Etcd selects an external etcd cluster. If it is nil, the coordinator runs an embedded etcd.
	Etcd *etcd.ClientConfig
	// Snapshots configures periodic snapshots. The default directory is DataDir/snapshots.
	Snapshots snapshot.Schedule
	// Alerts lists the receivers of notifications about checks.
	Alerts alert.Config
	// OpenMetrics allows access to metrics and health checks without authentication.
	OpenMetrics bool
	// Heap is notified when start-up begins and ends. It may be nil.
	Heap Heap
	Log  *slog.Logger
}

// Coordinator is a configured coordinator. Call Run to start it.
type Coordinator struct{ cfg Config }

// New validates cfg and applies its defaults. It does not open any ports or the store.
func New(cfg Config) (*Coordinator, error) {
	if cfg.DataDir == "" {
		return nil, errors.New("data directory: required")
	}
	if err := cmp.Or(fence.CheckTTL(cfg.LeaseTTL), cfg.Snapshots.Check(), cfg.Alerts.Check()); err != nil {
		return nil, err
	}
	if cfg.AgentGrace < 0 || cfg.AgentGrace > maxGrace {
		return nil, fmt.Errorf("agent grace: %v, must be 0 to %v", cfg.AgentGrace, maxGrace)
	}
	if !cfg.PodCIDR.IsValid() {
		cfg.PodCIDR = netip.MustParsePrefix(podnet.Default)
	}
	serviceCIDR := cmp.Or(cfg.ServiceCIDR, netip.MustParsePrefix(servicenet.Default))
	if err := cmp.Or(podnet.Check(cfg.PodCIDR), servicenet.Check(serviceCIDR, cfg.PodCIDR)); err != nil {
		return nil, err
	}
	if cfg.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return nil, fmt.Errorf("name: %w", err)
		}
		cfg.Name = defaultName(host)
	}
	if why := spec.CheckNodeName(cfg.Name); why != "" {
		return nil, fmt.Errorf("--name %q: %s", cfg.Name, why)
	}
	if cfg.Etcd != nil {
		if err := cfg.Etcd.Check(); err != nil {
			return nil, err
		}
	}
	return &Coordinator{cfg: cfg}, nil
}

// defaultName derives a coordinator's name from a host name. Linux allows any character in a host name, but the result must be a
// DNS subdomain.
func defaultName(host string) string {
	labels := strings.FieldsFunc("coordinator-"+strings.ToLower(host), func(r rune) bool { return r == '.' })
	for i, label := range labels {
		labels[i] = cmp.Or(strings.Trim(notInLabel.ReplaceAllString(label, "-"), "-"), "x")
	}
	return strings.Join(labels, ".")
}

var notInLabel = regexp.MustCompile(`[^a-z0-9-]`)

// Run serves until ctx is canceled, and then shuts down within 10 s. With an external etcd, it first waits until no other
// coordinator is active. Run restarts all components if this coordinator loses its exclusive right to use the external etcd, or
// if the machine's address changes.
func (c *Coordinator) Run(ctx context.Context) error {
	log, flush, err := telemetry.ExportLogs("coordinator", c.cfg.Name, version.Version, c.cfg.Log)
	if err != nil {
		return err
	}
	defer flush()
	c.cfg.Log = log
	dir, err := datadir.Lock(c.cfg.DataDir, datadir.Coordinator, "")
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		err := c.run(ctx, dir)
		if errors.Is(err, store.ErrTooNew) {
			return &RepairError{err, "run that version again, or restore a snapshot from before the upgrade"}
		}
		if errors.Is(err, version.ErrTooOld) {
			return &RepairError{err, "start it on an etcd without keys below /muster/"}
		}
		if errors.Is(err, store.ErrDamaged) {
			return withRestoreHint(err, c.cfg.Etcd != nil)
		}
		if !errors.Is(err, activelock.ErrLost) && !errors.Is(err, errAddressChanged) || ctx.Err() != nil {
			return err
		}
		c.cfg.Log.Error("coordinator stopped serving and is restarting", "err", err)
	}
}
