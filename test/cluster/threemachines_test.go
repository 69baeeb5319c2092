package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

const (
	// outsideHost runs the clients, the simulated agents and the webhook.
	outsideHost = "outside"
	// etcdHost has the address of the external etcd.
	etcdHost = "etcd"
	// machinesPatience limits each wait for a condition. It is long enough for an overloaded
	// machine.
	machinesPatience = 90 * time.Second
	// fastPodSeconds is the argument of sleep in the fast pods, by which a test finds their
	// processes.
	fastPodSeconds = "2000000"
)

func machineName(i int) string     { return fmt.Sprintf("machine-%d", i+1) }
func coordinatorName(i int) string { return fmt.Sprintf("coordinator-%d", i+1) }

// machines is a cluster on simulated hosts. Machine i, counted from 0, runs coordinatorName(i) and
// the agent nodeName(i) on their default ports. The lease lasts 10 s.
type machines struct {
	*Cluster
	cfg machinesConfig
	// api switches between the coordinators, as a user's program does.
	api *client.Client
	// direct has one connection for each machine, which reaches only that machine's coordinator and
	// repeats no call.
	direct []*grpc.ClientConn
	// inbox is the cluster's webhook.
	inbox *inbox
	// counters has the outside counter of each machine's fenced pod.
	counters []*Writers
	// disks has the mount point of each coordinator's own file system, if cfg.ownDisks is set.
	disks []string
	// etcdEndpoints has the URL on etcdHost for each member of the external etcd.
	etcdEndpoints []string
	// lastFlags has the flags with which each server was last started.
	lastFlags map[string][]string
}

// machinesConfig describes the machines.
type machinesConfig struct {
	fabric simhost.Fabric
	// spare is the number of further machines, which run nothing at first.
	spare int
	// simulated is the number of simulated agents. Each has one pod, and room for no other.
	simulated int
	// ownDisks gives each coordinator a small file system.
	ownDisks bool
	// externalEtcd replaces the embedded store.
	externalEtcd bool
	// etcdMembers has the URLs of the external etcd. Without them, the test starts a single member.
	etcdMembers []string
	// etcdQuota is the quota of the external etcd in bytes, or 0 for its default.
	etcdQuota int64
	// forwarded makes the agents renew their leases through followers, as those of a large fleet
	// do.
	forwarded bool
	// onlyChat gives the first coordinator no flag but --notify. The receiver's name in the inbox
	// is "chat".
	onlyChat bool
	// timed means that the test has time bounds. Its hosts get the CPU before other programs, and
	// in "make soak" it runs alone.
	timed bool
	// options change the cluster. The flags of WithCoordinator go only to the first coordinator.
	options []Option
}

// startThreeMachines makes the test parallel, and returns when three coordinators have a vote and
// all nodes are Ready. The agents are given only the address of the first coordinator.
func startThreeMachines(t *testing.T, cfg machinesConfig) *machines {
	t.Helper()
	m := startFirstCoordinator(t, cfg)
	token := m.token("--role", "coordinator", "--uses", "2")
	for i := 1; i < 3; i++ {
		m.runCoordinator(i, "--join", m.apiAddress(0), "--token", token)
	}
	token = m.token("--uses", "3")
	for i := range 3 {
		m.runAgent(i, "--join", m.apiAddress(0), "--token", token)
	}
	m.awaitHealthy()
	m.await("client.yaml names all coordinators", func() bool {
		b, err := os.ReadFile(filepath.Join(m.coordinatorDir(0), "client.yaml"))
		return err == nil && strings.Contains(string(b), m.apiAddress(1)) && strings.Contains(string(b), m.apiAddress(2))
	})
	m.copyClientConfig(0)
	return m
}

// startFirstCoordinator is like startThreeMachines, but starts only the first coordinator and the
// simulated agents. With the flag -artifacts, "go test" keeps the servers' logs.
func startFirstCoordinator(t *testing.T, cfg machinesConfig) *machines {
	t.Helper()
	Binary(t)
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "simulated hosts require root")
	}
	if !cfg.timed || !soak(t) {
		t.Parallel()
	}
	m := &machines{cfg: cfg, inbox: &inbox{}, lastFlags: map[string][]string{}}
	var names []string
	for i := range 3 + cfg.spare {
		names = append(names, machineName(i))
		if cfg.ownDisks {
			m.disks = append(m.disks, mountSmallDisk(t)) // a host sees only the mounts that exist when it boots
		}
	}
	hosts := simhosttest.NewOn(t, cfg.fabric, append(names, outsideHost, etcdHost)...)
	m.Cluster = create(t, "", append([]Option{WithLease(10*time.Second, 10*time.Second)}, cfg.options...)...)
	m.net, m.clientAt = hosts, outsideHost
	if cfg.forwarded {
		m.env = append(m.env, forwardAlways)
	}
	for i, name := range names {
		m.hostOf[coordinatorName(i)], m.hostOf[nodeName(i)] = name, name
	}
	m.preferForCPU(append(names, outsideHost)...)
	artifacts := t.ArtifactDir()
	t.Cleanup(func() {
		for _, p := range m.procs {
			if b, err := os.ReadFile(p.Log); err == nil {
				_ = os.WriteFile(filepath.Join(artifacts, filepath.Base(p.Log)), b, 0o644) // the logs only help to debug
			}
		}
	})

	receivers := m.serveHTTP(m.inbox)
	flags := []string{"--lease-ttl", m.LeaseTTL.String(), "--agent-grace", m.AgentGrace.String(), "--webhook", receivers + "/webhook"}
	if cfg.onlyChat {
		flags = []string{"--notify", "generic+" + receivers + "/chat"}
	}
	if cfg.externalEtcd {
		m.connectEtcd(t)
		flags = append(flags, "--etcd-endpoints", strings.Join(m.etcdEndpoints, ","))
	}
	first := m.runCoordinator(0, append(flags, m.coordinatorFlags...)...)
	m.await("the first coordinator has written client.yaml", func() bool {
		if first.exited() {
			t.Fatalf("%s has exited", first.Name)
		}
		_, err := os.Stat(filepath.Join(m.coordinatorDir(0), "client.yaml"))
		return err == nil
	})
	m.connect(m.copyClientConfig(0))
	m.await("the first coordinator answers", func() bool { return m.coordinators() != nil })
	if cfg.simulated > 0 {
		m.startSimulatedAgents()
	}
	return m
}

// in returns a copy of m that reports to a subtest.
func (m *machines) in(t *testing.T) *machines {
	cluster, sub := *m.Cluster, *m
	cluster.t, sub.Cluster = t, &cluster
	return &sub
}

func (m *machines) apiAddress(i int) string { return m.host(machineName(i)) + ":7700" }

func (m *machines) coordinatorDir(i int) string {
	if m.cfg.ownDisks {
		return filepath.Join(m.disks[i], "data")
	}
	return m.dataDir(coordinatorName(i))
}

func (m *machines) token(flags ...string) string {
	m.t.Helper()
	return strings.TrimSpace(m.Muster(append([]string{"token", "create"}, flags...)...))
}

// runCoordinator starts the coordinator of a machine, and does not wait for it. Without flags, it
// uses those of the last start.
func (m *machines) runCoordinator(i int, flags ...string) *Process {
	m.t.Helper()
	name := coordinatorName(i)
	return m.runServer(name, flags, "coordinator", "--data-dir", m.coordinatorDir(i), "--name", name, "--advertise", m.host(name))
}

// runAgent is like runCoordinator.
func (m *machines) runAgent(i int, flags ...string) *Process {
	m.t.Helper()
	name := nodeName(i)
	return m.runServer(name, flags, append([]string{
		"agent", "--data-dir", m.dataDir(name), "--node", name, "--advertise", m.host(name),
		"--images", "ignore", "--allow-privileged-pods", "--run-as", "root",
	}, m.agentFlags...)...)
}

func (m *machines) runServer(name string, flags []string, command ...string) *Process {
	m.t.Helper()
	if len(flags) > 0 {
		m.lastFlags[name] = flags
	}
	return m.start(name, append(command, m.lastFlags[name]...)...)
}

// preferForCPU gives the hosts of a timed test 16 times the default weight. Otherwise a whole host
// gets as much CPU time as one thread of any other program.
func (m *machines) preferForCPU(hosts ...string) {
	if !m.cfg.timed {
		return
	}
	for _, host := range hosts {
		for _, dir := range m.net.Cgroups(host) {
			for file, weight := range map[string]string{"cpu.shares": "16384", "cpu.weight": "1600"} {
				_ = os.WriteFile(filepath.Join(dir, file), []byte(weight), 0) // at most one of the files exists
			}
		}
	}
}

func (m *machines) powerOff(i int) {
	m.t.Helper()
	m.net.Kill(machineName(i))
}

// powerOn boots a machine, and starts its coordinator and its agent.
func (m *machines) powerOn(i int) {
	m.t.Helper()
	m.net.Boot(machineName(i))
	m.preferForCPU(machineName(i))
	m.runCoordinator(i)
	m.runAgent(i)
}

// copyClientConfig gives the client commands the client.yaml of a coordinator, and returns the path
// of the copy.
func (m *machines) copyClientConfig(i int) string {
	m.t.Helper()
	conf, err := clientconfig.Load(filepath.Join(m.coordinatorDir(i), "client.yaml"))
	m.noError(err)
	path := filepath.Join(m.dataDir(outsideHost), "client.yaml")
	m.noError(conf.Save(path))
	return path
}

// connect sets m.api and m.direct.
func (m *machines) connect(config string) {
	m.t.Helper()
	fromOutside := (&world{Cluster: m.Cluster}).fromHost(outsideHost)
	api, err := client.FromConfig(config, "muster", fromOutside)
	m.noError(err)
	m.t.Cleanup(func() { api.Close() })
	conf, err := clientconfig.Load(config)
	m.noError(err)
	target, err := conf.Context("muster")
	m.noError(err)
	tls, err := target.TLS()
	m.noError(err)
	m.api, m.direct = api, nil
	for i := range 3 + m.cfg.spare {
		conn, err := grpc.NewClient("passthrough:///"+m.apiAddress(i), fromOutside, grpc.WithTransportCredentials(credentials.NewTLS(tls)),
			// gRPC uses the timeout for unacknowledged data too. After a long cut, a new connection
			// is faster than TCP's retransmissions.
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Hour, Timeout: 3 * time.Second}),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: 200 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second},
				MinConnectTimeout: 3 * time.Second,
			}))
		m.noError(err)
		m.t.Cleanup(func() { conn.Close() })
		m.direct = append(m.direct, conn)
	}
}

// serve passes each connection to a new port of a host to the callback, and then closes it. It
// returns the port's address.
func (m *machines) serve(host string, handle func(net.Conn)) string {
	l := (&world{Cluster: m.Cluster}).listen(host, m.host(host)+":0")
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				handle(conn)
			}()
		}
	}()
	return l.Addr().String()
}

// serveHTTP runs a web server on the outside host, and returns its URL.
func (m *machines) serveHTTP(handler http.Handler) string {
	l := (&world{Cluster: m.Cluster}).listen(outsideHost, m.host(outsideHost)+":0")
	server := &http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}
	go server.Serve(l)
	m.t.Cleanup(func() { server.Close() })
	return "http://" + l.Addr().String()
}

// connectEtcd sets m.etcdEndpoints. The servers listen on loopback, so the test relays to them.
func (m *machines) connectEtcd(t *testing.T) {
	members := m.cfg.etcdMembers
	if members == nil {
		members = []string{etcdtest.Start(t, etcdtest.Config{QuotaBytes: m.cfg.etcdQuota}).URL}
	}
	for _, url := range members {
		m.etcdEndpoints = append(m.etcdEndpoints, "http://"+m.serve(etcdHost, func(in net.Conn) { etcdtest.Relay(in, url) }))
	}
}

func (m *machines) startSimulatedAgents() {
	m.t.Helper()
	guard := m.serve(outsideHost, func(conn net.Conn) {
		fmt.Fprintln(conn, fence.GuardStatus{BootID: "simulated", Agent: fence.AgentRunning, Supervisors: 1}.String())
	})
	m.simulate(m.cfg.simulated, 1, time.Second, guard)
}

// simulate runs the agents of "muster loadtest fleet" in a warm-up that outlasts the test. No other
// node may exist yet, because it would get their pods.
func (m *machines) simulate(agents, podsEach int, period time.Duration, guard string) {
	m.t.Helper()
	log, err := os.Create(filepath.Join(m.Dir, "simulated.log"))
	m.noError(err)
	defer log.Close()
	cmd := exec.Command(m.bin, "loadtest", "agents")
	cmd.Stdout, cmd.Stderr = log, log
	job, err := cmd.StdinPipe()
	m.noError(err)
	m.noError(m.launch(outsideHost, cmd))
	p := &Process{Name: "simulated", Log: log.Name(), cmd: cmd, done: make(chan struct{})}
	m.procs[p.Name], m.hostOf[p.Name] = p, outsideHost
	go func() {
		_ = cmd.Wait() // the process logs its own errors
		close(p.done)
	}()
	m.noError(json.NewEncoder(job).Encode(map[string]any{
		"Agents": agents, "Pods": podsEach, "Probes": 1, "Period": period, "Warmup": day, "IngestOnly": true, "Guard": guard,
		"ClientConfig": filepath.Join(m.dataDir(m.clientAt), "client.yaml"),
	}))
	m.Eventually(5*time.Minute, "the simulated agents have their pods", func() bool {
		if p.exited() {
			m.t.Fatal("the simulated agents have exited")
		}
		return strings.Contains(tail(p.Log), `"Sample"`)
	})
}

// await is like Eventually, but polls at a fixed rate that suits calls to the API.
func (m *machines) await(what string, cond func() bool) {
	m.t.Helper()
	for start := time.Now(); !cond(); time.Sleep(100 * time.Millisecond) {
		if time.Since(start) > machinesPatience {
			m.t.Fatalf("timed out after %v waiting until: %s", machinesPatience, what)
		}
	}
}

// callWithin makes one call to the API with a timeout.
func callWithin[Request, Response any](
	timeout time.Duration, method func(context.Context, Request, ...grpc.CallOption) (Response, error), request Request,
) (Response, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return method(ctx, request)
}

// pollCall is like callWithin, but returns nil after an error.
func pollCall[Request, Response any](
	method func(context.Context, Request, ...grpc.CallOption) (Response, error), request Request,
) Response {
	response, _ := callWithin(3*time.Second, method, request)
	return response
}

// coordinators returns the leader's list of the coordinators, or nil if the call fails.
func (m *machines) coordinators() *musterv1.ListCoordinatorsResponse {
	return pollCall(musterv1.NewCoordinatorServiceClient(m.api).ListCoordinators, &musterv1.ListCoordinatorsRequest{})
}

// nodes returns all nodes, or nil if the call fails.
func (m *machines) nodes() []*musterv1.Node {
	return pollCall(m.api.Nodes.ListNodes, &musterv1.ListNodesRequest{}).GetNodes()
}

// awaitLeader waits until the coordinators of the given machines agree on a term, and one of them
// leads. It returns that machine.
func (m *machines) awaitLeader(among ...int) (leader int, term string) {
	m.t.Helper()
	m.await(fmt.Sprint("the coordinators agree on a leader: ", among), func() bool {
		leader, term = -1, ""
		for _, i := range among {
			r := pollCall(musterv1.NewCoordinatorServiceClient(m.direct[i]).GetLeader, &musterv1.GetLeaderRequest{})
			if r.GetTerm() == "" || term != "" && term != r.GetTerm() {
				return false
			}
			term = r.GetTerm()
			if r.GetLeads() {
				leader = i
			}
		}
		return leader >= 0
	})
	return leader, term
}

// awaitHealthy waits until any of the first three machines may fail, and all nodes are Ready. It
// returns the leader's machine.
func (m *machines) awaitHealthy() (leader int) {
	m.t.Helper()
	m.await("one coordinator may fail", func() bool {
		r := m.coordinators()
		return r.GetFailuresTolerated() > 0 && !slices.ContainsFunc(r.GetCoordinators(), func(c *musterv1.Coordinator) bool {
			return !c.GetReachable()
		})
	})
	m.await("all nodes are Ready", func() bool {
		nodes := m.nodes()
		return len(nodes) >= 3+m.cfg.simulated && !slices.ContainsFunc(nodes, func(n *musterv1.Node) bool {
			return !n.GetSessionUp() || n.GetStatus().GetVerdict() != musterv1.NodeVerdict_NODE_VERDICT_READY
		})
	})
	leader, _ = m.awaitLeader(0, 1, 2)
	return leader
}

// startPods gives each of the first three machines a Deployment with one pod, and a fenced pod that
// writes to an outside counter.
// The label "home" names the node that a pod prefers.
func (m *machines) startPods() {
	m.t.Helper()
	var manifest strings.Builder
	for i := range 3 {
		home := nodeName(i)
		affinity := "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: " +
			"{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [" + home + "]}]}}]}}"
		m.counters = append(m.counters, m.NewWriters(home))
		manifest.WriteString(strings.NewReplacer("\nspec:\n", "\n  labels: {home: "+home+"}\nspec:\n  "+affinity+"\n").
			Replace(m.counters[i].Manifest("fenced-" + home)))
		fmt.Fprintf(&manifest, `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: fast-%[1]s}
spec:
  selector: {matchLabels: {app: fast-%[1]s}}
  template:
    metadata: {labels: {app: fast-%[1]s, home: %[1]s}}
    spec:
      %[2]s
      terminationGracePeriodSeconds: 0
      containers: [{name: main, command: [sleep, "%[3]s"]}]
---
`, home, affinity, fastPodSeconds)
	}
	m.Apply(manifest.String())
	m.awaitPodsAtHome()
}

// podInstance identifies one run of a pod's container.
type podInstance struct {
	Node, Home, Container string
	Epoch                 int64
	Restarts              int32
	Fenced, Ready         bool
}

// podInstances returns the pods of all namespaces by their names.
func (m *machines) podInstances() map[string]podInstance {
	m.t.Helper()
	var r *musterv1.ListPodsResponse
	m.await("the pods are listed", func() bool {
		r = pollCall(m.api.Pods.ListPods, &musterv1.ListPodsRequest{})
		return r != nil
	})
	all := map[string]podInstance{}
	for _, p := range r.GetPods() {
		in := podInstance{
			Node: p.GetNode(), Home: p.GetMeta().GetLabels()["home"], Epoch: p.GetEpoch(),
			Fenced: p.GetFailoverClass() == musterv1.FailoverClass_FAILOVER_CLASS_FENCED,
		}
		for _, c := range p.GetStatus().GetContainers() {
			in.Container = c.GetId()
			in.Restarts = c.GetRestarts()
			in.Ready = c.GetReady() && c.GetState().GetRunning() != nil
		}
		all[p.GetMeta().GetName()] = in
	}
	return all
}

// awaitPodsAtHome moves the pods of startPods back to their machines, and returns all pods when
// those six are ready.
func (m *machines) awaitPodsAtHome() (pods map[string]podInstance) {
	m.t.Helper()
	moved := map[string]int64{}
	m.await("each machine runs its fast pod and its fenced pod", func() bool {
		pods = m.podInstances()
		atHome := 0
		for name, p := range pods {
			switch {
			case p.Home == "" || !p.Ready:
			case p.Node == p.Home:
				atHome++
			case moved[name] != p.Epoch && pollCall(m.api.Pods.MovePod, &musterv1.MovePodRequest{Name: name}) != nil:
				moved[name] = p.Epoch
			}
		}
		return atHome == 6
	})
	return pods
}

// mustHaveSingleWriters fails the test if two instances of a fenced pod have ever run at the same
// time.
func (m *machines) mustHaveSingleWriters() {
	m.t.Helper()
	for _, w := range m.counters {
		m.mustHaveOneWriter(w)
	}
}

// fastProcesses returns the PIDs of the fast pods on the first three machines. It needs no
// coordinator.
func (m *machines) fastProcesses() (pids []int) {
	for i := range 3 {
		for _, p := range m.net.Processes(machineName(i)) {
			if slices.Equal(p.Argv, []string{"sleep", fastPodSeconds}) {
				pids = append(pids, p.PID)
			}
		}
	}
	slices.Sort(pids)
	return pids
}
