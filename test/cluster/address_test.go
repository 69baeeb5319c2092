package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// greeterPod is the manifest of a pod that writes "ok" to each connection on port 8080. The format
// arguments are the pod name, the node name and the value of hostNetwork.
const greeterPod = `apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  hostNetwork: %t
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    command: [perl, -MIO::Socket::INET, -e, '$l = IO::Socket::INET->new(LocalPort => 8080, Listen => 256, ReuseAddr => 1) or die $!;
      while (1) { $c = $l->accept or next; print $c "ok"; close $c }']
`

// traffic opens 100 connections per second from a node to a pod and counts the failures.
type traffic struct {
	mu            sync.Mutex
	total, failed int
	// lastFailure is the start time of the latest failed connection.
	lastFailure time.Time
}

func (v *traffic) run(ctx context.Context, c *Cluster, from, to string) {
	var waiting sync.WaitGroup
	defer waiting.Wait()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		waiting.Go(func() {
			begun := time.Now()
			err := c.net.Do(from, func() error { return readGreeting(to + ":8080") })
			v.mu.Lock()
			defer v.mu.Unlock()
			v.total++
			if err != nil {
				v.failed++
				if begun.After(v.lastFailure) {
					v.lastFailure = begun
				}
			}
		})
	}
}

func readGreeting(address string) error {
	conn, err := net.DialTimeout("tcp4", address, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 2))
	return err
}

// downtime returns the time from start to the last failed connection. It also reports whether the
// failures have stopped.
func (v *traffic) downtime(start time.Time) (time.Duration, bool) {
	const calm = 2 * time.Second
	v.mu.Lock()
	defer v.mu.Unlock()
	// The failures have stopped if there was none for 2 s. Wait 1 s longer, because a dial takes
	// that long to time out.
	return v.lastFailure.Sub(start), time.Since(start) > calm+time.Second && time.Since(v.lastFailure) > calm+time.Second
}

func TestPodsAreReachableSoonAfterAddressChange(t *testing.T) {
	Binary(t)
	t.Parallel()
	// All servers must detect their own addresses. The coordinator has no default route. The agents
	// are given both the coordinator's current address and the address that it gets later.
	c := Start(t, 0, OnHosts(t, 3), WithLease(10*time.Second, 10*time.Second),
		WithCoordinator("--listen=:7700", "--http-listen=:0", "--gossip-listen=:0"))
	for i := range 3 {
		c.StartAgent(nodeName(i), "--join=10.80.0.55:7700", "--advertise=", "--gossip-listen=:0", "--http-listen=:0", "--guard-listen=:0")
	}
	c.Eventually(30*time.Second, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == 3 })
	c.Apply(fmt.Sprintf(greeterPod, "web", "node-1", false) + "---\n" + fmt.Sprintf(greeterPod, "hosted", "node-1", true))
	c.Eventually(30*time.Second, "the pods run", func() bool {
		a, b := c.Pod("web"), c.Pod("hosted")
		return a.Ready() && b.Ready()
	})
	before := c.instances("")

	var v traffic
	ctx, cancel := context.WithCancel(t.Context())
	var visiting sync.WaitGroup
	defer visiting.Wait()
	defer cancel()
	web := c.Pod("web").Status.PodIP
	visiting.Go(func() { v.run(ctx, c, "node-3", web) })

	type change struct{ host, to string }
	for _, changes := range [][]change{
		{{"node-1", "10.80.0.33"}},
		{{"node-2", "10.80.0.44"}, {"node-1", "10.80.0.3"}}, // node-1 takes node-2's old address
		{{"coordinator", "10.80.0.55"}},
	} {
		start := time.Now()
		for _, to := range changes {
			c.net.SetAddress(to.host, to.to)
		}
		var away time.Duration
		c.Eventually(30*time.Second, "requests succeed again", func() (calm bool) {
			away, calm = v.downtime(start)
			return calm
		})
		t.Logf("%v: requests failed until %v after the change", changes, max(0, away).Round(10*time.Millisecond))
		if away > 10*time.Second {
			t.Errorf("%v: requests failed until %v after the change, want at most 10s", changes, away)
		}
		for _, to := range changes {
			c.Eventually(20*time.Second, to.host+" is at "+to.to+" everywhere", func() bool { return isAt(c, to.host, to.to) })
		}
		c.Eventually(10*time.Second, "the hostNetwork pod has the node's address", func() bool {
			return c.Pod("hosted").Status.PodIP == c.net.Address("node-1")
		})
	}
	cancel()
	visiting.Wait()
	t.Logf("%d of %d requests failed", v.failed, v.total)
	if after := c.instances(""); after != before {
		t.Errorf("the pods were\n%sand are\n%s", before, after)
	}
}

// isAt reports whether a server's addresses.json, node status and gossip entry all use the given IP
// address.
func isAt(c *Cluster, name, address string) bool {
	at := []string{c.Address(name, "gossip"), c.Address(name, "http")}
	if name != "coordinator" {
		var n struct {
			Status struct {
				Addresses []struct{ Address string }
				Muster    struct{ Guard, Gossip, HTTP string }
			}
		}
		if c.JSON(&n, "get", "node", name) != nil || len(n.Status.Addresses) == 0 {
			return false
		}
		at = append(at, n.Status.Addresses[0].Address+":", n.Status.Muster.Guard, n.Status.Muster.Gossip, n.Status.Muster.HTTP)
	}
	var members struct {
		Items []struct{ Name, State, Address string }
	}
	if c.JSON(&members, "get", "members") != nil {
		return false
	}
	known := false
	for _, m := range members.Items {
		if m.State == "alive" && (m.Name == name || m.Name == name+"-"+name) { // coordinators are named coordinator-HOST
			known, at = true, append(at, m.Address)
		}
	}
	return known && !slices.ContainsFunc(at, func(s string) bool { return !strings.HasPrefix(s, address+":") })
}
