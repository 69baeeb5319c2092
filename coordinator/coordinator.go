// Package coordinator builds a coordinator's parts and owns their life: the store and its cache, the API and the agents'
// sessions, the gossip, and the leader's loop while this coordinator leads.
package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/podnet"
	"github.com/musterhq/muster/coordinator/servicenet"
	"github.com/musterhq/muster/coordinator/serving"
	"github.com/musterhq/muster/coordinator/snapshot"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

// maxGrace is the largest allowed Config.AgentGrace.
const maxGrace = time.Hour

// Heap is who looks after the memory of a coordinator's process.
type Heap interface {
	// Read is called before a store is read whose file has so many bytes; 0 where that is not known, or it is new.
	Read(store int64)
	// Calm is called a minute after the coordinator began to serve, when agents have come back.
	Calm()
}

// Config is what a coordinator is told. Addresses are HOST:PORT; port 0 takes a free one.
type Config struct {
	// DataDir is the coordinator's directory.
	DataDir string
	// Listen serves the API and the sessions, HTTPListen metrics and health over HTTPS, GossipListen the gossip.
	Listen, HTTPListen, GossipListen string
	// Advertise is the host that agents reach this coordinator at; empty: the listen host, or the default route's address, or the machine's
	// only one.
	Advertise string
	// Name is this coordinator's name in the gossip; empty: the host's name with "coordinator-" in front.
	Name string
	// LeaseTTL is T, 3 s to 10 min; AgentGrace is at most an hour.
	LeaseTTL, AgentGrace time.Duration
	// PodCIDR is what the networks of nodes' pods are cut from; the zero Prefix: podnet.Default.
	PodCIDR netip.Prefix
	// ServiceCIDR is the network of cluster IPs; the zero Prefix: servicenet.Choose.
	ServiceCIDR netip.Prefix
	// AllowProbeHosts are the networks that probes may reach besides their pod.
	AllowProbeHosts []netip.Prefix
	// Etcd is a cluster of one's own to keep the records in; nil: an etcd in this process.
	Etcd *etcd.ClientConfig
	// Snapshots configures periodic snapshots. The default directory is DataDir/snapshots.
	Snapshots snapshot.Schedule
	// OpenMetrics serves metrics and health to everybody.
	OpenMetrics bool
	// Heap is told how much there is to do; nil: nobody is.
	Heap Heap
	Log  *slog.Logger
}

// Coordinator is one run of a coordinator.
type Coordinator struct{ cfg Config }

// New checks the configuration; nothing is opened before Run.
func New(cfg Config) (*Coordinator, error) {
	if cfg.DataDir == "" {
		return nil, errors.New("data directory: required")
	}
	if err := cmp.Or(fence.CheckTTL(cfg.LeaseTTL), cfg.Snapshots.Check()); err != nil {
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
		cfg.Name = "coordinator-" + strings.ToLower(host)
	}
	if cfg.Etcd != nil {
		if err := cfg.Etcd.Check(); err != nil {
			return nil, err
		}
	}
	return &Coordinator{cfg: cfg}, nil
}

// Run serves until ctx ends, then stops in order: the hold first, so that fenced pods outlive it; then the sessions, the
// leadership, the store. It takes at most 10 s to stop. On a cluster of one's own it waits until no other coordinator serves there.
// It starts again, as another run, when it is no longer certain of that, and when this machine's address has changed.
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
		if errors.Is(err, store.ErrDamaged) {
			return withRestoreHint(err, c.cfg.Etcd != nil)
		}
		if !errors.Is(err, serving.ErrLost) && !errors.Is(err, errAddressChanged) || ctx.Err() != nil {
			return err
		}
		c.cfg.Log.Error("the coordinator stops serving and starts again", "err", err)
	}
}
