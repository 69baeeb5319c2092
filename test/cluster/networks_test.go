package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/test/bench/simhost"
)

// tutorialMachines are the machines of docs/tutorials/set-up-a-cluster.md.
var tutorialMachines = []string{"m1", "m2", "m3"}

// The shapes run one after another, so that they leave the CPU to the tests with time bounds.
func TestOnHostsTheTutorialGivesAWorkingPodNetworkOnEachShape(t *testing.T) {
	Binary(t)
	t.Parallel()
	smallMTUs := map[string]int{"m1": 1280, "m2": 1280, "m3": 1280}
	mixedMTUs := map[string]int{"m1": 9000, "m2": 1450, "m3": 1280}
	for _, tc := range []struct {
		name   string
		fabric simhost.Fabric
		// advertisers are the machines whose command gets --advertise.
		advertisers []string
		inCI        bool
	}{
		{name: "flat", fabric: simhost.Fabric{Shape: simhost.Flat}},
		{name: "filtered", fabric: simhost.Fabric{Shape: simhost.Filtered}},
		{name: "routed", fabric: simhost.Fabric{Shape: simhost.Routed, MTU: 1450}, inCI: true},
		// A veth pair passes up to 64 KiB of TCP at once. The cables of Delays have no offloads, so
		// each frame must fit.
		{name: "routed with MTU 1280", fabric: simhost.Fabric{Shape: simhost.Routed, HostMTU: smallMTUs, Delays: true}},
		{name: "routed with mixed MTUs", fabric: simhost.Fabric{Shape: simhost.Routed, HostMTU: mixedMTUs, Delays: true}},
		{name: "routed with mixed MTUs and offloads", fabric: simhost.Fabric{Shape: simhost.Routed, HostMTU: mixedMTUs}},
		{name: "zones", fabric: simhost.Fabric{Shape: simhost.Zones}},
		{name: "two_nics", fabric: simhost.Fabric{Shape: simhost.TwoNICs}, advertisers: []string{"m1"}},
		{name: "nat", fabric: simhost.Fabric{Shape: simhost.NAT}, advertisers: tutorialMachines},
		{name: "wireguard", fabric: simhost.Fabric{Shape: simhost.WireGuard}, advertisers: tutorialMachines},
		{name: "tailscale", fabric: simhost.Fabric{Shape: simhost.Tailscale}, advertisers: tutorialMachines},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if !tc.inCI {
				onlyInSoak(t)
			}
			tc.fabric.StrictReversePath = true
			m := installMachines(t, tc.fabric, append(slices.Clone(tutorialMachines), outsideHost)...)
			m.followTutorial(tc.advertisers)
			pods := m.startMirrorPods(tutorialMachines...)
			for _, path := range m.serveMirrors(pods) {
				m.mustCarryLargeRequests(path)
			}
			for _, pod := range pods {
				m.eventuallyPrints(mirrorClusterIP, "exec", pod.name, "--", "getent", "hosts", "mirror")
			}
			m.Eventually(machinesPatience, "no node has NetworkBlocked", func() bool {
				return !strings.Contains(m.Muster("get", "nodes", "-o", `jsonpath={..conditions[?(@.status=="True")].type}`), "NetworkBlocked")
			})
		})
	}
}

// followTutorial does steps 2 and 3 of the tutorial.
func (m installed) followTutorial(advertisers []string) {
	m.t.Helper()
	setUp := func(host, command string) {
		if slices.Contains(advertisers, host) {
			command += " --advertise " + m.host(host)
		}
		output := m.sh(host, command)
		m.t.Logf("%s:\n%s", host, output)
		if strings.Contains(output, "WARNING paths") {
			m.t.Errorf("%s warns about the paths of a healthy network", host)
		}
	}
	setUp("m1", "muster init")
	join := strings.TrimSpace(m.Muster("token", "create", "--role", "coordinator", "--uses", "2", "--print-join-command"))
	setUp("m2", join)
	setUp("m3", join)
	for _, host := range tutorialMachines {
		got := m.Muster("get", "node", host, "-o", "jsonpath={.status.addresses[0].address}")
		if strings.TrimSpace(got) != m.host(host) {
			m.t.Errorf("%s has the address %s, want %s", host, got, m.host(host))
		}
	}
}

const (
	mirrorClusterIP = "10.96.0.80"
	// mirrorSeconds is the argument of sleep in the mirror pods, by which a test finds their
	// network namespaces.
	mirrorSeconds  = "8000000"
	mirrorManifest = `apiVersion: v1
kind: Service
metadata: {name: mirror}
spec:
  type: NodePort
  clusterIP: ` + mirrorClusterIP + `
  selector: {app: mirror}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: mirror}
spec:
  selector: {matchLabels: {app: mirror}}
  template:
    metadata: {labels: {app: mirror}}
    spec: {containers: [{name: main, command: [sleep, "` + mirrorSeconds + `"]}]}
`
)

// networkStack is the network namespace of a host or a pod. The test opens its own sockets there.
type networkStack struct {
	name, address string
	// enter calls a function inside the namespace.
	enter func(func() error) error
}

func (c *Cluster) stackOfHost(host string) networkStack {
	hosts := c.net
	return networkStack{host, c.host(host), func(f func() error) error { return hosts.Do(host, f) }}
}

func (s networkStack) String() string { return fmt.Sprintf("%s (%s)", s.name, s.address) }

func (s networkStack) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	err = s.enter(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// listen listens on the port 8080 until the test ends.
func (s networkStack) listen(t testing.TB) (l net.Listener) {
	t.Helper()
	err := s.enter(func() (err error) {
		l, err = net.Listen("tcp4", ":8080")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// startMirrorPods starts a Service with an idle pod on each of the nodes, which must be all nodes.
// The result has their order.
func (c *Cluster) startMirrorPods(nodes ...string) (stacks []networkStack) {
	c.t.Helper()
	c.Apply(mirrorManifest)
	ready := map[string]Pod{}
	c.Eventually(machinesPatience, "each node has a ready pod", func() bool {
		for _, pod := range c.Pods("app=mirror") {
			if pod.Ready() {
				ready[pod.Spec.NodeName] = pod
			}
		}
		return len(ready) == len(nodes)
	})
	for _, node := range nodes {
		host := c.stackOfHost(node)
		ns := c.podNamespace(node, mirrorSeconds)
		stacks = append(stacks, networkStack{ready[node].Metadata.Name, ready[node].Status.PodIP, func(f func() error) error {
			return host.enter(func() error {
				if err := netns.Set(ns); err != nil {
					return err
				}
				return f()
			})
		}})
	}
	return stacks
}

// mirrorPath is one way from a client to servers that return the body of each request.
type mirrorPath struct {
	kind string
	from networkStack
	to   string
	// servers is the number of servers behind the address.
	servers int
	// keepsSource means that the server must see the client's own address.
	keepsSource bool
}

func (p mirrorPath) String() string { return fmt.Sprintf("%s, from %s to %s", p.kind, p.from, p.to) }

// serveMirrors starts a server in each pod and on each node, and returns all paths to them.
func (m installed) serveMirrors(pods []networkStack) (paths []mirrorPath) {
	var nodes []networkStack
	for _, host := range tutorialMachines {
		nodes = append(nodes, m.stackOfHost(host))
	}
	for _, stack := range slices.Concat(pods, nodes) {
		go http.Serve(stack.listen(m.t), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body) // the client notices a short body
			client, _, _ := net.SplitHostPort(r.RemoteAddr)
			w.Header().Set("Client", client)
			w.Header().Set("Server", stack.name)
			w.Write(body)
		}))
	}
	// Node ports come first. Only their packets pass a third machine, and the kernels must not know
	// the MTUs of the paths yet.
	for _, node := range nodes {
		paths = append(paths, mirrorPath{kind: "node port", from: m.stackOfHost(outsideHost), to: node.address + ":30080", servers: len(pods)})
	}
	for i := range pods {
		paths = append(paths,
			mirrorPath{kind: "pod to Service", from: pods[i], to: mirrorClusterIP + ":80", servers: len(pods)},
			mirrorPath{kind: "node to Service", from: nodes[i], to: mirrorClusterIP + ":80", servers: len(pods)})
		for j := range pods {
			paths = append(paths, mirrorPath{kind: "pod to node", from: pods[i], to: nodes[j].address + ":8080", servers: 1})
			if i != j {
				paths = append(paths, mirrorPath{kind: "pod to pod", from: pods[i], to: pods[j].address + ":8080", servers: 1, keepsSource: true})
			}
		}
	}
	return paths
}

// request sends a body on a new connection, and checks the response. It returns the name of the
// server.
func (p mirrorPath) request(body []byte, timeout time.Duration) (server string, err error) {
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DialContext: p.from.dial, DisableKeepAlives: true}}
	response, err := client.Post("http://"+p.to, "application/octet-stream", bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	server = response.Header.Get("Server")
	got, err := io.ReadAll(response.Body)
	switch source := response.Header.Get("Client"); {
	case err != nil:
		return "", fmt.Errorf("after %d bytes from %s: %w", len(got), server, err)
	case !bytes.Equal(got, body):
		return "", fmt.Errorf("%s has returned another body, of %d bytes", server, len(got))
	case p.keepsSource && source != p.from.address:
		return "", fmt.Errorf("%s sees the client as %s", server, source)
	}
	return server, nil
}

// mustCarryLargeRequests checks that 30 of 30 requests work, with 200 kB in each direction. A node
// learns of endpoints a moment after they are ready, so it first waits until each server has
// answered an empty request.
func (m installed) mustCarryLargeRequests(path mirrorPath) {
	m.t.Helper()
	answered := map[string]bool{}
	var lastErr error
	allAnswer := poll(30*time.Second, time.Millisecond, func() bool {
		server, err := path.request(nil, 2*time.Second)
		if err != nil {
			lastErr = err
			return false
		}
		answered[server] = true
		return len(answered) == path.servers
	})
	if !allAnswer {
		m.t.Fatalf("%s: %d of %d servers answer: %v", path, len(answered), path.servers, lastErr)
	}
	body := make([]byte, 200_000)
	rand.Read(body)
	for i := range 30 {
		if _, err := path.request(body, 20*time.Second); err != nil {
			m.t.Errorf("%s: request %d: %v", path, i+1, err)
			return
		}
	}
}
