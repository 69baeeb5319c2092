// Package devcluster runs coordinators and agents as child processes on one machine, for "muster
// dev".
//
// [Cluster] starts and stops these servers. It restarts a server only when [Start] asks for that.
// [Kill] simulates a power failure of a server. [Cleanup] removes the processes and files that a
// killed cluster has left behind. [Temporary] is a variant of Cluster for load tests.
//
// coordinators.go starts the coordinators, and restart.go starts a server again.
package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/natefinch/lumberjack.v2"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/machine/teardown"
	"github.com/musterhq/muster/ui"
)

// ContextName is the name of the cluster's context in the client config.
const ContextName = "dev"

// tokenFile is the file in the cluster's directory that has the access token for the cluster's web
// page.
const tokenFile = "page.token"

// LeaseTTL is the value of the coordinator's --lease-ttl and --agent-grace. These flags set how
// long the cluster waits for a silent node.
// The value is short, so that a failover is quick to demonstrate.
const LeaseTTL = "5s"

// LogFile is the file in the cluster's directory that has the output of all servers. maxLogMiB is
// the size at which this file is rotated, and one older file is kept. logFiles is a pattern that
// matches the current file and the older file.
const LogFile, logFiles, maxLogMiB = "servers.log", "servers*.log", 10

// MaxNodes limits the number of nodes. Each node needs a subnet of 127.77.0.0/16.
const MaxNodes = 100

// Config describes the cluster to run.
type Config struct {
	// Program is the path of the muster binary.
	Program string
	// Dir contains the data directories of the servers: coordinator, coordinator-2, …, node-1, ….
	Dir string
	// Nodes is the number of agents, 1 to MaxNodes.
	Nodes int
	// Coordinators is the number of coordinators: 1, 3, 5 or 7. If Dir has more from an earlier
	// run, all of them start.
	Coordinators int
	// AgentFlags are extra arguments for every agent.
	AgentFlags []string
	// CoordinatorFlags are extra arguments for every coordinator.
	CoordinatorFlags []string
	// FreePorts is true if the first coordinator and the web page must listen on arbitrary free
	// ports instead of their default ports.
	FreePorts bool
	// ContextFile is the path of a client config. If it is set, the cluster is added to that file
	// as the current context.
	ContextFile string
	// Files are manifests to apply once the cluster is ready.
	Files []string
}

// Apply applies manifest files to a cluster. clientConfig is the path of the client config for that
// cluster.
type Apply func(ctx context.Context, clientConfig string, files []string) error

// Cluster runs coordinators and agents as child processes.
type Cluster struct {
	cfg            Config
	apply          Apply
	stdout, stderr *prefixWriter
	// log gets the output of the servers.
	log io.Writer
	// exited receives each server process after it has exited.
	exited chan *child
	// children has the processes of all servers. coordinators has only the processes of the
	// coordinators.
	children, coordinators []*child
	// waiters tracks the goroutines that wait for the child processes to exit.
	waiters sync.WaitGroup
	hosts   Hosts
}

// Hosts are the machines on which the servers run. The methods take the name of a server.
type Hosts interface {
	// Address returns the IP address of the server's machine.
	Address(name string) string
	Start(name string, cmd *exec.Cmd) error
}

// loopback runs all servers on this machine.
type loopback struct{}

func (loopback) Address(string) string               { return "127.0.0.1" }
func (loopback) Start(_ string, cmd *exec.Cmd) error { return cmd.Start() }

// child is the process of a coordinator or agent.
type child struct {
	name string
	cmd  *exec.Cmd
	log  *prefixWriter
	// err is the result of cmd.Wait. It is valid after the done channel is closed.
	err  error
	done chan struct{}
	// reported is true once Cluster.watch has received the exit.
	reported bool
	// restartArgs are the arguments that start the server again on the same ports. They are set
	// once the cluster is ready.
	restartArgs []string
}

// New validates cfg and returns a cluster. The cluster writes "muster is ready" and the link of its
// page to stdout, and its other messages to stderr. Run writes the output of the servers to a file.
func New(cfg Config, apply Apply, stdout, stderr io.Writer) (*Cluster, error) {
	if cfg.Nodes < 1 || cfg.Nodes > MaxNodes {
		return nil, fmt.Errorf("--nodes %d: want 1 to %d", cfg.Nodes, MaxNodes)
	}
	if cfg.Coordinators%2 != 1 || cfg.Coordinators > maxCoordinators {
		return nil, fmt.Errorf("--coordinators %d: want 1, 3, 5 or 7", cfg.Coordinators)
	}
	abs, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, err
	}
	cfg.Dir = abs
	// If the directory has more coordinators from an earlier run, start them too, because the store
	// needs them for its quorum. The "| 1" rounds their number up to an odd one.
	for i := cfg.Coordinators; i < maxCoordinators; i++ {
		if exists(filepath.Join(abs, coordinatorName(i))) {
			cfg.Coordinators = (i + 1) | 1
		}
	}
	for _, f := range cfg.Files {
		if _, err := os.Stat(f); f != "-" && err != nil {
			return nil, err
		}
	}
	mu := &sync.Mutex{}
	return &Cluster{
		cfg: cfg, apply: apply, hosts: loopback{}, exited: make(chan *child, cfg.Nodes+cfg.Coordinators),
		stdout: &prefixWriter{mu: mu, out: stdout},
		stderr: &prefixWriter{mu: mu, out: stderr},
		log:    stderr,
	}, nil
}

// Run starts the cluster and runs it until ctx is canceled or a signal arrives. It then stops all
// servers and pods, and the agents' helper processes (supervisors and guards). A second signal
// kills them without a grace period. Run returns an error if the cluster fails to start or to stop.
func (d *Cluster) Run(ctx context.Context) error {
	lock, err := datadir.Lock(d.cfg.Dir, datadir.Dev, "")
	if err != nil {
		return err
	}
	defer lock.Close()
	log := &lumberjack.Logger{Filename: d.dir(LogFile), MaxSize: maxLogMiB, MaxBackups: 1}
	defer log.Close()
	d.log = log
	if _, err := fmt.Fprintln(log, "muster dev is starting"); err != nil {
		return fmt.Errorf("write the log: %w", err)
	}
	d.logf("starting; the log is in %s", log.Filename)
	ctx, force, release := d.signals(ctx)
	defer release()
	if err := d.killLeftovers(ctx); err != nil {
		return err
	}
	runErr := d.run(ctx, lock)
	if ctx.Err() != nil {
		// Ignore the error, because the shutdown makes running operations fail.
		runErr = nil
	}
	return errors.Join(runErr, d.stop(force))
}

// signals returns two contexts that OS signals cancel. The first signal cancels ctx, to start a
// graceful shutdown. The second signal cancels force, to skip the grace periods.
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
				d.logf("stopping; press Ctrl-C again to kill all processes")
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

// killLeftovers kills the remaining processes of an earlier cluster in the same directory.
func (d *Cluster) killLeftovers(ctx context.Context) error {
	n, err := teardown.Kill(ctx, d.processes)
	if n > 0 {
		d.logf("killed %d processes left by an earlier muster dev", n)
	}
	return err
}

func (d *Cluster) logf(format string, args ...any) {
	fmt.Fprintf(d.stderr, format+"\n", args...)
}

func (d *Cluster) run(ctx context.Context, lock *datadir.Dir) error {
	pageAddress := ""
	if d.cfg.FreePorts {
		pageAddress = "127.0.0.1:0"
	}
	listener, err := ui.Listen(pageAddress)
	if err != nil {
		return fmt.Errorf("start the page: %w", err)
	}
	defer listener.Close()
	// Put these flags first. If the user has passed --external-url too, the user's value comes
	// later, and so wins.
	d.cfg.CoordinatorFlags = slices.Insert(d.cfg.CoordinatorFlags, 0, "--external-url=http://"+listener.Addr().String(),
		"--planned-start="+time.Now().Format(time.RFC3339))
	addresses, target, err := d.startCoordinators(ctx)
	if err != nil {
		return err
	}
	if err := lock.WriteAddresses(addresses); err != nil {
		return err
	}
	conn, err := target.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	if d.cfg.Coordinators > 1 {
		if target.Coordinators, err = d.addCoordinators(ctx, conn, addresses.Listen); err != nil {
			return err
		}
	}
	if err := d.writeContext(target); err != nil {
		return err
	}
	token, err := d.createToken(ctx, conn, musterv1.Role_ROLE_NODE, d.cfg.Nodes)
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
	restarts, err := d.newRestarter(target)
	if err != nil {
		return err
	}
	defer restarts.close()
	page, err := d.newPage(listener, target)
	if err != nil {
		return fmt.Errorf("start the page: %w", err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	serving.Go(func() {
		if err := page.Run(ctx); err != nil {
			d.logf("the page has stopped: %v", err)
		}
	})
	serving.Go(func() { restarts.serve(ctx) })
	fmt.Fprintf(d.stdout, "muster is ready\nits page is at %s\n", page.Link())
	if d.cfg.ContextFile == "" {
		d.logf("use it with MUSTER_CONFIG=%s", d.clientConfig())
	}
	d.logf(`to act on the page, sign in with the token from "muster token create --api --role responder --name me"`)
	// Print the cluster's warnings, for example that the previous start had --notify and this start
	// does not. Ignore a failed request, because "muster status" shows the same information.
	state, _ := musterv1.NewClusterServiceClient(conn).GetStatus(ctx, &musterv1.GetStatusRequest{})
	for _, warning := range state.GetWarnings() {
		d.logf("warning: %s", warning)
	}
	if slices.ContainsFunc(state.GetReceivers(), func(r *musterv1.Receiver) bool { return r.GetSuccessTime() == nil }) {
		d.logf(`run "muster notify test" to see whether alerts would reach you`)
	}
	if len(d.cfg.Files) > 0 {
		if err := d.apply(ctx, d.clientConfig(), d.cfg.Files); err != nil {
			// Keep the cluster running, so that the user can fix the manifests and apply them
			// again.
			d.logf("%v", err)
		}
	}
	return d.watch(ctx, restarts.requests)
}

// newPage returns the server of the web page. Its token is stored in the cluster's directory, so a
// page that is open in a browser survives a restart of the cluster.
func (d *Cluster) newPage(listener net.Listener, target clientconfig.Context) (_ *ui.Server, err error) {
	cfg := ui.Config{Cluster: target, Site: ContextName, Log: slog.New(slog.NewTextHandler(d.stderr, nil))}
	if cfg.Token, err = ui.LoadToken(filepath.Join(d.cfg.Dir, tokenFile)); err != nil {
		return nil, err
	}
	return ui.New(cfg, listener)
}

// watch logs the exit of each server, and starts it again on request. It returns nil when ctx is
// canceled, and an error when all servers have exited.
func (d *Cluster) watch(ctx context.Context, requests <-chan restartRequest) error {
	for running := len(d.children); running > 0; {
		select {
		case <-ctx.Done():
			return nil
		case p := <-d.exited:
			running--
			p.reported = true
			d.logf(`%s exited (%v) and will not be restarted, unless you run "muster dev start %[1]s"`, p.name, p.exitStatus())
		case request := <-requests:
			p, err := d.restart(request.name)
			if err == nil {
				running++
				d.logf("%s is starting again", p.name)
			}
			request.result <- restartResult{p, err}
		}
	}
	return errors.New("all servers have exited")
}

func (d *Cluster) agents() []*child {
	return slices.DeleteFunc(slices.Clone(d.children), func(p *child) bool { return isCoordinator(p.name) })
}

func nodeName(i int) string { return fmt.Sprintf("node-%d", i+1) }

func (d *Cluster) dir(name string) string { return filepath.Join(d.cfg.Dir, name) }

func (d *Cluster) clientConfig() string { return filepath.Join(d.cfg.Dir, "client.yaml") }

func ignore(err, which error) error {
	if errors.Is(err, which) {
		return nil
	}
	return err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (d *Cluster) startAgent(name, join, token string) error {
	address := d.hosts.Address(name)
	anyPort := net.JoinHostPort(address, "0")
	args := []string{
		"agent", "--data-dir", d.dir(name), "--node", name, "--join", join, "--advertise", address,
		"--gossip-listen", anyPort, "--http-listen", anyPort, "--guard-listen", anyPort,
		"--allow-privileged-pods", "--check-allow", "127.0.0.0/8,::1",
	}
	shared := d.dir(sharedDir)
	if err := os.MkdirAll(shared, 0o700); err != nil {
		return err
	}
	args = append(append(args, "--shared-volume-dir", shared), d.cfg.AgentFlags...)
	if os.Geteuid() == 0 {
		args = append(args, "--run-as", "root")
	}
	// The token goes into the environment, because all users of the machine can read the arguments.
	_, err := d.start(name, []string{"MUSTER_AGENT_TOKEN=" + token}, args...)
	return err
}

func (d *Cluster) start(name string, env []string, args ...string) (*child, error) {
	cmd := exec.Command(d.cfg.Program, args...)
	cmd.Env = append(os.Environ(), env...)
	// Each child gets a separate process group, so that Ctrl-C does not reach it. This lets
	// Cluster.stop terminate the children in the right order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	width := len(coordinatorName(d.cfg.Coordinators - 1))
	log := &prefixWriter{mu: d.stderr.mu, out: d.log, terminal: d.stderr.out, prefix: fmt.Sprintf("%-*s | ", width, name)}
	cmd.Stdout, cmd.Stderr = log, log
	// Limit the wait for output after an agent exits, because its child processes may keep its
	// stderr open.
	cmd.WaitDelay = 200 * time.Millisecond
	if err := d.hosts.Start(name, cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &child{name: name, cmd: cmd, log: log, done: make(chan struct{})}
	d.children = append(d.children, p)
	d.waiters.Go(func() {
		p.err = cmd.Wait()
		log.flush()
		close(p.done)
		d.exited <- p
	})
	return p, nil
}

func (p *child) exitStatus() string {
	if p.err == nil || errors.Is(p.err, exec.ErrWaitDelay) {
		return "exit status 0"
	}
	return p.err.Error()
}

// startError returns the error for a server that has exited during its start.
func (p *child) startError() error {
	return fmt.Errorf("%s did not start (%s). Its log ends with:\n%s", p.name, p.exitStatus(), strings.Join(p.log.tail, "\n"))
}

// poll calls cond until it returns true or an error. It fails if ctx is canceled first, or if a
// coordinator or one of the given servers exits.
func (d *Cluster) poll(ctx context.Context, cond func() (bool, error), servers ...*child) error {
	for {
		if ok, err := cond(); ok || err != nil {
			return err
		}
		for _, p := range slices.Concat(d.coordinators, servers) {
			if p.exited() {
				return p.startError()
			}
		}
		if !wake.Sleep(ctx, 20*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// writeContext saves the admin's connection settings to client.yaml in Config.Dir. If
// Config.ContextFile is set, it also adds the settings to that file.
func (d *Cluster) writeContext(target clientconfig.Context) error {
	target.Name = ContextName
	own := &clientconfig.Config{CurrentContext: ContextName, Contexts: []clientconfig.Context{target}}
	if err := own.Save(d.clientConfig()); err != nil || d.cfg.ContextFile == "" {
		return err
	}
	users, err := clientconfig.Load(d.cfg.ContextFile)
	if errors.Is(err, fs.ErrNotExist) {
		users = &clientconfig.Config{}
		err = nil
	}
	if err != nil {
		return err
	}
	users.Set(target)
	users.CurrentContext = ContextName
	if err := users.Save(d.cfg.ContextFile); err != nil {
		return err
	}
	d.logf("switched to context %q in %s", ContextName, d.cfg.ContextFile)
	return nil
}

// createToken creates a join token. It retries while the cluster is unavailable.
func (d *Cluster) createToken(ctx context.Context, conn grpc.ClientConnInterface, role musterv1.Role, uses int) (token string, err error) {
	err = d.poll(ctx, func() (bool, error) {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		r, err := musterv1.NewClusterServiceClient(conn).CreateToken(callCtx, &musterv1.CreateTokenRequest{
			Role: role, Uses: int32(uses), Ttl: durationpb.New(10 * time.Minute),
		})
		if unavailable(err) {
			return false, nil
		}
		token = r.GetToken()
		return err == nil, err
	})
	return token, err
}

// unavailable reports whether a call failed because the cluster does not serve yet.
func unavailable(err error) bool {
	return status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded
}

// waitForNodes waits until every node is Ready.
func (d *Cluster) waitForNodes(ctx context.Context, c musterv1.NodeServiceClient) error {
	for _, p := range d.agents() {
		if err := d.waitForNode(ctx, c, p); err != nil {
			return err
		}
	}
	return nil
}

// waitForNode waits until the agent's node is Ready and connected.
func (d *Cluster) waitForNode(ctx context.Context, c musterv1.NodeServiceClient, agent *child) error {
	return d.poll(ctx, func() (bool, error) { return nodeIsUp(ctx, c, agent.name) }, agent)
}

// nodeIsUp reports whether a node is Ready and connected. Ready alone is not enough, because that
// verdict may have been stored before the cluster was restarted.
func nodeIsUp(ctx context.Context, c musterv1.NodeServiceClient, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	r, err := c.GetNode(ctx, &musterv1.GetNodeRequest{Name: name})
	switch status.Code(err) {
	case codes.OK:
		n := r.GetNode()
		return n.GetSessionUp() && n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY, nil
	case codes.NotFound, codes.Unavailable, codes.DeadlineExceeded:
		return false, nil
	}
	return false, err
}

func (p *child) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// These constants are how long Cluster.stop waits for the agents, the pods and the coordinators to
// exit after SIGTERM. Their sum must stay below 10 s, the time limit for stopping "muster dev".
const (
	agentStopTime       = 4 * time.Second
	podStopTime         = 2 * time.Second
	coordinatorStopTime = 2 * time.Second
)

// stop terminates the agents first, so that they do not restart containers. It then terminates the
// pods and the coordinators, and kills all remaining processes. Canceling the context skips the
// grace periods.
func (d *Cluster) stop(force context.Context) error {
	defer d.waiters.Wait()
	terminate(force, d.agents(), agentStopTime)
	d.stopPods(force)
	terminate(force, d.coordinators, coordinatorStopTime)
	if _, err := teardown.Kill(context.WithoutCancel(force), d.processes); err != nil {
		return err
	}
	return cleanKernel(d.cfg.Dir)
}

// terminate sends SIGTERM to the servers and waits up to timeout for them to exit.
func terminate(force context.Context, servers []*child, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(force, timeout)
	defer cancel()
	for _, p := range servers {
		// Ignore the error. Signal fails only if the process has already exited.
		_ = p.cmd.Process.Signal(syscall.SIGTERM)
	}
	for _, p := range servers {
		wake.Wait(ctx, p.done)
	}
}

// stopPods sends SIGTERM to the init process of each container and waits up to podStopTime for them
// to exit.
func (d *Cluster) stopPods(force context.Context) {
	ctx, cancel := context.WithTimeout(force, podStopTime)
	defer cancel()
	signaled := map[int]bool{}
	for {
		found, err := d.processes()
		if err != nil {
			// Ignore the error here. The caller lists the processes again, and then reports the
			// error.
			return
		}
		supervisors := map[int]bool{}
		for _, p := range found {
			supervisors[p.PID] = p.IsSupervisor()
		}
		left := 0
		for _, p := range found {
			if !supervisors[p.Parent] {
				continue
			}
			left++
			if !signaled[p.PID] {
				signaled[p.PID] = true
				// If the signal fails, Cluster.stop kills the process later.
				_ = p.Signal(syscall.SIGTERM)
			}
		}
		if left == 0 || !wake.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

func (d *Cluster) processes() ([]teardown.Process, error) { return clusterProcesses(d.cfg.Dir) }

// clusterProcesses returns the processes of all servers whose data directory is directly below dir.
func clusterProcesses(dir string) ([]teardown.Process, error) {
	servers, err := serverNames(dir)
	if err != nil {
		return nil, err
	}
	for i := range servers {
		servers[i] = filepath.Join(dir, servers[i])
	}
	return teardown.FindBelow(dir, servers)
}

// serverNames returns the names of the servers that have a data directory in dir.
func serverNames(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, ignore(err, fs.ErrNotExist)
	}
	var servers []string
	for _, e := range entries {
		isServer := isCoordinator(e.Name()) || strings.HasPrefix(e.Name(), "node-")
		if e.IsDir() && isServer {
			servers = append(servers, e.Name())
		}
	}
	return servers, nil
}

// cleanKernel removes the mounts, cgroups, routes and nftables rules that the nodes have left
// behind.
func cleanKernel(dir string) error {
	servers, err := serverNames(dir)
	if err != nil {
		return err
	}
	for _, p := range servers {
		if isCoordinator(p) {
			continue
		}
		if err := teardown.CleanNode(filepath.Join(dir, p)); err != nil {
			return err
		}
	}
	return nil
}

// Kill simulates a power failure of a node or coordinator of the cluster in dir. It sends SIGKILL
// to the server. For a node, it also kills the containers and the agent's helper processes (the
// guard and the supervisors). It returns the number of killed processes.
func Kill(ctx context.Context, dir, name string) (int, error) {
	servers, err := serverNames(dir)
	if err != nil {
		return 0, err
	}
	if dataDir := filepath.Join(dir, name); slices.Contains(servers, name) {
		return teardown.Kill(ctx, func() ([]teardown.Process, error) { return teardown.Find(dataDir) })
	}
	if len(servers) == 0 {
		return 0, fmt.Errorf("no nodes in %s: pass the directory of a running muster dev with --data-dir", dir)
	}
	return 0, fmt.Errorf("no node or coordinator %q in %s: want one of %s", name, dir, strings.Join(servers, ", "))
}

// Cleanup removes the processes and the directory that a killed cluster has left behind. If
// contextFile is set, it also removes the cluster from that client config. It keeps entries of dir
// that muster did not create. It fails if "muster dev" is still running in dir.
func Cleanup(ctx context.Context, dir, contextFile string) (processes int, err error) {
	if _, err := os.Stat(dir); err != nil {
		return 0, ignore(err, fs.ErrNotExist)
	}
	if _, err := os.Stat(filepath.Join(dir, "muster.json")); err != nil {
		return 0, fmt.Errorf("%s is not a muster dev directory: nothing was touched", dir)
	}
	lock, err := datadir.Lock(dir, datadir.Dev, "")
	if errors.Is(err, datadir.ErrInUse) {
		return 0, fmt.Errorf("a muster dev is running there: stop it with Ctrl-C or SIGTERM (%w)", err)
	}
	if err != nil {
		return 0, err
	}
	defer lock.Close()
	if processes, err = teardown.Kill(ctx, func() ([]teardown.Process, error) { return clusterProcesses(dir) }); err != nil {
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
	// Glob fails only for an invalid pattern, and logFiles is valid.
	logs, _ := fs.Glob(os.DirFS(dir), logFiles)
	others := []string{sharedDir, "client.yaml", tokenFile, socketFile, "muster.json", "pid", "addresses.json", "lock"}
	for _, name := range slices.Concat(servers, logs, others) {
		if err := dirtree.RemoveAll(filepath.Join(dir, name)); err != nil {
			return processes, err
		}
	}
	if err := os.Remove(dir); err != nil && !errors.Is(err, syscall.ENOTEMPTY) && !errors.Is(err, syscall.EBUSY) {
		return processes, err
	}
	return processes, nil
}

// sharedDir is the directory of the storage class "shared", in the cluster's directory.
const sharedDir = "shared-volumes"

// removeContext removes the "dev" context from the user's client config, but only if that context
// refers to the cluster in dir.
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
		return nil
	}
	users.Remove(ContextName)
	return users.Save(contextFile)
}
