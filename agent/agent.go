// Package agent builds an agent's parts and owns their life: the guard and the fence page, the container runtime, the
// runner with its pods, the prober, the session with the coordinator, and the gossip.
package agent

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/history"
	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/network/proxy"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/probe"
	"github.com/musterhq/muster/agent/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/agent/standby"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/agent/usage"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

// Config is what an agent is told. Addresses are HOST:PORT; port 0 takes a free one.
type Config struct {
	// DataDir is the agent's directory; Node the node's name, a DNS-1123 subdomain.
	DataDir, Node string
	// Join are coordinators' API addresses, at least one. Token is a join token; needed without an identity in DataDir.
	Join  []string
	Token string
	// GossipListen, HTTPListen and GuardListen are where the gossip, metrics and health, and the guard are.
	GossipListen, HTTPListen, GuardListen string
	// Advertise is the address that others reach this node at; empty: that of the connection to the coordinator.
	Advertise string
	// Images is spec.ImagesRun, ImagesIgnore or ImagesRefuse. Empty runs images where that works, and refuses them elsewhere.
	Images string
	// RegistryConfig is a directory with containerd's HOST/hosts.toml files, RegistryAuth Docker's config.json. Both may be empty.
	RegistryConfig, RegistryAuth string
	// InsecureRegistries, HOST or HOST:PORT, may be reached by plain HTTP.
	InsecureRegistries []string
	// Network is host-gw, none, or empty for host-gw where that is possible.
	Network string
	Labels  map[string]string
	// RunAs is the user that containers run as; empty: nobody as root, else the agent's own.
	RunAs string
	// AllowPrivilegedPods lets pods mount any path of the host, HostPathAllow those below these directories.
	AllowPrivilegedPods bool
	HostPathAllow       []string
	// PodPIDs bounds the processes and threads of a pod; 0 means no bound.
	PodPIDs int64
	// TimerSlack is the timer slack that pods have; 0: as this process has it.
	TimerSlack time.Duration
	// ProbeCPUWarning is how much of its CPU limit, in percent, a container's probes may take before an event says so: 0 to
	// 100, 0 for no such event.
	ProbeCPUWarning int
	// ProbeHistoryMiB is the size of the file of probes' results, 4 to 4096; 0: there is none, and they are kept in memory only.
	ProbeHistoryMiB int
	// Program is this program's path: it runs supervisors where no tiny binary is embedded.
	Program string
	// OpenMetrics serves metrics and health to everybody.
	OpenMetrics bool
	Log         *slog.Logger
}

// MaxProbeCPUWarning bounds Config.ProbeCPUWarning, in percent.
const MaxProbeCPUWarning = 100

// MinProbeHistoryMiB and MaxProbeHistoryMiB bound Config.ProbeHistoryMiB where it is not 0.
const MinProbeHistoryMiB, MaxProbeHistoryMiB = history.MinFile >> 20, history.MaxFile >> 20

// Agent is one run of an agent.
type Agent struct{ cfg Config }

// New checks the configuration; nothing is opened before Run.
func New(cfg Config) (*Agent, error) {
	switch {
	case cfg.DataDir == "":
		return nil, errors.New("data directory: required")
	case cfg.Node == "":
		return nil, errors.New("node: required")
	case len(cfg.Join) == 0:
		return nil, errors.New("join: at least one coordinator's address is required")
	case !slices.Contains([]string{"", spec.ImagesRun, spec.ImagesIgnore, spec.ImagesRefuse}, cfg.Images):
		return nil, fmt.Errorf("images: %q, must be run, ignore or refuse", cfg.Images)
	}
	if cfg.ProbeCPUWarning < 0 || cfg.ProbeCPUWarning > MaxProbeCPUWarning {
		return nil, fmt.Errorf("probe CPU warning: %d percent, must be 0 to %d", cfg.ProbeCPUWarning, MaxProbeCPUWarning)
	}
	if n := cfg.ProbeHistoryMiB; n != 0 && (n < MinProbeHistoryMiB || n > MaxProbeHistoryMiB) {
		return nil, fmt.Errorf("probe history: %d MiB, must be 0 or %d to %d", n, MinProbeHistoryMiB, MaxProbeHistoryMiB)
	}
	for _, to := range cfg.Join {
		if _, _, err := net.SplitHostPort(to); err != nil {
			return nil, fmt.Errorf("join: %q, must be HOST:PORT of a coordinator's API", to)
		}
	}
	return &Agent{cfg: cfg}, nil
}

// runAs finds the user that containers run as; both -1 for the agent's own.
func (a *Agent) runAs() (uid, gid int, err error) {
	name := a.cfg.RunAs
	if name == "" {
		if os.Geteuid() != 0 {
			return -1, -1, nil
		}
		name = "nobody"
	}
	u, err := user.Lookup(name)
	if err != nil {
		var byID error
		if u, byID = user.LookupId(name); byID != nil {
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
		return 0, 0, fmt.Errorf("run as %s: only root can run containers as somebody else", name)
	}
	return uid, gid, nil
}

// Run serves until ctx ends. Pods, their supervisors and the guard go on without it.
func (a *Agent) Run(ctx context.Context) error {
	cfg, log := a.cfg, a.cfg.Log
	uid, gid, err := a.runAs()
	if err != nil {
		return err
	}
	dir, err := datadir.Lock(cfg.DataDir, datadir.Agent, cfg.Node)
	if err != nil {
		return err
	}
	defer dir.Close()
	cert, err := openCertificate(ctx, &a.cfg, dir.Path())
	if err != nil || ctx.Err() != nil {
		return err
	}
	creds, holder := cert.creds, &cert.holder
	ip, err := a.address(ctx)
	if err != nil || ctx.Err() != nil {
		return err
	}
	address := newAddress(ip, cfg.Advertise != "", log)
	dialer := &dialer{join: cfg.Join, ca: creds.CA, certificate: holder, connected: address.connected}
	mode, err := network.Mode(cfg.Network, hostgw.Permitted(), ip)
	if err != nil {
		return err
	}
	recorder := event.New("agent", cfg.Node)

	tiny, err := a.findSupervisor(dir.Path())
	if err != nil {
		return err
	}
	room := newRoom(dir.Path(), log)
	var publish func() error // writes down what listens where
	keeper, err := guard.Ensure(ctx, guard.Config{
		DataDir: dir.Path(), Argv: tiny.argv, Listen: cfg.GuardListen, Loopback: ip.IsLoopback(),
		Changed: func(err error) {
			log.Warn("guard replaced", "err", errors.Join(err, publish()))
			signal(room.changed) // it may have another port
		},
	})
	if err != nil {
		if strings.Contains(err.Error(), "address already in use") {
			return fmt.Errorf("guard: %s is in use by another process: choose another port with --guard-listen", cfg.GuardListen)
		}
		return fmt.Errorf("start the guard: %w", err)
	}
	defer keeper.Close()
	place, err := datadir.PlaceOf(dir.Path())
	if err != nil {
		return err
	}
	leases, err := lease.New(lease.Config{
		Dir: dir.Path(), Here: fence.Incarnation{Boot: supervisor.BootID(), Directory: place.Directory, Machine: place.Machine}, Page: func() lease.Page { return keeper.Page() }, Now: supervisor.Boottime,
	}, newInstance)
	if err != nil {
		return err
	}
	if leases.Moved() {
		log.Warn("the data directory has been copied or moved: the node is let in when nothing of the original can run any more", "directory", dir.Path())
	}
	addresses, err := network.Open(network.Config{
		Path: filepath.Join(dir.Path(), "addresses"), Node: keeper.Info().Node, NodeAddress: address.String, Flat: mode == spec.NetworkHostGW,
	}, log)
	if err != nil {
		return err
	}
	flat, err := a.flat(mode, hostgw.Config{
		ID: leases.Life().Instance, Node: identity.CAHash(creds.CA) + "/" + cfg.Node, Path: filepath.Join(dir.Path(), "network"), Address: ip, Problem: networkProblem(recorder, cfg.Node),
	}, addresses)
	if err != nil {
		return err
	}
	if flat != nil {
		defer flat.Close()
	}
	inventory := &inventory{
		free:  func() uint64 { return freeBytes(filepath.Join(dir.Path(), "images")) },
		event: nodeEvent(recorder, cfg.Node), changed: room.changed,
	}
	runtime, runImages, err := a.newRuntime(ctx, runtimeDeps{
		dataDir: dir.Path(), supervisor: tiny, guard: keeper, flat: flat, inventory: inventory,
	})
	if err != nil {
		return err
	}
	defer runtime.Close()
	info, err := runtime.Info(ctx)
	if err != nil {
		return err
	}
	if flat != nil && info.Isolation != container.IsolationFull {
		return fmt.Errorf("network host-gw: pods need namespaces of their own, which the kernel refuses here (isolation %s): pass --network none", info.Isolation)
	}
	images, err := resolveImages(cfg.Images, runtime.Images() != nil, info.NoImages)
	if err != nil {
		return err
	}
	if images.reason != "" {
		log.Warn("this node can't run images and refuses pods that have one", "reason", images.reason)
	}
	ahead := standby.New(runtime.Images(), inventory.event, log)
	hidden, err := a.hiddenPaths(dir.Path())
	if err != nil {
		return err
	}
	web, err := net.Listen("tcp", cfg.HTTPListen)
	if err != nil {
		return fmt.Errorf("listen for HTTPS: %w", err)
	}
	defer web.Close()

	measured, err := telemetry.NewMetrics("agent", cfg.Node, version.Version, log)
	if err != nil {
		return err
	}
	defer telemetry.Shutdown(log, measured)
	attempter := probe.New(runtime)
	names := dns.NewNames()
	services := newServices(proxy.Config{Cluster: identity.CAHash(creds.CA), Node: cfg.Node, Address: address.IP},
		flat, names, room.changed, log)
	resolver := dns.New(dns.Config{Allow: mayAsk(flat, address.IP)}, names, log)
	if flat == nil {
		resolver.Listen(namesAt(keeper.Info().Node))
	} else {
		resolver.Listen(dns.Address{IP: flat.Gateway()})
	}
	parts := &parts{}
	file := a.historyFile(filepath.Join(dir.Path(), "state", "probes"))
	if file != nil {
		defer file.Close()
	}
	probing, err := NewProbing(ProbingConfig{
		Attempt: attempter.Attempt, Begin: attempter.Begin,
		Report:  func(r prober.Report) { parts.runner.Report(r) },
		Observe: func(id spec.ProbeID, at spec.Attempt) { parts.session.Observe(id, at) },
		Believe: func(s spec.ProbeState) { parts.session.Believe(s) }, Overload: probesLate(recorder, cfg.Node),
		Metrics: measured, File: file, Log: log,
	})
	if err != nil {
		return err
	}
	memory := probing.History
	parts.prober = probing.Prober
	meter := usage.New(usage.Config{Node: cfg.Node, Machine: usage.Machine, Self: usage.Self, Probes: probing.Prober.Lateness}, runtime, log)
	parts.runner, err = runner.New(runner.Config{
		StateDir: filepath.Join(dir.Path(), "state", "pods"), Node: cfg.Node, HostIP: ip.String(), Path: os.Getenv("PATH"),
		RunAsUID: uid, RunAsGID: gid, AllowPrivileged: cfg.AllowPrivilegedPods, HostPathAllow: cfg.HostPathAllow,
		MusterDirs: hidden, RefuseImages: images.refusal(),
		Isolation: info.Isolation, PodNetwork: flat != nil, HostAddress: flat == nil && keeper.Info().Node == 0, Limits: info.Limits, PodPIDs: cfg.PodPIDs, ProbeCPUWarning: cfg.ProbeCPUWarning,
		Allocatable: spec.ResourceList{MilliCPU: int64(cpus()) * 1000, MemoryBytes: memoryBytes()},
		DNS:         namesText(resolver), Resolv: resolvConf(resolver, flat, dns.NodeResolv), ServiceLinks: names.ServiceLinks,
	}, runner.Deps{
		Runtime: runtime, Addresses: addresses, Ports: published(flat), Lease: leases, Prober: parts.prober, Events: recorder,
		Spent: func(id spec.ProbeID) pod.Spent {
			cpu, attempts := memory.Spent(id)
			return pod.Spent{CPU: cpu, Attempts: attempts}
		},
		Attempts: memory.Last, Memory: meter.Memory, Failed: room.doubt,
		Notify: attempter.Notify,
		Log:    log,
	})
	if err != nil {
		return err
	}
	talk := &gossip{cfg: a.cfg, address: address, joined: make(chan struct{}), moved: make(chan struct{}, 1), log: log}
	listens := func() datadir.Addresses {
		return datadir.Addresses{HTTP: address.at(web.Addr().String()), Gossip: address.at(talk.bound), Guard: address.at(keeper.Info().Addr)}
	}
	talk.listens = listens
	dial := func(ctx context.Context) (*grpc.ClientConn, error) {
		_, last := parts.session.Up()
		if reason.Of(last) == reason.Revoked { // the node was deleted
			services.leave()
			if flat != nil {
				flat.Leave()
			}
		}
		if err := cert.replace(ctx, last); err != nil {
			return nil, err
		}
		return dialer.dial(ctx)
	}
	parts.session = session.New(session.Config{
		Node: cfg.Node, Life: leases.Life(), Version: version.Version,
		Facts:        a.facts(address, listens, mode, info, images, inventory, keeper, room, services, leases.Life().Instance),
		FactsChanged: room.changed, Moved: address.lost, Dial: dial, Welcomed: talk.welcomed,
		Network: networkTold(flat, resolver, log), Services: services.update,
	}, session.Deps{
		Lease: leases, Pods: leasedPods{parts.runner, leases}, Probes: probing, Events: recorder, Usage: meter, Log: log,
		Images: runtime.Images(), Standby: ahead.Set,
	})
	if err := errors.Join(watchSession(measured, parts.session.Up), measured.Certificate(holder)); err != nil {
		return err
	}
	health := &telemetry.Health{}
	health.Check("session", func(context.Context) error {
		switch up, err := parts.session.Up(); {
		case up:
			return nil
		case err == nil: // the first is being opened
			return errors.New("no session with a coordinator yet")
		default:
			return fmt.Errorf("no session with a coordinator: %w", err)
		}
	})
	if flat != nil {
		health.Check("network", func(context.Context) error { return flat.Err() })
	}
	auth := telemetry.AuthRequired
	if cfg.OpenMetrics {
		auth = telemetry.AuthNone
	}
	https, err := telemetry.NewHTTPS(telemetry.HTTPSConfig{
		Listener: web, TLS: identity.ServerTLS(creds.CA, holder), MetricsAuth: auth,
	}, telemetry.HTTPSDeps{Metrics: measured, Health: health, Probes: probing.Metrics, Log: log})
	if err != nil {
		return err
	}
	// The gossip's port is held from the start: what listens is written down before the first session.
	if err := talk.listen(); err != nil {
		return err
	}
	defer talk.sockets.Close()
	publish = func() error { return dir.WriteAddresses(listens()) }
	if err := publish(); err != nil {
		return err
	}
	address.moved = func(ip netip.Addr) {
		if flat != nil {
			flat.SetAddress(ip)
		}
		parts.runner.SetHostIP(ip.String())
		talk.move()
		if err := publish(); err != nil {
			log.Warn("addresses not written", "err", err)
		}
		warnOfListeners(log, ip, map[string]string{"--http-listen": web.Addr().String(), "--gossip-listen": talk.bound, "--guard-listen": keeper.Info().Addr})
	}
	log.Info("agent runs", "node", cfg.Node, "address", ip.String(), "isolation", info.Isolation, "fence", info.Fence,
		"images", images.mode, "note", info.Note)

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return resolver.Run(ctx) })
	if flat == nil {
		startNames(ctx, resolver)
	}
	g.Go(func() error { return services.run(ctx) })
	g.Go(func() error { return keeper.Run(ctx) })
	g.Go(func() error { return address.Run(ctx) })
	g.Go(func() error { return room.Run(ctx) })
	if images.mode == spec.ImagesRun {
		inventory.refresh(ctx, runtime.Images(), ahead.Keeps) // before the first session reports it
		g.Go(func() error { return runImages(ctx) })
		g.Go(func() error { return ahead.Run(ctx) })
		g.Go(func() error { return inventory.run(ctx, runtime.Images(), ahead.Keeps) })
	}
	g.Go(func() error { return parts.prober.Run(ctx) })
	g.Go(func() error { return parts.runner.Run(ctx) })
	g.Go(func() error { return meter.Run(ctx) })
	g.Go(func() error { return parts.session.Run(ctx) })
	g.Go(func() error { return talk.Run(ctx) })
	if flat != nil {
		g.Go(func() error { return flat.Run(ctx) })
	}
	g.Go(func() error { return https.Run(ctx) })
	g.Go(func() error { return telemetry.NotifySystemd(ctx, health, log) })
	g.Go(func() error { return cert.rotate(ctx, dialer.dial) })
	return g.Wait()
}

// historyFile is where results of probes are kept; nil where there is to be none, or where it cannot be made: pods matter more.
func (a *Agent) historyFile(path string) *history.File {
	if a.cfg.ProbeHistoryMiB == 0 {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	var f *history.File
	if err == nil {
		f, err = history.OpenFile(path, int64(a.cfg.ProbeHistoryMiB)<<20, a.cfg.Log)
	}
	if err != nil {
		a.cfg.Log.Warn("results of probes are kept in memory only", "path", path, "err", err)
		return nil
	}
	return f
}

// parts are those that know of each other.
type parts struct {
	prober  *prober.Prober
	runner  *runner.Runner
	session *session.Session
}

func newInstance() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// facts says what is true of the node now.
func (a *Agent) facts(
	address *address, listens func() datadir.Addresses, mode string, info container.Info, images imageMode, inventory *inventory,
	keeper *guard.Client, room *room, services *services, instance string,
) func() spec.NodeInfo {
	var uts unix.Utsname
	kernel := ""
	if unix.Uname(&uts) == nil {
		kernel = unix.ByteSliceToString(uts.Release[:])
	}
	mayMount := runner.MayMount(a.cfg.HostPathAllow)
	allocatable := spec.ResourceList{MilliCPU: int64(cpus()) * 1000, MemoryBytes: memoryBytes()}
	return func() spec.NodeInfo {
		keep, at := keeper.Info(), listens()
		f := spec.NodeInfo{
			Address: address.String(), GuardAddress: at.Guard, GossipAddress: at.Gossip, HTTPAddress: at.HTTP,
			Labels: nodeLabels(a.cfg.Node, a.cfg.Labels), Allocatable: allocatable, MaxPods: container.MaxPods, Runtimes: []string{"process"},
			Isolation: info.Isolation, Images: images.mode, NoImages: images.reason, BootID: supervisor.BootID(), Instance: instance,
			Version: version.Version, OS: "linux", Arch: arch, Kernel: kernel, Network: mode,
			PrivilegedPods: a.cfg.AllowPrivilegedPods, HostPathAllow: mayMount, CannotStart: room.Why(), ServiceProxy: *services.status.Load(),
		}
		f.StoredImages, f.NoSpaceFor = inventory.facts()
		if mode == spec.NetworkHostGW {
			f.MaxPods = network.MaxPods
		}
		if keep.Node != 0 {
			f.PodNet = fmt.Sprintf("127.77.%d.0", keep.Node)
			f.MaxPods = network.MaxLoopbackPods
		}
		return f
	}
}

// nodeLabels are the labels of the node: those that it is given, over those that every node has in Kubernetes.
func nodeLabels(node string, given map[string]string) map[string]string {
	labels := map[string]string{
		"kubernetes.io/hostname": node, "kubernetes.io/os": "linux", "kubernetes.io/arch": arch,
		"beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": arch,
	}
	maps.Copy(labels, given)
	return labels
}

// address is where others reach this node: the local end of a connection to a coordinator, unless it was given.
func (a *Agent) address(ctx context.Context) (netip.Addr, error) {
	if a.cfg.Advertise != "" {
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", a.cfg.Advertise)
		if err != nil || len(ips) == 0 {
			return netip.Addr{}, fmt.Errorf("advertise %s: %w", a.cfg.Advertise, err)
		}
		return ips[0].Unmap(), nil
	}
	// No packet is sent: the kernel only says which address it would send from.
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", a.cfg.Join[0])
	if err != nil {
		return netip.Addr{}, fmt.Errorf("find the address that others reach this node at (or give --advertise): %w", err)
	}
	defer conn.Close()
	ip := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	if ip.IsLoopback() {
		a.cfg.Log.Warn("other machines can't reach this node, since --join names this machine by loopback: pass --advertise", "address", ip.String())
	}
	return ip, nil
}

// dialer connects to one coordinator after the other.
type dialer struct {
	join        []string
	ca          *x509.Certificate
	certificate *identity.Holder
	// connected is told the local end of each connection.
	connected func(netip.Addr)
	next      atomic.Uint32
}

func (d *dialer) dial(context.Context) (*grpc.ClientConn, error) {
	to := d.join[int(d.next.Add(1)-1)%len(d.join)]
	// The name by which coordinators know the agent changes with its certificate.
	creds := credentials.NewTLS(identity.AgentTLS(d.ca, d.certificate))
	return grpc.NewClient("passthrough:///"+to, append(session.DialOptions(len(d.join)), session.Dialing(d.connected), grpc.WithTransportCredentials(creds))...)
}

// gossip takes part once a session has told the key.
type gossip struct {
	cfg     Config
	address *address
	// listens says where this node is reached.
	listens func() datadir.Addresses
	log     *slog.Logger
	// bound is what the sockets are bound to.
	bound   string
	sockets *membership.Sockets
	moved   chan struct{} // holds one

	mu     sync.Mutex
	told   *session.Welcome
	joined chan struct{}
}

// listen takes the port, which is held from here on.
func (g *gossip) listen() error {
	var err error
	if g.sockets, err = membership.Bind(g.cfg.GossipListen); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	g.bound = g.sockets.Address()
	return nil
}

// welcomed takes the key of the first session; seeds may change with each.
func (g *gossip) welcomed(w session.Welcome) {
	g.mu.Lock()
	defer g.mu.Unlock()
	first := g.told == nil
	g.told = &w
	if first {
		close(g.joined)
	}
}

func (g *gossip) seeds() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.told.GossipSeeds
}

// move has the member leave, and join again at the node's new address: a member's own never changes.
func (g *gossip) move() { signal(g.moved) }

// rebindEvery is how often the gossip tries to get its port back.
const rebindEvery = 10 * time.Second

// Run waits for the key, then takes part until ctx ends.
func (g *gossip) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-g.joined:
	}
	for {
		if err := g.takePart(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		for {
			var err error
			if g.sockets, err = membership.Bind(g.bound); err == nil {
				break
			}
			g.log.Error("the gossip does not listen", "err", err)
			if !sleep(ctx, rebindEvery) {
				return nil
			}
		}
	}
}

// takePart is one member's life, which ends with ctx or when the node's address changes.
func (g *gossip) takePart(ctx context.Context) error {
	select {
	case <-g.moved: // before this member
	default:
	}
	m, err := membership.New(membership.Config{
		Name: g.cfg.Node, Cluster: g.told.ClusterID, Key: g.told.GossipKey, Sockets: g.sockets, Advertise: g.address.String(),
		Meta: membership.Meta{
			Role: membership.Agent, BootID: strings.ReplaceAll(supervisor.BootID(), "-", ""), Zone: g.cfg.Labels["topology.kubernetes.io/zone"],
			Guard: g.listens().Guard, HTTP: g.listens().HTTP,
		},
		Seeds: g.seeds,
	}, membership.Deps{Log: g.log})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // ends with the member
		select {
		case <-ctx.Done():
		case <-g.moved:
			cancel()
		}
	}()
	return m.Run(ctx)
}
