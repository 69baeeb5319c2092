package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/test/bench/simhost"
)

const (
	// holderSeconds is the argument of sleep in the client pod, by which a test finds its network
	// namespace.
	holderSeconds = "3000000"
	// connectionPatience limits each wait. Without muster's help, a dead connection lasts far
	// longer.
	connectionPatience = 90 * time.Second
	// survivalTime is how long connections are watched after an event. muster ends a connection in
	// a fraction of it.
	survivalTime = 2 * time.Second
)

// connectionTest holds real connections to web servers in pods.
type connectionTest struct {
	*Cluster
	// clientNode runs the client pod. The clients use the node ports of otherNode, too. outside is
	// a host without an agent.
	clientNode, otherNode, outside string
	clientPod                      netns.NsHandle
	program                        string
	// gates is a directory. A server is unready while that has a file with the name SERVER-NODE.
	gates   string
	servers int
}

// heldServer is a pod with a Service. Its addresses follow from its number.
type heldServer struct {
	name   string
	number int
}

// heldConnections has open connections, by a description of their path.
type heldConnections map[string]net.Conn

func newConnectionTest(t *testing.T, cluster *Cluster, clientNode, otherNode, outside string) *connectionTest {
	t.Helper()
	c := &connectionTest{
		Cluster: cluster, clientNode: clientNode, otherNode: otherNode, outside: outside,
		program: sample(t), gates: filepath.Join(cluster.Dir, "shared"),
	}
	c.noError(os.MkdirAll(c.gates, 0o755))
	c.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: client},
  spec: {nodeName: ` + clientNode + `, containers: [{name: main, command: [sleep, "` + holderSeconds + `"]}]}}`)
	c.awaitReadyOn("client", clientNode)
	c.clientPod = c.podNamespace(clientNode, holderSeconds)
	return c
}

// podNamespace returns the network namespace of the process on a node that has the given argument.
func (c *Cluster) podNamespace(node, argument string) netns.NsHandle {
	c.t.Helper()
	for _, p := range c.net.Processes(c.hostName(node)) {
		if slices.Contains(p.Argv, argument) {
			ns, err := netns.GetFromPid(p.PID)
			c.noError(err)
			c.t.Cleanup(func() { ns.Close() })
			return ns
		}
	}
	c.t.Fatalf("no process on %s has the argument %s", node, argument)
	return netns.None()
}

// startConnectionTest makes the test parallel. node-1 has the client, and node-2 gets the pods that
// move.
func startConnectionTest(t *testing.T, nodes int) *connectionTest {
	t.Helper()
	Binary(t)
	t.Parallel()
	return newConnectionTest(t, Start(t, nodes, OnHosts(t, nodes)), "node-1", "node-2", "coordinator")
}

func (c *connectionTest) await(what string, cond func() bool) {
	c.t.Helper()
	if !poll(connectionPatience, slowPoll, cond) {
		c.dump()
		c.t.Fatalf("timed out: %s", what)
	}
}

func (c *connectionTest) awaitReadyOn(name, node string) {
	c.t.Helper()
	c.await(name+" is ready on "+node, func() bool {
		p := c.Pod(name)
		return p.Ready() && p.Spec.NodeName == node
	})
}

func (c *connectionTest) awaitUnreadyOn(name, node string) {
	c.t.Helper()
	c.await(name+" runs on "+node+", but is unready", func() bool {
		p := c.Pod(name)
		return p.Status.Phase == "Running" && !p.Ready() && p.Spec.NodeName == node
	})
}

func (c *connectionTest) setReady(name, node string, ready bool) {
	c.t.Helper()
	gate := filepath.Join(c.gates, name+"-"+node)
	if ready {
		c.noError(os.Remove(gate))
	} else {
		c.noError(os.WriteFile(gate, nil, 0o644))
	}
}

// serve starts a server on a node. It can move only to c.otherNode. A server whose name begins with
// "host" uses the node's network.
func (c *connectionTest) serve(name, class, node string) heldServer {
	c.t.Helper()
	c.servers++
	c.Muster("label", "node", node, name+"=fits")
	c.Apply(fmt.Sprintf(`apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec:
  type: NodePort
  clusterIP: 10.96.0.2%[2]d
  sessionAffinity: ClientIP
  selector: {app: %[1]s}
  ports: [{port: 80, targetPort: 808%[2]d, nodePort: 3008%[2]d}]
---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: %[1]s}, annotations: {muster.dev/failover: %[3]s}}
spec:
  hostNetwork: %[4]t
  nodeSelector: {%[1]s: fits}
  terminationGracePeriodSeconds: 600
  volumes: [{name: gates, hostPath: {path: %[5]s}}]
  containers:
  - name: main
    command: [%[6]s, web]
    ports: [{containerPort: 808%[2]d, hostPort: 808%[2]d}]
    env: [{name: PORT, value: "808%[2]d"}, {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
    volumeMounts: [{name: gates, mountPath: %[5]s, readOnly: true}]
    readinessProbe: {exec: {command: [sh, -c, "test ! -e %[5]s/%[1]s-$NODE"]}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 1}
    lifecycle: {preStop: {exec: {command: [sh, -c, "test %[1]s != terminating || sleep 600"]}}}
`, name, c.servers, class, strings.HasPrefix(name, "host"), c.gates, c.program))
	c.awaitReadyOn(name, node)
	c.Muster("label", "node", c.otherNode, name+"=fits", "--overwrite")
	return heldServer{name, c.servers}
}

// dial connects from a host, or from the client pod if from is "pod".
func (c *connectionTest) dial(from, address string) (conn net.Conn, err error) {
	connect := func() error {
		dialer := net.Dialer{Timeout: 5 * time.Second, KeepAlive: -1} // a keepalive would hide that a waiting client hangs
		conn, err = dialer.Dial("tcp4", address)
		return err
	}
	if from == "pod" {
		err = network.InNamespace(c.clientPod, connect)
	} else {
		err = c.net.Do(c.hostName(from), connect)
	}
	if err == nil {
		c.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

// hold adds a connection that has served one request.
func (c *connectionTest) hold(held heldConnections, from, what, address string) {
	c.t.Helper()
	path := fmt.Sprintf("from %s to %s (%s)", from, what, address)
	c.await("a connection works "+path, func() bool {
		conn, err := c.dial(from, address)
		held[path] = conn
		return err == nil && getOver(conn) == nil
	})
}

func (c *connectionTest) podAddress(s heldServer) string {
	return fmt.Sprintf("%s:808%d", c.Pod(s.name).Status.PodIP, s.number)
}

func (c *connectionTest) nodePort(s heldServer, node string) string {
	return fmt.Sprintf("%s:3008%d", c.host(node), s.number)
}

// connect opens a connection to each server on each kind of path.
func (c *connectionTest) connect(servers ...heldServer) heldConnections {
	c.t.Helper()
	held := heldConnections{}
	for _, s := range servers {
		for what, address := range map[string]string{
			"the cluster IP":           fmt.Sprintf("10.96.0.2%d:80", s.number),
			"the own address":          c.podAddress(s),
			"the host port":            fmt.Sprintf("%s:808%d", c.host(c.Pod(s.name).Spec.NodeName), s.number),
			"the local node port":      c.nodePort(s, c.clientNode),
			"another node's node port": c.nodePort(s, c.otherNode),
		} {
			c.hold(held, "pod", what+" of "+s.name, address)
			c.hold(held, c.clientNode, what+" of "+s.name, address)
		}
		c.hold(held, c.outside, "the node port of "+s.name, c.nodePort(s, c.clientNode))
	}
	return held
}

// mustEnd checks that each client gets an error, although it only waits.
func (c *connectionTest) mustEnd(held heldConnections) {
	c.t.Helper()
	start := time.Now()
	for path, conn := range held {
		_ = conn.SetDeadline(time.Now().Add(max(time.Second, 20*time.Second-time.Since(start))))
		_, err := conn.Read([]byte{0})
		if !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.ECONNABORTED) {
			c.t.Errorf("the connection %s has not ended: %v", path, err)
		}
	}
}

func (c *connectionTest) mustSurvive(event string, held heldConnections) {
	c.t.Helper()
	time.Sleep(survivalTime)
	for path, conn := range held {
		if err := getOver(conn); err != nil {
			c.t.Errorf("the connection %s has not survived %s: %v", path, event, err)
		}
	}
}

func (c *connectionTest) crash(server string) {
	c.t.Helper()
	c.signal(syscall.SIGKILL, c.Process(server).Pid())
	c.Process(server).Wait(c.t, connectionPatience)
}

func (c *connectionTest) awaitNodes(ready int) {
	c.t.Helper()
	c.await(fmt.Sprint(ready, " nodes are Ready"), func() bool { return len(c.ReadyNodes()) == ready })
}

func TestOnHostsAPowerLossEndsOnlyTheConnectionsToReplacedPods(t *testing.T) {
	c := startConnectionTest(t, 3)
	fast := c.serve("fast", "fast", "node-3")
	host := c.serve("host", "fast", "node-3")
	dead := c.connect(fast, host)
	inPod := heldConnections{}
	c.hold(inPod, "pod", "the own address", c.podAddress(fast))
	c.hold(inPod, "pod", "the lost node's node port", c.nodePort(fast, "node-3"))
	sending := c.connect(fast)
	alive := c.connect(c.serve("unready", "fast", "node-2"), c.serve("terminating", "fast", "node-2"))
	c.setReady("unready", "node-2", false)
	c.Muster("delete", "pod", "terminating", "--wait=false")
	c.awaitUnreadyOn("unready", "node-2")

	c.setReady("fast", "node-2", false) // its Service has no endpoint when the connections end
	c.KillMachine("node-3")
	for _, conn := range sending {
		_ = conn.SetDeadline(time.Time{})
		fmt.Fprint(conn, "GET")
	}
	c.awaitUnreadyOn("fast", "node-2")
	c.mustEnd(dead)
	c.mustEnd(sending)
	for path, conn := range inPod {
		_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
		if _, err := conn.Read([]byte{0}); !errors.Is(err, syscall.ECONNABORTED) {
			t.Errorf("the socket %s was not closed: %v", path, err)
		}
	}

	c.setReady("fast", "node-2", true)
	c.awaitReadyOn("fast", "node-2")
	maps.Copy(alive, c.connect(fast))
	c.crash("node-1")
	c.StartAgent("node-1")
	c.awaitNodes(2)
	c.mustSurvive("a failover and an agent's restart", alive)
}

func TestOnHostsAnInstanceThatStillServesKeepsItsConnectionsUntilItsReplacementIsReady(t *testing.T) {
	c := startConnectionTest(t, 3)
	replaced := c.connect(c.serve("fast", "fast", "node-3"))
	staying := c.connect(c.serve("stay", "stay", "node-3"))
	c.setReady("fast", "node-2", false)
	c.crash("node-3")
	c.awaitUnreadyOn("fast", "node-2")
	c.crash("coordinator")
	c.StartCoordinator()
	c.awaitNodes(2)
	c.mustSurvive("a move and a new leader", replaced)

	c.setReady("fast", "node-2", true)
	c.awaitReadyOn("fast", "node-2")
	c.mustEnd(replaced)
	c.mustSurvive("the failover of its neighbor", staying)
}

func TestOnHostsAFirewallThatBlocksOnlyMustersPortsEndsNoConnectionUntilTheReplacementIsReady(t *testing.T) {
	onlyInSoak(t)
	s := startSwitched(t, switchedConfig{nodes: 3})
	c := newConnectionTest(t, s.Cluster, "node-1", "node-2", "coordinator")
	held := c.connect(c.serve("fast", "fast", "node-3"))
	c.setReady("fast", "node-2", false)
	s.awaitTestedPaths()
	s.net.SetFirewall(
		dropGuardPort("node-3"),
		simhost.Rule{From: "node-3", Protocol: syscall.IPPROTO_TCP, Port: apiPort},
		simhost.Rule{To: "node-3", Protocol: syscall.IPPROTO_TCP, SourcePort: apiPort},
		simhost.Rule{To: "node-3", Protocol: syscall.IPPROTO_TCP, Port: agentGossipPort},
		simhost.Rule{To: "node-3", Protocol: syscall.IPPROTO_UDP, Port: agentGossipPort},
	)
	c.awaitUnreadyOn("fast", "node-2")
	c.mustSurvive("a move", held)
	c.setReady("fast", "node-2", true)
	c.awaitReadyOn("fast", "node-2")
	c.mustEnd(held)
}

// The client's agent misses the failover. When it returns, one address has both dead and live
// connections.
func TestOnHostsALateAgentSparesTheConnectionsOfANewPodWithTheSameAddress(t *testing.T) {
	onlyInSoak(t)
	c := startConnectionTest(t, 4)
	old := c.serve("old", "fast", "node-3")
	address := c.Pod("old").Status.PodIP
	dead := c.connect(old)
	maps.DeleteFunc(dead, func(path string, _ net.Conn) bool { return !strings.HasPrefix(path, "from pod") })
	hungAgent.begin(c.Cluster, "node-1")
	rebootedMachine.begin(c.Cluster, "node-3")
	c.awaitReadyOn("old", "node-2")
	rebootedMachine.end(c.Cluster, "node-3")
	c.awaitNodes(3)
	time.Sleep(network.ReuseDelay + survivalTime)
	heir := c.serve("heir", "fast", "node-3")
	if got := c.Pod("heir").Status.PodIP; got != address {
		t.Fatalf("the new pod has the address %s, want %s", got, address)
	}
	alive := heldConnections{}
	c.hold(alive, "pod", "the new pod", c.podAddress(heir))
	c.hold(alive, "node-1", "the new pod", c.podAddress(heir))
	hungAgent.end(c.Cluster, "node-1")
	c.mustEnd(dead)

	maps.Copy(alive, c.connect(heir))
	c.crash("node-1")
	c.StartAgent("node-1")
	c.awaitNodes(4)
	c.mustSurvive("the news of the old pod", alive)
}

func TestOnHostsAnAgentThatWasDownEndsTheConnectionsToADeletedNode(t *testing.T) {
	onlyInSoak(t)
	c := startConnectionTest(t, 4)
	dead := c.connect(c.serve("fenced", "fenced", "node-3"))
	c.crash("node-1")
	c.KillMachine("node-3")
	c.awaitReadyOn("fenced", "node-2")
	c.Muster("delete", "node", "node-3", "--force")
	c.StartAgent("node-1")
	c.mustEnd(dead)
}

// The client's agent keeps its session, and the replacement is ready. So only the freeze protects
// the connections.
func TestOnHostsConnectionsSurviveAFreezeAndEndAfterIt(t *testing.T) {
	onlyInSoak(t)
	c := startConnectionTest(t, 5)
	held := c.connect(c.serve("fast", "fast", "node-3"))
	c.serve("stay", "stay", "node-3") // failover freezes only while a lost node has pods
	c.setReady("fast", "node-2", false)
	c.crash("node-3")
	c.awaitUnreadyOn("fast", "node-2")
	c.crash("node-4")
	c.crash("node-5")
	c.await("failover is frozen", func() bool {
		out, _ := c.Try("status")
		return strings.Contains(strings.ToLower(out), "frozen")
	})
	c.setReady("fast", "node-2", true)
	c.awaitReadyOn("fast", "node-2")
	c.mustSurvive("a freeze", held)
	c.Muster("resume")
	c.mustEnd(held)
}

func TestOnHostsTheLossOfTheLeadersMachineEndsOnlyTheConnectionsToIt(t *testing.T) {
	onlyInSoak(t)
	m := startThreeMachines(t, machinesConfig{})
	leader := m.awaitHealthy()
	c := newConnectionTest(t, m.Cluster, nodeName((leader+1)%3), nodeName((leader+2)%3), outsideHost)
	dead := c.connect(c.serve("fast", "fast", nodeName(leader)), c.serve("fenced", "fenced", nodeName(leader)))
	alive := c.connect(c.serve("other", "fast", c.otherNode))
	m.powerOff(leader)
	c.awaitReadyOn("fenced", c.otherNode)
	c.mustEnd(dead)
	c.mustSurvive("a takeover", alive)
}

func TestOnHostsAPartitionEndsOnlyTheConnectionsToThePodsThatMove(t *testing.T) {
	onlyInSoak(t)
	s := startSwitched(t, switchedConfig{nodes: 4})
	c := newConnectionTest(t, s.Cluster, "node-1", "node-2", "coordinator")
	dead := c.connect(c.serve("fast", "fast", "node-4"))
	staying := c.connect(c.serve("stay", "stay", "node-4"))
	s.awaitTestedPaths()
	s.net.SetFirewall(s.isolate("node-4")...)
	c.awaitReadyOn("fast", "node-2")
	c.mustEnd(dead)
	s.net.SetFirewall()
	c.awaitNodes(4)
	c.mustSurvive("a partition", staying)
}
