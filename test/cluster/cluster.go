// Package cluster contains the end-to-end tests, which check the guarantees in the README and
// docs/reference/failover.md. [Start] runs a coordinator and agents as real processes, and tests
// drive them through the CLI. The servers use loopback or, with [OnHosts], simulated hosts in
// separate namespaces. [Writers] detects a fenced pod that runs twice.
//
// MUSTER_BIN is the path of the binary under test, and make sets it. Without it, the tests are
// skipped, or fail if CI is set.
package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// Cluster is a running coordinator and its agents. It uses the same directory layout as "muster
// dev".
type Cluster struct {
	// Dir contains each server's log and data directory.
	Dir string
	// LeaseTTL and AgentGrace are the coordinator's --lease-ttl and --agent-grace.
	LeaseTTL, AgentGrace time.Duration

	t     testing.TB
	bin   string
	procs map[string]*Process
	join  string
	// env lists additional environment variables for the servers.
	env []string
	// net has one simulated host per server. It is nil if the servers use loopback.
	net *simhosttest.Net
	// hostOf maps a server to its host. Any other server runs on the host of its own name.
	hostOf map[string]string
	// clientAt names the server whose host runs the client commands, and whose directory has their
	// client.yaml.
	clientAt string
	// repeatCommands repeats a client command that an election has interrupted. On a busy machine,
	// one can begin at any time.
	repeatCommands bool
	// coordinatorFlags are appended to the coordinator's default flags.
	coordinatorFlags []string
	// agentFlags are appended to each agent's default flags and override them.
	agentFlags []string
}

// Process is one server of the cluster.
type Process struct {
	Name string
	Log  string
	cmd  *exec.Cmd
	done chan struct{}
}

// Pid returns the server's process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Signal sends s to the server, but not to its children.
func (p *Process) Signal(s syscall.Signal) error { return p.cmd.Process.Signal(s) }

// Option changes a cluster before it starts.
type Option func(*Cluster)

// WithLease sets the coordinator's --lease-ttl and --agent-grace.
func WithLease(ttl, grace time.Duration) Option {
	return func(c *Cluster) { c.LeaseTTL, c.AgentGrace = ttl, grace }
}

// WithCoordinator passes additional flags to coordinators.
func WithCoordinator(flags ...string) Option {
	return func(c *Cluster) { c.coordinatorFlags = flags }
}

// WithImages makes the agents run containers from their images. By default, the agents in tests
// ignore images and run host programs. WithImages also passes the given flags to the agents.
func WithImages(flags ...string) Option {
	return func(c *Cluster) { c.agentFlags = append([]string{"--images", "run"}, flags...) }
}

// WithEnv adds KEY=VALUE pairs to every server's environment.
func WithEnv(env ...string) Option {
	return func(c *Cluster) { c.env = env }
}

// OnHosts runs the coordinator and n agents on separate simulated hosts. It skips the test if this
// machine can't simulate hosts.
func OnHosts(t testing.TB, n int) Option {
	t.Helper()
	return OnFabric(t, n, simhost.Fabric{})
}

// OnFabric is like OnHosts, on the given fabric. It also boots the hosts in more, which run no
// server. [Start] makes each server listen on the address at which others reach it, so a test
// behind NAT must start its own servers.
func OnFabric(t testing.TB, n int, fabric simhost.Fabric, more ...string) Option {
	t.Helper()
	names := []string{"coordinator"}
	for i := range n {
		names = append(names, nodeName(i))
	}
	net := simhosttest.NewOn(t, fabric, append(names, more...)...)
	return func(c *Cluster) { c.net = net }
}

// WithColocatedAgent runs the named node's agent on the coordinator's host.
func WithColocatedAgent(node string) Option {
	return func(c *Cluster) { c.hostOf[node] = "coordinator" }
}

func nodeName(i int) string { return fmt.Sprintf("node-%d", i+1) }

// Binary returns the program under test, or skips the test.
func Binary(t testing.TB) string {
	t.Helper()
	bin := os.Getenv("MUSTER_BIN")
	if testing.Short() {
		t.Skip("cluster tests do not run with -short")
	}
	if bin == "" {
		if os.Getenv("CI") != "" {
			t.Fatal(`MUSTER_BIN is not set: "make ci STAGE=cluster" runs it`)
		}
		t.Skip(`MUSTER_BIN is not set: "make ci STAGE=cluster" runs it`)
	}
	return bin
}

// Start runs a coordinator and n agents named node-1 to node-n, and waits until all nodes are
// Ready. The cluster is removed when the test ends.
func Start(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	c := create(t, "", opts...)
	c.StartCoordinator()
	for i := range n {
		c.StartAgent(nodeName(i))
	}
	c.Eventually(30*time.Second, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == n })
	return c
}

// create returns a cluster without servers. Its directory is below parent, or below os.TempDir if
// parent is empty.
func create(t testing.TB, parent string, opts ...Option) *Cluster {
	t.Helper()
	c := &Cluster{
		t: t, bin: Binary(t),
		LeaseTTL: 5 * time.Second, AgentGrace: 5 * time.Second,
		procs: map[string]*Process{}, hostOf: map[string]string{}, clientAt: "coordinator",
	}
	for _, o := range opts {
		o(c)
	}
	// Avoid t.TempDir. Its path includes the test's name, so Unix socket paths in it could be too
	// long.
	dir, err := os.MkdirTemp(parent, "muster-")
	if err != nil {
		t.Fatal(err)
	}
	c.Dir = dir
	// Mark the directory as a dev cluster so that "muster dev cleanup" accepts it.
	mark, err := datadir.Lock(dir, datadir.Dev, "")
	if err == nil {
		err = mark.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.stop)
	return c
}

// StartCoordinator starts the coordinator on its data directory and waits until it answers.
func (c *Cluster) StartCoordinator() *Process {
	c.t.Helper()
	listen := c.join // a restart uses the address that the agents know
	if listen == "" {
		listen = net.JoinHostPort(c.host("coordinator"), fmt.Sprint(unusedPort()))
	}
	p := c.startCoordinator("coordinator", listen)
	c.Eventually(20*time.Second, "the coordinator answers", func() bool {
		if p.exited() {
			c.t.Fatalf("the coordinator exited:\n%s", tail(p.Log))
		}
		addr := c.Address("coordinator", "listen")
		if addr == "" {
			return false
		}
		c.join = addr
		_, err := c.Try("status")
		return err == nil
	})
	return p
}

// The kernel gives ports from 32768 on to sockets that ask for any, and node ports begin at 30000.
const firstOwnPort, ownPorts = 20000, 10000

// portOffset begins at a random place, so that two test processes rarely try the same ports.
var (
	portOffset = rand.Int64N(ownPorts)
	portsGiven atomic.Int64
)

// unusedPort returns a free port that no other test gets. A port from the kernel could go to
// another test while its server is down.
func unusedPort() int64 {
	for {
		port := firstOwnPort + (portOffset+portsGiven.Add(1))%ownPorts
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			l.Close()
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			return port
		}
	}
}

// startCoordinator starts a coordinator without waiting for it to serve.
func (c *Cluster) startCoordinator(name, listen string) *Process {
	c.t.Helper()
	anyPort := net.JoinHostPort(c.host("coordinator"), "0")
	return c.start(name, append([]string{"coordinator", "--data-dir", c.dataDir(name), "--listen", listen,
		"--http-listen", anyPort, "--gossip-listen", anyPort,
		"--lease-ttl", c.LeaseTTL.String(), "--agent-grace", c.AgentGrace.String()}, c.coordinatorFlags...)...)
}

// StartAgent starts an agent without waiting for it to join. It creates a join token if the data
// directory does not exist yet.
func (c *Cluster) StartAgent(name string, more ...string) *Process {
	c.t.Helper()
	anyPort := net.JoinHostPort(c.host(name), "0")
	args := []string{
		"agent", "--data-dir", c.dataDir(name), "--node", name, "--join", c.join,
		"--gossip-listen", anyPort, "--http-listen", anyPort, "--guard-listen", anyPort,
		"--advertise", c.host(name), "--images", "ignore", "--allow-privileged-pods",
	}
	if _, err := os.Stat(c.dataDir(name)); err != nil {
		args = append(args, "--token", strings.TrimSpace(c.Muster("token", "create")))
	}
	if os.Geteuid() == 0 {
		args = append(args, "--run-as", "root")
	}
	return c.start(name, slices.Concat(args, c.agentFlags, more)...)
}

func (c *Cluster) start(name string, args ...string) *Process {
	c.t.Helper()
	log := filepath.Join(c.Dir, name+".log")
	f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		c.t.Fatal(err)
	}
	defer f.Close()
	inherited, err := os.Create(c.inherited())
	if err != nil {
		c.t.Fatal(err)
	}
	defer inherited.Close()
	cmd := exec.Command(c.bin, args...)
	cmd.Stdout = f
	cmd.Stderr = f
	cmd.ExtraFiles = []*os.File{inherited}
	cmd.Env = append(os.Environ(), c.env...)
	if err := c.launch(name, cmd); err != nil {
		c.t.Fatal(err)
	}
	p := &Process{Name: name, Log: log, cmd: cmd, done: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // the server logs its own errors
		close(p.done)
	}()
	c.procs[name] = p
	return p
}

// inherited returns the path of a file that every server inherits as an open descriptor. Tests
// check that the servers do not pass this descriptor to their child processes.
func (c *Cluster) inherited() string { return filepath.Join(c.Dir, "inherited") }

// launch starts cmd on the named server's host.
func (c *Cluster) launch(name string, cmd *exec.Cmd) error {
	if c.net != nil {
		return c.net.Start(c.hostName(name), cmd)
	}
	return cmd.Start()
}

// client runs cmd on the clients' host and waits for it to exit.
func (c *Cluster) client(cmd *exec.Cmd) error {
	if err := c.launch(c.clientAt, cmd); err != nil {
		return err
	}
	return cmd.Wait()
}

// host returns the named server's IP address.
func (c *Cluster) host(name string) string {
	if c.net != nil {
		return c.net.Address(c.hostName(name))
	}
	return "127.0.0.1"
}

func (c *Cluster) hostName(server string) string { return cmp.Or(c.hostOf[server], server) }

func (p *Process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Wait waits for the server to exit, and fails the test on timeout.
func (p *Process) Wait(t testing.TB, timeout time.Duration) {
	t.Helper()
	select {
	case <-p.done:
	case <-time.After(timeout):
		t.Fatalf("%s did not exit within %v:\n%s", p.Name, timeout, tail(p.Log))
	}
}

// Process returns the named server, or nil if it was never started.
func (c *Cluster) Process(name string) *Process { return c.procs[name] }

// Address returns an entry of the server's addresses.json, such as "listen" or "http". It returns
// "" if the entry does not exist yet.
func (c *Cluster) Address(name, which string) string {
	b, err := os.ReadFile(filepath.Join(c.dataDir(name), "addresses.json"))
	if err != nil {
		return ""
	}
	var m map[string]string
	if json.Unmarshal(b, &m) != nil {
		return ""
	}
	return m[which]
}

func (c *Cluster) dataDir(name string) string { return filepath.Join(c.Dir, name) }

// Muster runs a client command that must succeed and returns what it wrote to stdout.
func (c *Cluster) Muster(args ...string) string {
	c.t.Helper()
	out, err := c.Try(args...)
	if err != nil {
		c.t.Fatalf("muster %s: %v", strings.Join(args, " "), err)
	}
	return out
}

// Try runs a client command with a timeout of 60 s and returns its stdout. If the command fails,
// the error includes the command's stderr.
func (c *Cluster) Try(args ...string) (string, error) { return c.run("", args...) }

// A call also breaks when the client leaves a coordinator that stalls or has no leader.
var interruptedByElection = regexp.MustCompile(
	`no quorum|not the leader|outcome unknown|broke during the call|another coordinator may have taken over`)

func (c *Cluster) run(stdin string, args ...string) (string, error) {
	start := time.Now()
	for {
		out, err := c.runOnce(stdin, args...)
		if err == nil || !c.repeatCommands || !interruptedByElection.MatchString(err.Error()) || time.Since(start) > time.Minute {
			return out, err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (c *Cluster) runOnce(stdin string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.bin, args...)
	cmd.Env = append(os.Environ(), "MUSTER_CONFIG="+filepath.Join(c.dataDir(c.clientAt), "client.yaml"))
	cmd.Stdin = strings.NewReader(stdin)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := c.client(cmd); err != nil {
		return stdout.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// Apply applies a manifest.
func (c *Cluster) Apply(manifest string) string {
	c.t.Helper()
	out, err := c.run(manifest, "apply", "-f", "-")
	if err != nil {
		c.t.Fatalf("apply: %v\n%s", err, manifest)
	}
	return out
}

// JSON runs a client command with -o json and decodes its output.
func (c *Cluster) JSON(into any, args ...string) error {
	out, err := c.Try(append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}

// Pod contains the pod fields that the tests use.
type Pod struct {
	Metadata struct {
		Name, UID         string
		DeletionTimestamp string
	}
	Spec   struct{ NodeName string }
	Status struct {
		Phase, PodIP      string
		Conditions        []Condition
		ContainerStatuses []struct {
			Name           string
			Ready, Started bool
			RestartCount   int
			ContainerID    string
			State          map[string]json.RawMessage
			LastState      struct {
				Terminated *struct {
					ExitCode int
					Reason   string
				}
			}
		}
	}
}

// Condition is one condition of a pod or node.
type Condition struct{ Type, Status, Reason, Message string }

// Ready reports whether the Ready condition is True.
func (p *Pod) Ready() bool {
	for _, c := range p.Status.Conditions {
		if c.Type == "Ready" {
			return c.Status == "True"
		}
	}
	return false
}

// Restarts returns the restart count of the first container.
func (p *Pod) Restarts() int {
	if len(p.Status.ContainerStatuses) == 0 {
		return 0
	}
	return p.Status.ContainerStatuses[0].RestartCount
}

// Pods returns the pods that match the selector, or nil if the request fails.
func (c *Cluster) Pods(selector string) []Pod {
	var list struct{ Items []Pod }
	args := []string{"get", "pods"}
	if selector != "" {
		args = append(args, "-l", selector)
	}
	if err := c.JSON(&list, args...); err != nil {
		return nil
	}
	return list.Items
}

// Pod returns the named pod, or the zero Pod if the request fails.
func (c *Cluster) Pod(name string) Pod {
	var p Pod
	if c.JSON(&p, "get", "pod", name) != nil {
		return Pod{}
	}
	return p
}

// ReadyNodes returns the names of the Ready nodes, except those whose pod network is unavailable.
func (c *Cluster) ReadyNodes() []string {
	var list struct {
		Items []struct {
			Metadata struct{ Name string }
			Status   struct{ Conditions []Condition }
		}
	}
	if c.JSON(&list, "get", "nodes") != nil {
		return nil
	}
	var names []string
	for _, n := range list.Items {
		is := func(kind string) bool {
			return slices.ContainsFunc(n.Status.Conditions, func(c Condition) bool { return c.Type == kind && c.Status == "True" })
		}
		if is("Ready") && !is("NetworkUnavailable") {
			names = append(names, n.Metadata.Name)
		}
	}
	return names
}

// Eventually polls until cond is true and returns the elapsed time. It fails the test on timeout.
func (c *Cluster) Eventually(timeout time.Duration, what string, cond func() bool) time.Duration {
	c.t.Helper()
	start := time.Now()
	if !poll(timeout, 20*time.Millisecond, cond) {
		c.dump()
		c.t.Fatalf("timed out after %v waiting until: %s", timeout, what)
	}
	return time.Since(start)
}

// poll reports whether cond becomes true within the timeout. It sleeps for at least pause between
// two calls, and longer after a slow one: most calls start a client, and parallel tests would spend
// most of the CPU on that.
func poll(timeout, pause time.Duration, cond func() bool) bool {
	factor := time.Duration(5)
	if os.Getenv("MUSTER_ROUNDS") != "" { // the long tests measure times
		factor = 2
	}
	for start := time.Now(); ; {
		asked := time.Now()
		if cond() {
			return true
		}
		if time.Since(start) > timeout {
			return false
		}
		time.Sleep(max(pause, min(factor*time.Since(asked), time.Second)))
	}
}

// Throughout polls cond for the duration d and fails the test if it is ever false.
func (c *Cluster) Throughout(d time.Duration, what string, cond func() bool) {
	c.t.Helper()
	start := time.Now()
	if poll(d, 100*time.Millisecond, func() bool { return time.Since(start) < d && !cond() }) {
		c.dump()
		c.t.Fatalf("no longer true after %v: %s", time.Since(start).Round(time.Millisecond), what)
	}
}

func (c *Cluster) dump() {
	out, err := c.Try("get", "pods,nodes", "-o", "wide")
	c.t.Logf("pods and nodes: %s %v", out, err)
	for _, p := range c.procs {
		state := "running"
		if p.exited() {
			state = p.cmd.ProcessState.String()
		}
		c.t.Logf("%s (pid %d, %s):\n%s", p.Name, p.Pid(), state, tail(p.Log))
	}
}

func tail(path string) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(b[max(0, len(b)-6000):])
}

// KillMachine simulates a power failure by killing the node's agent, guard, supervisors and
// containers.
func (c *Cluster) KillMachine(node string) {
	c.t.Helper()
	if c.net != nil {
		c.net.Kill(node)
		return
	}
	c.Muster("dev", "kill", node, "--data-dir", c.Dir)
}

// Supervisors returns the PIDs of a node's pod supervisors.
func (c *Cluster) Supervisors(node string) []int {
	return c.find(func(argv []string) bool {
		return len(argv) > 1 && argv[1] == "pod" && mentions(argv, c.dataDir(node))
	})
}

// Guard returns the PID of a node's guard, or 0 if none is running.
func (c *Cluster) Guard(node string) int {
	pids := c.find(func(argv []string) bool {
		return len(argv) > 1 && argv[1] == "guard" && mentions(argv, c.dataDir(node))
	})
	if len(pids) == 0 {
		return 0
	}
	return pids[0]
}

func mentions(argv []string, dir string) bool {
	for _, a := range argv[1:] {
		if a == dir || strings.HasPrefix(a, dir+"/") || strings.HasSuffix(a, "="+dir) {
			return true
		}
	}
	return false
}

func (c *Cluster) find(match func(argv []string) bool) (pids []int) {
	for _, pid := range proc.PIDs() {
		if argv := proc.Cmdline(pid); argv != nil && match(argv) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// stop kills the servers, cleans up their pods, and checks that no process is left.
func (c *Cluster) stop() {
	if c.t.Failed() {
		c.dump()
	}
	for _, p := range c.procs {
		_ = p.Signal(syscall.SIGCONT)
		if err := p.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, os.ErrProcessDone) {
			c.t.Errorf("kill %s: %v", p.Name, err)
		}
		<-p.done
	}
	if c.net != nil {
		for name := range c.procs {
			c.net.Kill(c.hostName(name))
		}
		c.net = nil // run the cleanup outside the simulated hosts
	}
	c.bin = Binary(c.t) // a baseline build may not know the format of the directory that create has marked
	if out, err := c.Try("dev", "cleanup", "--data-dir", c.Dir); err != nil {
		c.t.Errorf("cleanup: %v %s", err, out)
	}
	left := func() []int {
		return c.find(func(argv []string) bool { return mentions(append([]string{""}, argv...), c.Dir) })
	}
	for range 50 {
		if len(left()) == 0 {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	if pids := left(); len(pids) > 0 {
		c.t.Errorf("processes %v still run after cleanup", pids)
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
	if err := os.RemoveAll(c.Dir); err != nil {
		c.t.Errorf("remove the cluster's directory: %v", err)
	}
}
