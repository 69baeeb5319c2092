package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/outage"
	"github.com/musterhq/muster/test/bench/simhost"
)

func TestOnHostsClientsOfRealServersWorkAgainAfterAPowerLoss(t *testing.T) {
	Binary(t)
	t.Parallel()
	shared := t.TempDir()
	fabric := simhost.Fabric{Shape: simhost.Routed, MTU: 1450, StrictReversePath: true}
	c := Start(t, 4, OnFabric(t, 4, fabric), WithLease(10*time.Second, 10*time.Second), func(c *Cluster) {
		c.agentFlags = []string{"--shared-volume-dir", shared}
	})
	// While a headless Service has no pod, its clients end their search at the node's resolver. A
	// silent one would delay them by 4 s.
	startResolver(c, clientsNode)
	testPowerLosses(t, c, "coordinator", pick(t, 1, 10))
}

// The roles of the nodes in testPowerLosses.
const (
	// clientsNode runs the clients' pods, and receives the connections to node ports.
	clientsNode = "node-1"
	// survivorsNode runs the servers that never fail.
	survivorsNode = "node-2"
	// The other servers move between these two nodes, which lose power in turn.
	firstVictim, secondVictim = "node-3", "node-4"
)

// testPowerLosses runs PostgreSQL, Redis, nginx and their clients, and repeatedly powers the
// servers' machine off. The cluster needs four nodes on hosts, with a shared volume directory. The
// host outside must have no agent, and must reach the ports of clientsNode.
func testPowerLosses(t *testing.T, c *Cluster, outside string, losses int) {
	s := &clientScenario{serviceCluster: serviceCluster{c}, outside: outside, logs: t.TempDir(), postgresBin: postgresPrograms(t)}
	for _, program := range []string{"redis-server", "redis-cli", "/usr/sbin/nginx", "curl"} {
		needProgram(t, program)
	}
	s.noError(os.Chmod(s.logs, 0o777))
	s.seen.Path = filepath.Join(s.logs, "clients")
	s.startServers()
	s.startClients()
	s.awaitAnswers(s.clients)
	s.began = outage.Now()
	victims := []string{firstVictim, secondVictim}
	for round := range losses {
		s.losePower(victims[round%2])
	}
	s.judgeOutages()
	s.judgeErrors()
	s.judgeRows()
	s.judgeServerLogs()
}

// clientScenario is the state of testPowerLosses.
type clientScenario struct {
	serviceCluster
	outside     string
	postgresBin string
	// logs is the directory with the logs of the clients and the servers.
	logs    string
	clients []placedClient
	seen    outage.Log
	// idlePID is the process of the clients at idleOutside.
	idlePID int
	// began is when all clients had got their first answer.
	began  time.Duration
	losses []powerLoss
}

// powerLoss is one round. Its times are values of outage.Now.
type powerLoss struct {
	node string
	at   time.Duration
	// idleUntil is when the idle clients began to send again.
	idleUntil time.Duration
}

// clientPlace is where a client runs.
type clientPlace string

const (
	inPod         clientPlace = "pod"
	inHostNetwork clientPlace = "host-network"
	busyOutside   clientPlace = "outside"
	// idleOutside is like an unused connection in a pool. The client sends nothing until the
	// failover is over.
	idleOutside clientPlace = "idle-outside"
)

type placedClient struct {
	outage.Client
	place clientPlace
	// server is the workload whose replacement the client may need.
	server string
}

// clientsArg is the argument that runs the test binary as a group of clients.
const clientsArg = "muster-test-clients"

func init() {
	if len(os.Args) == 4 && os.Args[1] == clientsArg {
		fmt.Fprintln(os.Stderr, outage.Run(context.Background(), os.Args[2], os.Args[3]))
		os.Exit(1)
	}
}

func (s *clientScenario) nodePort(service string) string {
	return net.JoinHostPort(s.host(clientsNode), s.serviceField(service, "ports[0].nodePort"))
}

// planClients returns the clients of a server. Only those in a pod with its own network may just
// wait, because all others learn of a dead server at their next packet.
func (s *clientScenario) planClients(server debianServer) (clients []placedClient) {
	add := func(place clientPlace, protocol outage.Protocol, route, address string) {
		name := fmt.Sprintf("%s: %s to %s by %s", place, protocol, server.name, route)
		client := outage.Client{Name: name, Protocol: protocol, Address: address, Pause: 200 * time.Millisecond}
		clients = append(clients, placedClient{client, place, server.name})
	}
	clusterIP := net.JoinHostPort(s.serviceField(server.name, "clusterIP"), servicePort)
	headless := net.JoinHostPort(server.name+"-headless", server.port)
	nodePort := s.nodePort(server.name)

	add(inPod, server.sends, "new connections", clusterIP)
	clients[0].NewConnections = true
	for _, protocol := range []outage.Protocol{server.sends, server.waits} {
		if protocol != "" {
			add(inPod, protocol, "cluster IP", clusterIP)
			add(inPod, protocol, "headless name", headless)
		}
	}
	add(inHostNetwork, server.sends, "cluster IP", clusterIP)
	add(inHostNetwork, server.sends, "headless name", headless)
	add(busyOutside, server.sends, "node port", nodePort)
	add(idleOutside, server.sends, "node port", nodePort)
	if server.name == "nginx" {
		// This Service also has a pod that survives. Each client gets a random pod, so there are
		// several.
		for i := range 6 {
			add(inPod, server.sends, fmt.Sprint("a Service with two pods, ", i+1), net.JoinHostPort("all-nginx", servicePort))
		}
	}
	return clients
}

func (s *clientScenario) clientsAt(places ...clientPlace) []placedClient {
	return slices.DeleteFunc(slices.Clone(s.clients), func(c placedClient) bool { return !slices.Contains(places, c.place) })
}

func (s *clientScenario) startClients() {
	for _, server := range debianServers {
		s.clients = append(s.clients, s.planClients(server)...)
	}
	encode := func(place clientPlace) string {
		var clients []outage.Client
		for _, c := range s.clientsAt(place) {
			clients = append(clients, c.Client)
		}
		return outage.Encode(clients)
	}
	program, err := os.Executable()
	s.noError(err)
	for _, place := range []clientPlace{inPod, inHostNetwork} {
		s.Apply(fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: clients-%s}
spec:
  nodeName: %s
  hostNetwork: %t
  dnsPolicy: ClusterFirstWithHostNet
  volumes: [{name: program, hostPath: {path: %q}}, {name: logs, hostPath: {path: %q}}]
  containers:
  - name: main
    command: [/tmp/program, %s, /tmp/logs/clients, %q]
    volumeMounts: [{name: program, mountPath: /tmp/program}, {name: logs, mountPath: /tmp/logs}]
`, place, clientsNode, place == inHostNetwork, program, s.logs, clientsArg, encode(place)))
	}
	outside := &world{Cluster: s.Cluster, files: s.logs}
	outside.daemon(s.outside, program, clientsArg, s.seen.Path, encode(busyOutside))
	s.idlePID, _ = outside.daemon(s.outside, program, clientsArg, s.seen.Path, encode(idleOutside))
}

// losePower powers a machine off, and boots it when all clients work again. An earlier boot could
// help them, because the new kernel resets the old connections.
func (s *clientScenario) losePower(node string) {
	s.signal(syscall.SIGSTOP, s.idlePID)
	time.Sleep(rand.N(time.Second)) // a random point between two renewals of the lease
	loss := powerLoss{node: node, at: outage.Now()}
	rebootedMachine.begin(s.Cluster, node)
	s.awaitAnswers(s.clientsAt(inPod, inHostNetwork, busyOutside), node)
	loss.idleUntil = outage.Now()
	s.signal(syscall.SIGCONT, s.idlePID)
	s.awaitAnswers(s.clients, node)
	s.losses = append(s.losses, loss)

	rebootedMachine.end(s.Cluster, node)
	s.Eventually(time.Minute, node+" is Ready again", func() bool { return slices.Contains(s.ReadyNodes(), node) })
	time.Sleep(2 * time.Second) // the node's return must disturb no client, and start no second PostgreSQL
	s.awaitAnswers(s.clients)
}

// awaitAnswers waits until each client gets a new answer. A late answer from a dead node does not
// count.
func (s *clientScenario) awaitAnswers(clients []placedClient, deadNodes ...string) {
	s.t.Helper()
	const patience = 90 * time.Second
	since := outage.Now()
	var silent []string
	allAnswered := poll(patience, 200*time.Millisecond, func() bool {
		s.noError(s.seen.Read())
		silent = nil
		for _, c := range clients {
			history := s.seen.Clients[c.Name]
			answer := history.LastAnswer(outage.Now())
			if answer.At < since || slices.Contains(deadNodes, nodeOfInstance(answer.Server)) {
				silent = append(silent, c.Name+": "+describeLastEvent(history))
			}
		}
		return len(silent) == 0
	})
	if !allAnswered {
		s.t.Fatalf("%d of %d clients got no answer for %v:\n%s", len(silent), len(clients), patience, strings.Join(silent, "\n"))
	}
}

func describeLastEvent(h outage.History) string {
	if len(h) == 0 {
		return "has seen nothing"
	}
	last := h[len(h)-1]
	age := (outage.Now() - last.At).Round(time.Second)
	if last.Error != "" {
		return fmt.Sprintf("failed %v ago: %s", age, last.Error)
	}
	return fmt.Sprintf("hangs without an error; %s answered %v ago", last.Server, age)
}
