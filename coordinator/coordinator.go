// Package coordinator assembles and runs muster's control plane: the store and its cache, the gRPC
// API, the agent sessions, the gossip and the leader loop. The components themselves are in the
// subpackages.
//
// Start with run.go, which has the parts that live as long as the process, in start-up order.
// term.go has those that live for one term of leadership. storage.go opens etcd, join.go joins
// other coordinators, and settings.go keeps the cluster's settings in the store. noleader.go sends
// an alert if this coordinator cannot reach a leader. pings.go opens the port for push checks.
package coordinator

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

// Heap is notified when the coordinator's start-up begins and ends. The heap grows quickly during
// that time, so an implementation may tune memory management for it.
type Heap interface {
	// BeginStartup is called before the store is loaded, with the size of the database file in
	// bytes. The size is 0 for a new or external store.
	BeginStartup(store int64)
	// EndStartup is called one minute after the coordinator begins to serve. If the cluster has no
	// nodes, it is called without this delay.
	EndStartup()
	// BeginTakeover is called when the coordinator becomes the leader of a cluster that has nodes.
	BeginTakeover()
}

// Config configures a coordinator. Addresses have the form HOST:PORT, and port 0 selects a free
// port.
type Config struct {
	// DataDir contains the embedded etcd, the encryption key for Secrets and the admin's client
	// config. It is required.
	DataDir string
	// Listen is the address on which the gRPC API listens, for both users and agents.
	Listen string
	// HTTPListen is the address on which the HTTPS server for metrics and health checks listens.
	HTTPListen string
	// GossipListen is the TCP and UDP address for gossip.
	GossipListen string
	// PingListen is the address for the pings of push checks, or empty. PingTLS is nil for plain
	// HTTP.
	PingListen string
	PingTLS    *tls.Config
	// Advertise is the host that agents connect to. It defaults to the host in Listen. If Listen
	// has no specific host, the source address of the default route is used. Without such a route,
	// the machine's only address is used.
	Advertise string
	// Name is unique among the coordinators and nodes. It defaults to "coordinator-" followed by
	// the hostname.
	Name string
	// Join has the API addresses of an existing cluster, to join. Token is a join token with the
	// role "coordinator". Both are used only for the first start.
	Join  []string
	Token string
	// Replace is meant for coordinators that a program starts, all with the same flags. If it is
	// set, joining replaces an unreachable coordinator that has the same name and address. This
	// coordinator's Settings then also replace those of the cluster.
	Replace bool
	// Settings has this coordinator's values for the cluster-wide settings. Start with the
	// result of DefaultSettings, and change single fields.
	Settings
	// Etcd selects an external etcd cluster. If it is nil, the coordinator runs an embedded etcd.
	Etcd *etcd.ClientConfig
	// OpenMetrics allows access to metrics and health checks without authentication.
	OpenMetrics bool
	// OpenHealth allows access to only the health checks without authentication.
	OpenHealth bool
	// StorageFenceCommand is a program that revokes a lost node's access to the shared directory,
	// or "". Its arguments are the node's name and address.
	StorageFenceCommand string
	// PageConfig is the path of the client config that the coordinator renews for the page on its
	// machine, or "". Package pageviewer has the rules.
	PageConfig string
	// PlannedStart is when "muster dev" started the whole cluster, or zero. The cluster was stopped
	// on purpose before that time, so the pause does not raise the alert MonitoringGap.
	PlannedStart time.Time
	// ForwardRenewalsFrom is the number of nodes from which agents renew their leases through
	// followers, while this coordinator leads.
	// 0 means 200. Only tests need another value.
	ForwardRenewalsFrom int
	// DeletionSpeedup is leader.Config.DeletionSpeedup. Only tests set it.
	DeletionSpeedup int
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
	if len(cfg.Join) == 0 && cfg.Token != "" {
		return nil, errors.New("--token requires --join")
	}
	if err := cfg.check(); err != nil {
		return nil, err
	}
	if err := cfg.Alerts.Check(); err != nil {
		return nil, err
	}
	// A new cluster has no stored URLs. In other cases, the join or storeSettings decides.
	if isNew := len(cfg.Join) == 0 && cfg.Etcd == nil && !HasCluster(cfg.DataDir); isNew {
		if err := refuseNewURLs(cfg.flawedURLs(), nil); err != nil {
			return nil, err
		}
	}
	for _, address := range cfg.Join {
		if _, port, err := net.SplitHostPort(address); err != nil || port == "" {
			return nil, fmt.Errorf("--join %s: want HOST:PORT", address)
		}
	}
	if cfg.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return nil, fmt.Errorf("name: %w", err)
		}
		cfg.Name = defaultName(host)
	}
	if why := validation.CheckNodeName(cfg.Name); why != "" {
		return nil, fmt.Errorf("--name %q: %s", cfg.Name, why)
	}
	if cfg.Etcd != nil {
		if err := cfg.Etcd.Check(); err != nil {
			return nil, err
		}
	}
	return &Coordinator{cfg: cfg}, nil
}

// defaultName derives a coordinator's name from a host name. Linux allows any character in a host
// name, but the result must be a DNS subdomain.
func defaultName(host string) string {
	labels := strings.FieldsFunc("coordinator-"+strings.ToLower(host), func(r rune) bool { return r == '.' })
	for i, label := range labels {
		labels[i] = cmp.Or(strings.Trim(notInLabel.ReplaceAllString(label, "-"), "-"), "x")
	}
	return strings.Join(labels, ".")
}

var notInLabel = regexp.MustCompile(`[^a-z0-9-]`)

// Run serves until ctx is canceled, and then shuts down within 10 s. It restarts all components if
// the machine's address or the cluster's CA changes.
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
	var gossipKey []byte
	for {
		running, restart := context.WithCancelCause(ctx)
		r := newRun(running, &c.cfg, dir)
		r.restart = restart
		r.lastGossipKey = gossipKey
		err := r.startAndServe(running)
		restart(nil)
		if err == nil && ctx.Err() == nil && errors.Is(context.Cause(running), errNewKeys) {
			gossipKey = r.authority.GossipKey()
			continue
		}
		if errors.Is(err, store.ErrTooNew) || errors.Is(err, version.ErrFormat) {
			return &RepairError{err, "run that version again, or restore a snapshot from before the upgrade"}
		}
		if errors.Is(err, store.ErrRemoved) {
			return &RepairError{store.ErrRemoved, "to join again, delete " + dir.Path() + " and pass --join with a new token"}
		}
		if errors.Is(err, peers.ErrRefused) {
			return &RepairError{errors.New("cannot start"), err.Error()}
		}
		if errors.Is(err, store.ErrDamaged) && c.cfg.Etcd == nil && r.known.several() {
			return &RepairError{err, rejoinHint(c.cfg.Name)}
		}
		if errors.Is(err, store.ErrDamaged) {
			return withRestoreHint(err, c.cfg.Etcd != nil)
		}
		if errors.Is(err, errOtherCA) {
			continue
		}
		if !errors.Is(err, errAddressChanged) || ctx.Err() != nil {
			return err
		}
		c.cfg.Log.Error("coordinator stopped serving and is restarting", "err", err)
	}
}
