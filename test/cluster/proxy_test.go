package cluster

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

// proxyCluster is a cluster on simulated hosts, whose network state a test inspects.
type proxyCluster struct{ *Cluster }

// networkState lists a host's nftables tables, and the network interfaces and routes that muster
// has added.
func (c proxyCluster) networkState(host string) (found []string) {
	err := c.net.Do(host, func() error {
		tables, err := new(nftables.Conn).ListTables()
		for _, t := range tables {
			found = append(found, t.Name)
		}
		links, linkErr := netlink.LinkList()
		for _, l := range links {
			if strings.HasPrefix(l.Attrs().Name, "mu") {
				found = append(found, l.Attrs().Name)
			}
		}
		routes, routeErr := netlink.RouteList(nil, netlink.FAMILY_V4)
		for _, r := range routes {
			if r.Priority != 0 {
				found = append(found, r.Dst.String())
			}
		}
		return errors.Join(err, linkErr, routeErr)
	})
	if err != nil {
		found = append(found, err.Error())
	}
	return found
}

func (c proxyCluster) dialFrom(host, address string) (conn net.Conn, err error) {
	err = c.net.Do(host, func() error {
		conn, err = net.DialTimeout("tcp4", address, 5*time.Second)
		return err
	})
	return conn, err
}

func getOver(conn net.Conn) error {
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: web\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

func TestOnHostsServicesOutliveAgentsAndRemovedNodesKeepNoRules(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := proxyCluster{Start(t, 2, OnHosts(t, 2), WithLease(30*time.Second, 30*time.Second))}
	c.Apply(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.10, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  containers: [{name: web, command: [` + sample(t) + `, web]}]
`)
	const address = "10.96.0.10:80"
	open := map[string]net.Conn{}
	for _, node := range []string{"node-1", "node-2"} {
		c.Eventually(30*time.Second, "the Service answers on "+node, func() bool {
			var err error
			open[node], err = c.dialFrom(node, address)
			return err == nil
		})
		defer open[node].Close()
	}
	works := func() bool {
		for node, old := range open {
			fresh, err := c.dialFrom(node, address)
			if err == nil {
				err = errors.Join(getOver(old), getOver(fresh), fresh.Close())
			}
			if err != nil {
				t.Fatalf("from %s: %v", node, err)
			}
		}
		return true
	}
	stop := func(node string, s syscall.Signal) {
		if err := c.Process(node).Signal(s); err != nil {
			t.Fatal(err)
		}
		c.Process(node).Wait(t, 20*time.Second)
	}
	for _, s := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		for node := range open {
			stop(node, s)
			works()
			c.StartAgent(node)
			c.Throughout(1500*time.Millisecond, "connections work after the restart", works)
			c.Eventually(30*time.Second, "all nodes are Ready", func() bool { return works() && len(c.ReadyNodes()) == 2 })
		}
	}

	c.Muster("delete", "node", "node-2", "--force")
	c.Eventually(30*time.Second, "the deleted node's agent cleans up", func() bool { return len(c.networkState("node-2")) == 0 })

	cleanup := []string{c.bin, "agent", "cleanup", "--data-dir", c.dataDir("node-1")}
	if out, err := c.net.Run("node-1", cleanup...); err == nil || len(c.networkState("node-1")) == 0 {
		t.Errorf("cleanup ran next to a running agent: %s", out)
	}
	stop("node-1", syscall.SIGKILL)
	if out, err := c.net.Run("node-1", cleanup...); err != nil || len(c.networkState("node-1")) > 0 {
		t.Errorf("cleanup: %v %s; left: %v", err, out, c.networkState("node-1"))
	}
}

func TestOnHostsLastPodServesUntilItsReplacementIsReady(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := proxyCluster{Start(t, 2, OnHosts(t, 2), WithLease(30*time.Second, 30*time.Second))}
	c.Apply(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.10, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 60
      containers:
      - name: web
        command: [` + sample(t) + `, web]
        readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 1, periodSeconds: 1}
        lifecycle: {preStop: {sleep: {seconds: 50}}}
`)
	ready := func() string {
		return strings.TrimSpace(c.Muster("get", "endpoints", "web", "-o", "jsonpath={.subsets[*].addresses[*].targetRef.name}"))
	}
	get := func() error {
		for _, node := range []string{"node-1", "node-2"} {
			conn, err := c.dialFrom(node, "10.96.0.10:80")
			if err == nil {
				err = errors.Join(getOver(conn), conn.Close())
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	c.Eventually(30*time.Second, "the Service answers", func() bool { return get() == nil })
	old := ready()
	c.Muster("delete", "pod", old, "--wait=false")
	c.Eventually(30*time.Second, "another pod is ready", func() bool {
		if err := get(); err != nil {
			t.Fatalf("while the last pod terminates: %v", err)
		}
		pod := ready()
		return pod != "" && pod != old
	})
}

// watchRules returns two functions that inspect a node's nftables maps for Services. The first
// function reads the checksum of the maps, and the second counts their endpoints.
func (c proxyCluster) watchRules(node string) (checksum func() string, endpoints func() int) {
	var conn *nftables.Conn
	if err := c.net.Do(node, func() (err error) {
		conn, err = nftables.New(nftables.AsLasting())
		return err
	}); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = conn.CloseLasting() })
	table := &nftables.Table{Family: nftables.TableFamilyIPv4}
	for _, name := range c.networkState(node) {
		if strings.HasPrefix(name, "muster_services_") {
			table.Name = name
		}
	}
	list := func(set string) []nftables.SetElement {
		elements, err := conn.GetSetElements(&nftables.Set{Table: table, Name: set})
		if err != nil {
			c.t.Fatal(err)
		}
		return elements
	}
	return func() string { return fmt.Sprint(list("checksum")) }, func() int { return len(list("endpoints")) }
}

func TestOnHostsOneOf20000EndpointsChangesOnAllNodes(t *testing.T) {
	if rounds(t) < 20 {
		t.Skip("a measurement: set MUSTER_ROUNDS=20")
	}
	const services, nodes, changes = 5000, 3, 100
	c := proxyCluster{Start(t, nodes, OnHosts(t, nodes), WithLease(30*time.Second, 30*time.Second))}
	endpoints := func(i, last int) string {
		return fmt.Sprintf("---\napiVersion: v1\nkind: Endpoints\nmetadata: {name: s%d}\nsubsets: [{ports: [{port: 8080}], addresses: "+
			"[{ip: %[2]s.2}, {ip: %[2]s.3}, {ip: %[2]s.4}, {ip: %[2]s.%d}]}]\n", i, fmt.Sprintf("10.%d.%d", 200+i/256, i%256), last)
	}
	var manifest strings.Builder
	for i := range services {
		fmt.Fprintf(&manifest, "%s---\napiVersion: v1\nkind: Service\nmetadata: {name: s%d}\nspec: {ports: [{port: 80}]}\n", endpoints(i, 5), i)
		if i%250 == 249 {
			c.Apply(manifest.String())
			manifest.Reset()
		}
	}
	var checksums []func() string
	var agents []int
	for i := range nodes {
		checksum, count := c.watchRules(nodeName(i))
		c.Eventually(time.Minute, "the node has all endpoints", func() bool { return count() == 4*services })
		checksums, agents = append(checksums, checksum), append(agents, c.Process(nodeName(i)).Pid())
	}
	time.Sleep(4 * time.Second)

	var took []time.Duration
	begin, before := time.Now(), cpuTime(t, agents)
	for i := range changes {
		old, start := checksums[0](), time.Now()
		// Replace one of a Service's four endpoints. The new address sorts first, so all four
		// nftables map entries must change.
		c.Apply(endpoints(i*services/changes, 1))
		for slices.ContainsFunc(checksums, func(read func() string) bool { return read() == old }) {
			time.Sleep(time.Millisecond)
			if time.Since(start) > 10*time.Second {
				t.Fatal("the change has not reached all nodes")
			}
		}
		took = append(took, time.Since(start))
		time.Sleep(50 * time.Millisecond)
	}
	after := cpuTime(t, agents)
	time.Sleep(time.Since(begin))
	busy, idle := (after-before)/nodes/changes, (cpuTime(t, agents)-after)/nodes/changes
	slices.Sort(took)
	t.Logf("from the start of apply to all nodes: median %v, 95%% %v, longest %v", took[changes/2], took[changes*95/100], took[changes-1])
	t.Logf("an agent's CPU for a change: %v, after subtracting %v of an equally long idle time", busy-idle, idle)
}
