// Package agent is the server that runs on every node. It receives pod assignments from a
// coordinator, runs and probes the pods, and reports their status. It also probes the targets of
// checks.
//
// This package only builds the parts and runs them; [Agent.Run] lists them in order. The main parts
// are the subpackages session (the coordinator connection), runner (pods), probing (their probes),
// checks, lease (deadlines for pods that must never run twice) and container (the runtime).
package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/agent/checks"
	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/dns/daemon"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/image/prepull"
	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/disconnect"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/agent/usage"
	"github.com/musterhq/muster/agent/volume"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

// Agent contains the parts of a running agent. The fields are listed in the order in which Run sets
// them. Run sets all fields before it starts any part.
type Agent struct {
	cfg          Config
	log          *slog.Logger
	events       *event.Recorder
	infoChanged  chan struct{} // notifies the session that the node info has changed
	joined       chan struct{} // is notified when a coordinator accepts a session
	cleanups     []func()
	shuttingDown atomic.Bool
	handlers     *handler.Handlers

	uid, gid       int
	dir            *datadir.Dir
	names          *dnscache.Cache
	cert           *certificate
	firstStart     bool // true if this process, and not an earlier one, has joined the cluster with the join token
	voter          *checks.Voter
	checkHandlers  []spec.CheckHandler
	address        *address
	networkMode    string
	supervisorArgv []string
	supervisorNote string // if set, explains why the agent's own executable is used as the supervisor
	disk           *diskCheck
	guard          *guard.Client
	lease          *lease.Lease
	podIPs         *network.Allocator
	podNet         *hostgw.Network // nil unless the network mode is host-gw
	inventory      *inventory
	runImageStore  func(context.Context) error
	collectImages  func() bool
	capacity       resources
	allocatable    resources // the part of capacity that all pods together may use
	runtime        container.Runtime
	podNamespaces  disconnect.Pods
	runtimeInfo    container.Info
	images         imageMode
	standby        *prepull.Puller
	listener       net.Listener
	metrics        *telemetry.Metrics
	services       *services
	closer         *disconnect.Closer // nil if the node cannot end connections
	dns            *daemon.Client
	attempter      *attempt.Attempter
	reports        *runner.ProbeReports
	results        *session.Results
	probing        *Probing
	usage          *usage.Meter
	volumes        *volume.Store
	shared         *volume.Shared
	runner         *runner.Runner
	gossip         *gossip
	ports          portWatch
	session        *session.Session
	health         telemetry.Health
	https          *telemetry.HTTPS
}

// Run builds the agent's parts and serves until ctx ends or a part fails. Call Run only once. The
// pods and the helper processes (the supervisors, the guard and the DNS server) keep running after
// Run returns, unless the machine shuts down.
func (a *Agent) Run(ctx context.Context) error {
	defer a.cleanUp()
	// The order matters: each function may use only the components that earlier functions have
	// built.
	steps := []func(context.Context) error{
		a.exportLogs,
		a.findUser,
		a.lockDataDir,
		a.joinCluster,
		a.buildVoter,
		a.findAddress,
		a.findSupervisor,
		a.lowerOOMScore,
		a.startGuard,
		a.openLease,
		a.findPorts,
		a.openNetwork,
		a.openRuntime,
		a.checkRuntime,
		a.openTelemetry,
		a.buildServices,
		a.buildCloser,
		a.buildProber,
		a.buildRunner,
		a.bindGossip,
		a.announcePorts,
		a.buildSession,
		a.buildHTTPS,
		a.serve,
	}
	if a.cfg.Outpost {
		steps = []func(context.Context) error{a.exportLogs, a.lockDataDir, a.joinCluster, a.buildVoter, a.serveOutpost}
	}
	for _, step := range steps {
		if err := step(ctx); err != nil || ctx.Err() != nil {
			return err
		}
	}
	return nil
}

// onStop registers a function to call when Run returns. Like deferred calls, the functions run in
// reverse order.
func (a *Agent) onStop(f func()) { a.cleanups = append(a.cleanups, f) }

func (a *Agent) cleanUp() {
	for _, f := range slices.Backward(a.cleanups) {
		f()
	}
}

// path returns the absolute path of a file in the data directory.
func (a *Agent) path(name string) string { return filepath.Join(a.dir.Path(), name) }

func (a *Agent) findUser(context.Context) (err error) {
	a.uid, a.gid, err = lookupUser(a.cfg.RunAs)
	return err
}

func (a *Agent) lockDataDir(context.Context) (err error) {
	if a.dir, err = datadir.Lock(a.cfg.DataDir, datadir.Agent, a.cfg.Node); err == nil {
		a.onStop(func() { a.dir.Close() })
	}
	return err
}

func (a *Agent) joinCluster(ctx context.Context) (err error) {
	a.names = dnscache.Open(a.path(dnscache.File), a.log)
	a.onStop(a.names.Close)
	if err := a.addHairpin(ctx); err != nil {
		return err
	}
	a.cert, err = openCertificate(ctx, &a.cfg, a.dir.Path(), a.names)
	a.firstStart = a.cert != nil && a.cert.requests > 0
	return err
}

// findAddress determines the node's address. It also chooses the network mode, because the mode
// depends on the address.
func (a *Agent) findAddress(ctx context.Context) error {
	ip, err := a.initialAddress(ctx)
	if err != nil {
		return err
	}
	a.address = &address{ip: ip, fixed: a.cfg.Advertise != "", log: a.log, lost: make(chan struct{}, 1)}
	a.address.choose = func() netip.Addr {
		ctx, cancel := context.WithTimeout(ctx, addressLookupTimeout)
		defer cancel()
		ip, _ := localaddr.Choose(ctx, a.cfg.Join) // after an error, the node keeps its address
		return ip
	}
	a.networkMode, err = network.Mode(a.cfg.Network, hostgw.Permitted(), ip)
	return err
}

// startGuard checks the data directory and connects to the node's guard, which it starts if
// necessary. The guard is a small process that outlives the agent, so that other nodes can
// distinguish a dead agent from a dead machine.
func (a *Agent) startGuard(ctx context.Context) (err error) {
	a.disk = newDiskCheck(a.dir.Path(), a.infoChanged, a.nodeEvent, a.log)
	a.guard, err = guard.Ensure(ctx, guard.Config{
		DataDir: a.dir.Path(), Argv: a.supervisorArgv, Listen: a.cfg.GuardListen, Loopback: a.address.IP().IsLoopback(),
		FirstPod: a.firstPod,
	})
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("guard: %s is in use by another process: choose another port with --guard-listen", a.cfg.GuardListen)
	} else if err != nil {
		return fmt.Errorf("start the guard: %w", err)
	}
	a.onStop(func() { a.guard.Close() })
	return nil
}

func (a *Agent) openLease(context.Context) error {
	place, err := datadir.LocationOf(a.dir.Path())
	if err != nil {
		return err
	}
	a.lease, err = lease.New(lease.Config{
		Dir: a.dir.Path(), Here: fence.Incarnation{Boot: proc.BootID(), Directory: place.Directory, Machine: place.Machine},
		Page: func() lease.Page { return a.guard.Page() }, Now: proc.Boottime,
	}, newDataDirID)
	if err == nil && a.lease.Moved() {
		a.log.Warn("the data directory has been copied or moved: the node can join once the original's lease has expired",
			"directory", a.dir.Path())
	}
	return err
}

func newDataDirID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// exportLogs sends a copy of the agent's log to an OpenTelemetry collector, if one is configured in
// the environment variables.
func (a *Agent) exportLogs(context.Context) error {
	log, flush, err := telemetry.ExportLogs("agent", a.cfg.Node, version.Version, a.log)
	if err == nil {
		a.log = log
		a.cfg.Log = log
		a.onStop(flush)
	}
	return err
}

// openTelemetry binds the port for metrics and health, and creates the metrics registry.
func (a *Agent) openTelemetry(context.Context) (err error) {
	if a.listener, err = net.Listen("tcp", cmp.Or(a.cfg.OutpostListen, a.cfg.HTTPListen)); err != nil {
		return fmt.Errorf("listen for HTTPS: %w", err)
	}
	a.onStop(func() { a.listener.Close() })
	if a.metrics, err = telemetry.NewMetrics("agent", a.cfg.Node, version.Version, a.log); err == nil {
		a.onStop(func() { telemetry.Shutdown(a.log, a.metrics) })
	}
	return err
}

func (a *Agent) buildRunner(context.Context) error {
	machine := &datadir.Machine{Own: a.dir.Path()}
	hidden, err := a.hiddenPaths(machine)
	if err != nil {
		return err
	}
	a.volumes = &volume.Store{Dir: a.path("volumes"), Ledger: a.path("state/volumes"), Changed: func() { wake.Notify(a.infoChanged) }}
	if err := a.volumes.Protect(); err != nil {
		return err
	}
	if a.cfg.SharedVolumeDir != "" {
		a.shared = volume.NewShared(a.cfg.SharedVolumeDir, a.path("state/shared-id"), a.volumes.Changed)
	}
	a.usage = usage.New(usage.Config{Node: a.cfg.Node, Machine: usage.Machine, Self: usage.Self, Probes: a.probing.Lateness}, a.runtime, a.log)
	deps := runner.Deps{
		Runtime: a.runtime, Addresses: a.podIPs, Lease: a.lease, Prober: a.probing, ProbeReports: a.reports, Events: a.events, Log: a.log,
		ProbeUsage: a.probing.Usage, Attempts: a.probing.Last, Memory: a.usage.Memory, Failed: a.disk.request, HTTPHook: a.attempter.HTTPHook,
		Space: a.disk.space, CollectImages: a.collectImages, ReservedPorts: a.scanPorts, FlushShared: a.shared.Sync,
	}
	if a.podNet != nil {
		deps.PublishPorts = a.publishPorts
		deps.AllowsProbeHost = a.podNet.AllowsProbeHost
	}
	node := podconfig.Node{
		Name: a.cfg.Node, Path: os.Getenv("PATH"), RunAsUID: a.uid, RunAsGID: a.gid, AllowPrivileged: a.cfg.AllowPrivilegedPods,
		HostPathAllow: a.cfg.HostPathAllow, HostPolicy: a.hostPolicy(), MusterDirs: hidden, ServerStopped: machine.Stopped,
		RefuseImages: a.images.refusal(), Isolation: a.runtimeInfo.Isolation, PodNetwork: a.podNet != nil, PodPIDs: a.cfg.PodPIDs,
		Capacity: a.capacity.ResourceList, Allocatable: a.allocatable.ResourceList, AllocatablePIDs: a.allocatable.PIDs,
		DNS: a.dnsAddress, Resolv: func(p *spec.Pod) string { return a.resolvConf(p, a.dns.Bound(), dns.NodeResolv) },
		MissingCapabilities: missingCapabilities(), Storage: runner.AllocatableStorage(a.disk.space()),
		Volumes: a.volumes, Shared: a.shared,
	}
	a.runner, err = runner.New(runner.Config{
		Node: node, StateDir: a.path("state/pods"), HostIP: a.address.String(), HostAddress: a.podNet == nil && a.guard.Info().Node == 0,
		AllowCloudMetadata: a.cfg.AllowCloudMetadata, Limits: a.runtimeInfo.Limits, ProbeCPUWarning: a.cfg.ProbeCPUWarning,
		ServiceLinks: a.services.names.ServiceLinks, TrustPodPorts: a.cfg.TrustPodPorts,
	}, deps)
	return err
}

// firstPod calls runner.Runner.FirstPod, for the parts that are built before the runner.
func (a *Agent) firstPod() <-chan struct{} { return a.runner.FirstPod() }

// bindGossip binds the gossip port. It does this early, because the first session reports the port
// to the coordinator. Gossip itself starts later, when the agent has received the gossip key.
func (a *Agent) bindGossip(context.Context) error {
	sockets, err := membership.Bind(a.cfg.GossipListen)
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	a.onStop(func() { sockets.Close() })
	a.gossip = &gossip{
		cfg: a.cfg, address: a.address, advertised: a.advertised, log: a.log, sockets: sockets, bound: sockets.Address(),
		keyReceived: make(chan struct{}, 1), moved: make(chan struct{}, 1),
	}
	return nil
}

func (a *Agent) buildHTTPS(context.Context) (err error) {
	a.health.Check("session", a.checkSession)
	if a.podNet != nil {
		a.health.Check("network", func(context.Context) error { return a.podNet.Err() })
	}
	a.https, err = telemetry.NewHTTPS(
		telemetry.HTTPSConfig{
			Listener: a.listener, TLS: a.cert.serverTLS(), Verify: a.cert.verifyClient,
			Open: a.cfg.OpenMetrics, OpenHealth: a.cfg.OpenHealth, Bearer: newTokenCache(a.cert.reviewToken).check,
		},
		telemetry.HTTPSDeps{Metrics: a.metrics, Health: &a.health, Probes: a.probing.Metrics, Log: a.log})
	return err
}

// serve runs all parts of the agent until the context stop ends or a part fails. It then waits for
// all parts to return.
func (a *Agent) serve(stop context.Context) error {
	if err := a.dir.WriteAddresses(a.advertised()); err != nil {
		return err
	}
	a.log.Info("agent is running", "node", a.cfg.Node, "address", a.address.String(), "isolation", a.runtimeInfo.Isolation,
		"fence", a.runtimeInfo.Fence, "images", a.images.mode, "note", a.runtimeInfo.Note)
	// When the machine shuts down, the context named stop ends first, and the agent then stops its
	// pods. All parts must keep running during that time. So the parts get their own context, which
	// ends only after shutDownNode has returned.
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if wake.Wait(ctx, stop.Done()) {
			a.shutDownNode(ctx)
		}
		cancel()
		return nil
	})
	start := func(parts ...func(context.Context) error) {
		for _, run := range parts {
			g.Go(func() error { return run(ctx) })
		}
	}
	start(a.dns.Run)
	if a.podNet == nil {
		wake.WaitAtMost(ctx, a.dns.Tried(), time.Second) // the first pods need the DNS server's address
	}
	start(a.services.run, a.watchGuard, a.address.Run, a.dir.KeepReserve, a.shared.Run)
	g.Go(func() error { return a.disk.run(ctx, a.firstPod) })
	if a.images.mode == spec.ImagesRun {
		a.inventory.refresh(ctx, a.runtime.Images(), a.standby.Keeps) // the first session must report the stored images
		start(a.runImageStore, a.standby.Run)
		g.Go(func() error { return a.inventory.run(ctx, a.runtime.Images(), a.standby.Keeps) })
	}
	start(a.probing.Run, a.runner.Run, a.usage.Run, a.session.Run, a.gossip.Run, a.voter.Run)
	if a.podNet != nil {
		start(a.podNet.Run)
		g.Go(func() error { return a.podNet.RunSelfTest(ctx, func() { wake.Notify(a.infoChanged) }) })
	}
	if a.closer != nil {
		start(a.closer.Run)
	}
	start(a.https.Run, a.watchPorts, a.notifySystemd)
	g.Go(func() error { return a.cert.rotate(ctx, a.cert.dialCurrent) })
	return g.Wait()
}

// watchGuard keeps the guard process running. Whenever that process is replaced, watchGuard
// publishes the address of the new process, because the port may have changed.
func (a *Agent) watchGuard(ctx context.Context) error {
	return a.guard.Run(ctx, func(err error) {
		a.log.Warn("guard replaced", "err", errors.Join(err, a.dir.WriteAddresses(a.advertised())))
		wake.Notify(a.infoChanged)
	})
}

// UnmountVolumes unmounts the memory volumes that the pods of a stopped agent have left in its data
// directory. Their content is lost.
func UnmountVolumes(dataDir string) {
	pods, _ := os.ReadDir(filepath.Join(dataDir, "pods")) // the directory may not exist
	for _, pod := range pods {
		supervisor.UnmountVolumes(filepath.Join(dataDir, "pods", pod.Name()))
	}
}
