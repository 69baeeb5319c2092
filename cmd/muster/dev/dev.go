// Package dev runs a whole cluster on one machine for people who try or develop things: one coordinator and some agents,
// each a process of its own, on loopback. It can also end a node the way a machine loses its power, and take away what a
// killed cluster has left.
//
// It knows the parts by their command lines and data directories only; what they do is theirs. It restarts nothing.
package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/cgroup"
	"github.com/musterhq/muster/agent/supervisor"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/hosts"
)

// ContextName is the context that a cluster on this machine gets.
const ContextName = "dev"

// MaxNodes is as many nodes as one machine takes: each needs a network of its own in 127.77.0.0/16.
const MaxNodes = 100

// Config says what cluster to run.
type Config struct {
	// Program is the muster to run the parts with.
	Program string
	// Dir has the parts' data directories: coordinator, node-1, ….
	Dir string
	// Nodes is 1 to MaxNodes.
	Nodes int
	// AgentFlags are added to the arguments of every agent, CoordinatorFlags to those of the coordinator.
	AgentFlags, CoordinatorFlags []string
	// FreePorts never takes a default port.
	FreePorts bool
	// Host gives every part a host of its own, when Machines runs them; see hosts.New. Empty: all are on loopback.
	Host []string
	// ContextFile is the client config that gets the cluster as its current context; empty: none.
	ContextFile string
	// Files are applied once the cluster is ready.
	Files []string
	// Color tells the parts' logs apart by colours.
	Color bool
}

// Apply applies files to the cluster that the client config tells of.
type Apply func(ctx context.Context, clientConfig string, files []string) error

// Cluster is one cluster.
type Cluster struct {
	cfg            Config
	apply          Apply
	stdout, stderr *prefixWriter
	// exited gets every part that has ended.
	exited   chan *child
	children []*child
	// waiters are the goroutines that tell ended.
	waiters sync.WaitGroup
	// hosts has one of each part's name; nil on loopback.
	hosts *hosts.Net
}

// child is one server.
type child struct {
	name string
	cmd  *exec.Cmd
	// err is how it ended; to be read once done is closed.
	err  error
	done chan struct{}
}

// New checks cfg. The word that the cluster is ready goes to stdout, everything else to stderr.
func New(cfg Config, apply Apply, stdout, stderr io.Writer) (*Cluster, error) {
	if cfg.Nodes < 1 || cfg.Nodes > MaxNodes {
		return nil, fmt.Errorf("--nodes %d: want 1 to %d", cfg.Nodes, MaxNodes)
	}
	abs, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, err
	}
	cfg.Dir = abs
	for _, f := range cfg.Files {
		if _, err := os.Stat(f); f != "-" && err != nil {
			return nil, err
		}
	}
	mu := &sync.Mutex{}
	return &Cluster{
		cfg: cfg, apply: apply, exited: make(chan *child, cfg.Nodes+1),
		stdout: &prefixWriter{mu: mu, out: stdout}, stderr: &prefixWriter{mu: mu, out: stderr},
	}, nil
}

// Run starts the cluster and returns once ctx has ended, or the process was told to stop, and everything is gone: parts,
// pods, supervisors and guards. Told twice, it kills. An error is a cluster that did not come up, or did not go.
func (d *Cluster) Run(ctx context.Context) error {
	lock, err := datadir.Lock(d.cfg.Dir, datadir.Dev, "")
	if err != nil {
		return err
	}
	defer lock.Close()
	ctx, force, release := d.signals(ctx)
	defer release()
	if err := d.killLeftovers(ctx); err != nil {
		return err
	}
	runErr := d.run(ctx, lock)
	if ctx.Err() != nil {
		runErr = nil // it was told to stop, and what that broke is no news
	}
	return errors.Join(runErr, d.stop(force))
}

// signals ends ctx with the first signal and hurry with the second.
func (d *Cluster) signals(parent context.Context) (ctx, force context.Context, release func()) {
	ctx, cancel := context.WithCancel(parent)
	force, forceNow := context.WithCancel(context.WithoutCancel(parent))
	got := make(chan os.Signal, 4)
	signal.Notify(got, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	finished, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for n := 1; ; n++ {
			select {
			case <-got:
			case <-finished:
				return
			}
			if n == 1 {
				d.logf("stopping; once more kills at once")
				cancel()
			} else {
				forceNow()
			}
		}
	}()
	return ctx, force, func() {
		signal.Stop(got)
		close(finished)
		<-done
		cancel()
		forceNow()
	}
}

// killLeftovers ends what a killed dev has left in this directory.
func (d *Cluster) killLeftovers(ctx context.Context) error {
	n, err := kill(ctx, d.processes)
	if n > 0 {
		d.logf("ended %d processes that an earlier muster dev has left", n)
	}
	return err
}

// logf tells people something, on stderr.
func (d *Cluster) logf(format string, args ...any) {
	fmt.Fprintf(d.stderr, format+"\n", args...)
}

func (d *Cluster) run(ctx context.Context, lock *datadir.Dir) error {
	addresses, err := d.startCoordinator(ctx)
	if err != nil {
		return err
	}
	if err := lock.WriteAddresses(addresses); err != nil {
		return err
	}
	target, err := d.writeContext()
	if err != nil {
		return err
	}
	conn, err := target.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	token, err := d.createToken(ctx, musterv1.NewClusterServiceClient(conn))
	if err != nil {
		return err
	}
	for i := range d.cfg.Nodes {
		if err := d.startAgent(nodeName(i), addresses.Listen, token); err != nil {
			return err
		}
	}
	if err := d.waitForNodes(ctx, musterv1.NewNodeServiceClient(conn)); err != nil {
		return err
	}
	fmt.Fprintln(d.stdout, "muster is ready")
	if d.cfg.ContextFile == "" {
		d.logf("use it with MUSTER_CONFIG=%s", d.clientConfig())
	}
	if len(d.cfg.Files) > 0 {
		if err := d.apply(ctx, d.clientConfig(), d.cfg.Files); err != nil {
			// The cluster is there all the same, and the manifests can be mended.
			d.logf("%v", err)
		}
	}
	return d.watch(ctx)
}

// watch says which parts have ended, until ctx does or there are none left.
func (d *Cluster) watch(ctx context.Context) error {
	for left := len(d.children); left > 0; left-- {
		select {
		case <-ctx.Done():
			return nil
		case p := <-d.exited:
			d.logf("%s has ended (%v) and is not started again", p.name, p.exitStatus())
		}
	}
	return errors.New("every part has ended")
}

func nodeName(i int) string { return fmt.Sprintf("node-%d", i+1) }

// address is where a part listens.
func (d *Cluster) address(name string) string {
	if d.hosts != nil {
		return d.hosts.Address(name)
	}
	return "127.0.0.1"
}

func (d *Cluster) dir(name string) string { return filepath.Join(d.cfg.Dir, name) }

func (d *Cluster) clientConfig() string { return filepath.Join(d.cfg.Dir, "client.yaml") }

// startCoordinator starts it and returns where it listens, once it does.
func (d *Cluster) startCoordinator(ctx context.Context) (datadir.Addresses, error) {
	dir := d.dir("coordinator")
	args := append([]string{"coordinator", "--data-dir", dir, "--lease-ttl", "5s", "--agent-grace", "5s"}, d.cfg.CoordinatorFlags...)
	for _, l := range []struct {
		flag, what, port string
		udp              bool
	}{{"--listen", "the API", "7700", false}, {"--http-listen", "HTTPS", "7701", false}, {"--gossip-listen", "the gossip", "7702", true}} {
		port := l.port
		if d.cfg.FreePorts {
			port = "0"
		} else if portInUse(l.port, l.udp) {
			d.logf("port %s is taken: %s gets a free one (%s)", l.port, l.what, filepath.Join(dir, "addresses.json"))
			port = "0"
		}
		args = append(args, l.flag, net.JoinHostPort(d.address("coordinator"), port))
	}
	// What a killed coordinator has left names a port that this one may not have.
	if err := os.Remove(filepath.Join(dir, "addresses.json")); ignore(err, fs.ErrNotExist) != nil {
		return datadir.Addresses{}, err
	}
	p, err := d.start("coordinator", nil, args...)
	if err != nil {
		return datadir.Addresses{}, err
	}
	var addresses datadir.Addresses
	return addresses, d.poll(ctx, p, func() (bool, error) {
		if addresses, err = datadir.ReadAddresses(dir); err != nil || addresses.Listen == "" {
			return false, ignore(err, fs.ErrNotExist)
		}
		_, err := os.Stat(filepath.Join(dir, "client.yaml"))
		return err == nil, ignore(err, fs.ErrNotExist)
	})
}

func ignore(err, which error) error {
	if errors.Is(err, which) {
		return nil
	}
	return err
}

// portInUse tells whether somebody listens on the port already.
func portInUse(port string, udp bool) bool {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return true
	}
	l.Close()
	if !udp {
		return false
	}
	c, err := net.ListenPacket("udp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return true
	}
	c.Close()
	return false
}

func (d *Cluster) startAgent(name, join, token string) error {
	address := d.address(name)
	anyPort := net.JoinHostPort(address, "0")
	args := []string{
		"agent", "--data-dir", d.dir(name), "--node", name, "--join", join, "--advertise", address,
		"--gossip-listen", anyPort, "--http-listen", anyPort, "--guard-listen", anyPort,
		"--allow-privileged-pods",
	}
	args = append(args, d.cfg.AgentFlags...)
	if os.Geteuid() == 0 {
		args = append(args, "--run-as", "root")
	}
	// Not among the arguments, which everybody on the machine can read.
	_, err := d.start(name, []string{"MUSTER_AGENT_TOKEN=" + token}, args...)
	return err
}

func (d *Cluster) start(name string, env []string, args ...string) (*child, error) {
	cmd := exec.Command(d.cfg.Program, args...)
	cmd.Env = append(os.Environ(), env...)
	// In a group of its own: Ctrl-C is for dev, which stops the parts in their order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	log := d.stderr.named(name, len(d.children), d.cfg.Color)
	cmd.Stdout, cmd.Stderr = log, log
	// What an agent leaves behind may hold its stderr open.
	cmd.WaitDelay = 200 * time.Millisecond
	if err := d.launch(name, cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &child{name: name, cmd: cmd, done: make(chan struct{})}
	d.children = append(d.children, p)
	d.waiters.Go(func() { // ends with the part, for which stop waits
		p.err = cmd.Wait()
		log.flush()
		close(p.done)
		d.exited <- p
	})
	return p, nil
}

// launch starts a part's command where the part is. Its host gets power if need be.
func (d *Cluster) launch(name string, cmd *exec.Cmd) error {
	if d.hosts == nil {
		return cmd.Start()
	}
	if err := d.hosts.Boot(name); err != nil {
		return err
	}
	cmd.Env = append(cmd.Env, "NO_PROXY=*") // none is reached from there
	return d.hosts.Start(name, cmd)
}

// exitStatus is how it ended.
func (p *child) exitStatus() string {
	if p.err == nil || errors.Is(p.err, exec.ErrWaitDelay) {
		return "exit status 0"
	}
	return p.err.Error()
}

// poll polls until cond holds, the part ends, or ctx does.
func (d *Cluster) poll(ctx context.Context, p *child, cond func() (bool, error)) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		if ok, err := cond(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-p.done:
			return fmt.Errorf("%s did not start (%s): its last lines say why", p.name, p.exitStatus())
		case <-tick.C:
		}
	}
}

// writeContext hands the coordinator's client config on.
func (d *Cluster) writeContext() (clientconfig.Context, error) {
	conf, err := clientconfig.Load(filepath.Join(d.dir("coordinator"), "client.yaml"))
	if err != nil {
		return clientconfig.Context{}, err
	}
	target, err := conf.Context("")
	if err != nil {
		return target, err
	}
	target.Name = ContextName
	own := &clientconfig.Config{CurrentContext: ContextName, Contexts: []clientconfig.Context{target}}
	if err := own.Save(d.clientConfig()); err != nil || d.cfg.ContextFile == "" {
		return target, err
	}
	users, err := clientconfig.Load(d.cfg.ContextFile)
	if errors.Is(err, fs.ErrNotExist) {
		users, err = &clientconfig.Config{}, nil
	}
	if err != nil {
		return target, err
	}
	users.Set(target)
	users.CurrentContext = ContextName
	if err := users.Save(d.cfg.ContextFile); err != nil {
		return target, err
	}
	d.logf("context %q in %s is the current one", ContextName, d.cfg.ContextFile)
	return target, nil
}

// createToken makes one token for all agents, as soon as there is a leader.
func (d *Cluster) createToken(ctx context.Context, c musterv1.ClusterServiceClient) (token string, err error) {
	return token, d.poll(ctx, d.children[0], func() (bool, error) {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		r, err := c.CreateToken(callCtx, &musterv1.CreateTokenRequest{
			Role: musterv1.Role_ROLE_NODE, Uses: int32(d.cfg.Nodes), Ttl: durationpb.New(10 * time.Minute),
		})
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			return false, nil
		}
		token = r.GetToken()
		return err == nil, err
	})
}

// waitForNodes waits until every node is Ready with a session of this run.
func (d *Cluster) waitForNodes(ctx context.Context, c musterv1.NodeServiceClient) error {
	for _, p := range d.children[1:] {
		if err := d.waitForNode(ctx, c, p); err != nil {
			return err
		}
	}
	return nil
}

// waitForNode waits for the node of one agent.
func (d *Cluster) waitForNode(ctx context.Context, c musterv1.NodeServiceClient, agent *child) error {
	return d.poll(ctx, agent, func() (bool, error) {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		r, err := c.GetNode(callCtx, &musterv1.GetNodeRequest{Name: agent.name})
		switch status.Code(err) {
		case codes.OK:
			n := r.GetNode()
			return n.GetSessionUp() && n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY, nil
		case codes.NotFound, codes.Unavailable, codes.DeadlineExceeded:
			return false, d.checkRunning(d.children[0])
		}
		return false, err
	})
}

// checkRunning is an error once the part has ended.
func (d *Cluster) checkRunning(p *child) error {
	select {
	case <-p.done:
		return fmt.Errorf("%s has ended (%s)", p.name, p.exitStatus())
	default:
		return nil
	}
}

// Times that stopping may take before what is left is killed: together well below 10 s.
const (
	agentStopTime       = 4 * time.Second
	podStopTime         = 2 * time.Second
	coordinatorStopTime = 2 * time.Second
)

// stop ends everything: the agents, so that nothing is restarted, then the pods, then the coordinator and what is left.
// What does not end in time, or once hurry has ended, is killed.
func (d *Cluster) stop(force context.Context) error {
	agents := d.children
	if len(d.children) > 0 {
		agents = d.children[1:]
		defer func() {
			for _, p := range d.children {
				<-p.done
			}
		}()
	}
	terminate(force, agents, agentStopTime)
	d.stopPods(force)
	if len(d.children) > 0 {
		terminate(force, d.children[:1], coordinatorStopTime)
	}
	if _, err := kill(context.WithoutCancel(force), d.processes); err != nil {
		return err
	}
	return cleanKernel(d.cfg.Dir)
}

// terminate sends SIGTERM and waits, at most as long as that.
func terminate(force context.Context, servers []*child, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(force, timeout)
	defer cancel()
	for _, p := range servers {
		select {
		case <-p.done: // its number may be somebody else's by now
		default:
			_ = p.cmd.Process.Signal(syscall.SIGTERM) // it has ended in between
		}
	}
	for _, p := range servers {
		select {
		case <-p.done:
		case <-ctx.Done():
		}
	}
}

// stopPods asks the containers to end, through their inits, and waits for a while.
func (d *Cluster) stopPods(force context.Context) {
	ctx, cancel := context.WithTimeout(force, podStopTime)
	defer cancel()
	signaled := map[int]bool{}
	for {
		found, err := d.processes()
		if err != nil {
			return // kill, which comes next, meets the same error and tells it
		}
		supervisors := map[int]bool{}
		for _, p := range found {
			supervisors[p.pid] = p.isSupervisor()
		}
		left := 0
		for _, p := range found {
			if !supervisors[p.parent] {
				continue
			}
			left++
			if !signaled[p.pid] {
				signaled[p.pid] = true
				_ = p.signal(syscall.SIGTERM) // what cannot be asked is killed
			}
		}
		if left == 0 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// isSupervisor tells whether the process supervises a pod.
func (p process) isSupervisor() bool {
	for i := 1; i <= 2 && i < len(p.argv); i++ {
		if p.argv[i] == "pod" {
			return true
		}
	}
	return false
}

// processes finds the processes of all parts below the directory.
func (d *Cluster) processes() ([]process, error) { return clusterProcesses(d.cfg.Dir) }

// clusterProcesses finds the processes of every server whose data directory is directly below dir.
func clusterProcesses(dir string) ([]process, error) {
	servers, err := serverNames(dir)
	if err != nil {
		return nil, err
	}
	for i := range servers {
		servers[i] = filepath.Join(dir, servers[i])
	}
	return findProcesses(subdirsOf(dir), servers...)
}

// serverNames names the servers that have a data directory directly below dir.
func serverNames(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, ignore(err, fs.ErrNotExist)
	}
	var servers []string
	for _, e := range entries {
		if e.IsDir() && (e.Name() == "coordinator" || strings.HasPrefix(e.Name(), "node-")) {
			servers = append(servers, e.Name())
		}
	}
	return servers, nil
}

// cleanKernel removes the control groups, routes and nftables rules that the nodes have left.
func cleanKernel(dir string) error {
	servers, err := serverNames(dir)
	if err != nil {
		return err
	}
	for _, p := range servers {
		groups, err := cgroup.New(cgroup.Config{DataDir: filepath.Join(dir, p)})
		if err != nil {
			return err
		}
		_, err = groups.Sweep(func(string) bool { return false }, 2*time.Second)
		groups.Close()
		if err == nil && p != "coordinator" {
			err = ignore(agent.CleanNetwork(filepath.Join(dir, p)), agent.ErrNoIdentity)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Kill ends a node of the cluster in dir as a machine that loses its power: agent, guard, supervisors and containers at
// once, without a word. It returns how many processes that were.
func Kill(ctx context.Context, dir, node string) (int, error) {
	servers, err := serverNames(dir)
	if err != nil {
		return 0, err
	}
	var nodes []string
	for _, p := range servers {
		if p == "coordinator" {
			continue
		}
		nodes = append(nodes, p)
		if p == node {
			return kill(ctx, func() ([]process, error) {
				return findProcesses(singleDir(filepath.Join(dir, node)), filepath.Join(dir, node))
			})
		}
	}
	if len(nodes) == 0 {
		return 0, fmt.Errorf("no nodes in %s: pass the directory of a running muster dev with --data-dir", dir)
	}
	return 0, fmt.Errorf("no node %q in %s: there is %s", node, dir, strings.Join(nodes, ", "))
}

// Cleanup takes away what a killed dev has left: its processes, its directory, and its context in contextFile (empty:
// none). It refuses while a dev runs there, and leaves files that are not muster's.
func Cleanup(ctx context.Context, dir, contextFile string) (processes int, err error) {
	if _, err := os.Stat(dir); err != nil {
		return 0, ignore(err, fs.ErrNotExist)
	}
	if _, err := os.Stat(filepath.Join(dir, "muster.json")); err != nil {
		return 0, fmt.Errorf("%s is no directory of muster dev: nothing was touched", dir)
	}
	lock, err := datadir.Lock(dir, datadir.Dev, "")
	if errors.Is(err, datadir.ErrInUse) {
		return 0, fmt.Errorf("a muster dev is running there: stop it with Ctrl-C or SIGTERM (%w)", err)
	}
	if err != nil {
		return 0, err
	}
	defer lock.Close()
	if processes, err = kill(ctx, func() ([]process, error) { return clusterProcesses(dir) }); err != nil {
		return processes, err
	}
	if err := removeContext(dir, contextFile); err != nil {
		return processes, err
	}
	if err := cleanKernel(dir); err != nil {
		return processes, err
	}
	servers, err := serverNames(dir)
	if err != nil {
		return processes, err
	}
	for _, name := range append(servers, "client.yaml", "muster.json", "pid", "addresses.json", "lock") {
		if err := supervisor.RemoveAll(filepath.Join(dir, name)); err != nil {
			return processes, err
		}
	}
	if err := os.Remove(dir); err != nil && !errors.Is(err, syscall.ENOTEMPTY) && !errors.Is(err, syscall.EBUSY) {
		return processes, err
	}
	return processes, nil
}

// removeContext takes the cluster's context out of the user's config, where it is this cluster's.
func removeContext(dir, contextFile string) error {
	own, err := clientconfig.Load(filepath.Join(dir, "client.yaml"))
	if err != nil || contextFile == "" {
		return ignore(err, fs.ErrNotExist)
	}
	users, err := clientconfig.Load(contextFile)
	if err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	mine, err := own.Context("")
	if err != nil {
		return err
	}
	if theirs, err := users.Context(ContextName); err != nil || theirs.CA != mine.CA {
		return nil // another cluster's, or none
	}
	users.Remove(ContextName)
	return users.Save(contextFile)
}
