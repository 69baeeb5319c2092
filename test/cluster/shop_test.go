package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// serviceCluster is a cluster on simulated hosts, from which a test sends requests to Services.
type serviceCluster struct{ *Cluster }

// fetchFrom makes the given host send an HTTP GET request to the address, and returns the response
// body. It uses a new connection and does not retry.
func (c serviceCluster) fetchFrom(host, address string) (string, error) {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (conn net.Conn, err error) {
			err = c.net.Do(host, func() (err error) {
				conn, err = net.DialTimeout("tcp4", address, 3*time.Second)
				return err
			})
			if err == nil && retransmissions(conn) > 0 { // a short timeout would also count a stall of this process as a loss
				conn.Close()
				return nil, errors.New("a SYN was lost")
			}
			return conn, err
		},
	}}
	request, err := http.NewRequest(http.MethodGet, "http://"+address, nil)
	if err != nil {
		return "", err
	}
	request.Header.Set("Padding", strings.Repeat("x", 1200)) // a small request would pass a link with a wrong MTU
	resp, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	return string(page), err
}

func retransmissions(conn net.Conn) (n uint32) {
	if raw, err := conn.(*net.TCPConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				n = info.Total_retrans
			}
		})
	}
	return n
}

func (c serviceCluster) serviceField(name, path string) string {
	c.t.Helper()
	return strings.TrimSpace(c.Muster("get", "service", name, "-o", "jsonpath={.spec."+path+"}"))
}

func TestOnHostsTheShopWorksWithRealRedis(t *testing.T) {
	Binary(t)
	redis, err := exec.LookPath("redis-server")
	if err != nil {
		testenv.Unavailable(t, err)
	}
	t.Parallel()
	c, program := serviceCluster{Start(t, 3, OnHosts(t, 3))}, sample(t)
	text := repoFile(t, "deploy/examples/shop.yaml")
	manifest := strings.NewReplacer(
		"[sample, fake-redis]", "["+redis+`, --port, "6380", --protected-mode, "no", --save, ""]`, "[sample, ", "["+program+", ",
	).Replace(text)
	c.Apply(manifest)
	c.Eventually(60*time.Second, "the shop is ready", func() bool { return c.running("", 7) })
	if log := c.Muster("logs", c.Pods("app=redis")[0].Metadata.Name); !strings.Contains(log, "Redis version") {
		t.Fatalf("this is not redis: %s", log)
	}
	clusterIP, nodePort := c.serviceField("frontend", "clusterIP"), c.serviceField("frontend", "ports[0].nodePort")
	items := 0
	c.Eventually(10*time.Second, "the first page", func() bool {
		page, _ := c.fetchFrom("node-1", clusterIP+":80")
		_, err := fmt.Sscanf(page, "for sale: socks, hats\nitems in the cart: %d", &items)
		return err == nil
	})
	for i := range 12 {
		node := nodeName(i % 3)
		for from, address := range map[string]string{node: clusterIP + ":80", "coordinator": c.net.Address(node) + ":" + nodePort} {
			items++
			if page, err := c.fetchFrom(from, address); !strings.HasSuffix(page, fmt.Sprintf("cart: %d\n", items)) {
				t.Fatalf("%s from %s: %q, %v; want %d items", address, from, page, err, items)
			}
		}
	}
	c.Muster("exec", c.Pods("app=frontend")[0].Metadata.Name, "--", program, "get", "http://cart/")
	for _, same := range []string{manifest, c.Muster("get", "services", "-o", "yaml")} {
		if out, err := c.run(same, "diff", "-f", "-"); err != nil {
			t.Errorf("diff: %v\n%s", err, out)
		}
	}
}

// webBehindService is the manifest of a Deployment and its Service. The pods have no preStop hook,
// and close all connections on SIGTERM.
const webBehindService = `apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: web
        command: [%s, web]
        env: [{name: ROUND, value: "%d"}, {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 1}
`

// requestsDuring starts a request every 10 ms while the callback runs. The hosts take turns sending
// the requests. It returns the number of requests, and the errors keyed by the request's start
// time.
func (c serviceCluster) requestsDuring(address string, hosts []string, do func()) (sent int, failed map[time.Time]error) {
	return c.requestsEvery(10*time.Millisecond, address, hosts, do)
}

// requestsEvery is like requestsDuring, with another interval.
func (c serviceCluster) requestsEvery(
	interval time.Duration, address string, hosts []string, do func(),
) (sent int, failed map[time.Time]error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	failed = map[time.Time]error{}
	ctx, stop := context.WithCancel(c.t.Context())
	wg.Go(func() {
		for tick := time.Tick(interval); ctx.Err() == nil; <-tick {
			host, start := hosts[sent%len(hosts)], time.Now()
			sent++
			wg.Go(func() {
				if _, err := c.fetchFrom(host, address); err != nil {
					mu.Lock()
					defer mu.Unlock()
					failed[start] = fmt.Errorf("%s: %w", host, err)
				}
			})
		}
	})
	func() {
		defer wg.Wait()
		defer stop()
		do()
	}()
	return sent, failed
}

func (c serviceCluster) awaitAnswer(from, address, want string) {
	c.t.Helper()
	c.Eventually(60*time.Second, from+" gets "+want, func() bool {
		page, _ := c.fetchFrom(from, address)
		return strings.Contains(page, want)
	})
}

func TestOnHostsNoRequestFailsInRollingUpdatesOrACoordinatorRestart(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := serviceCluster{Start(t, 3, OnHosts(t, 3))}
	program := sample(t)
	nodes := []string{"node-1", "node-2", "node-3"}
	roll := func(round int) {
		c.Apply(fmt.Sprintf(webBehindService, program, round))
		c.Muster("rollout", "status", "deployment/web")
		c.Eventually(30*time.Second, "the old pods are gone", func() bool { return len(c.Pods("app=web")) == 3 })
	}
	roll(0)
	address := c.serviceField("web", "clusterIP") + ":80"
	for _, node := range nodes {
		c.awaitAnswer(node, address, "hello")
	}
	sent, failed := c.requestsDuring(address, nodes, func() {
		for round := range rounds(t) {
			if round == 1 {
				c.net.Kill("coordinator")
				c.Process("coordinator").Wait(t, 10*time.Second)
				c.net.Boot("coordinator")
				c.StartCoordinator()
			}
			roll(round + 1)
		}
	})
	t.Logf("%d updates, %d requests, %d failed", rounds(t), sent, len(failed))
	if len(failed) > 0 {
		t.Errorf("failed: %v", failed)
	}
}

// In "make soak", the test has a tight bound, and runs alone.
func TestOnHostsRequestsAvoidAKilledNode(t *testing.T) {
	Binary(t)
	if !soak(t) {
		t.Parallel()
	}
	c, program := serviceCluster{Start(t, 3, OnHosts(t, 3))}, sample(t)
	// Pin one pod to node-2 and another to node-3. The test kills node-3 in each round, so that
	// node must always have a pod.
	for _, node := range []string{"node-2", "node-3"} {
		c.Apply(strings.NewReplacer(
			"{name: web}\nspec:\n  replicas: 3", "{name: "+node+"}\nspec:\n  replicas: 1", "abels: {app: web", "abels: {app: web, at: "+node,
			"      containers:", "      nodeSelector: {kubernetes.io/hostname: "+node+"}\n      containers:",
		).Replace(fmt.Sprintf(webBehindService, program, 0)))
	}
	address := c.serviceField("web", "clusterIP") + ":80"
	// On a busy machine, a second agent may be late at the same time. The coordinator then suspects
	// its own network, and gives both nodes time to reconnect.
	limit := pick(t, 10*time.Second, 2*time.Second)
	for round := range pick(t, 1, rounds(t)) {
		if round > 0 {
			rebootedMachine.end(c.Cluster, "node-3")
			c.Muster("delete", "pods", "-l", "at=node-3") // replace the pods to reset their restart back-off
		}
		c.awaitAnswer("node-1", address, "on node-2")
		c.awaitAnswer("node-1", address, "on node-3")
		var killed time.Time
		sent, failed := c.requestsDuring(address, []string{"node-1", "node-2"}, func() {
			killed = time.Now()
			c.KillMachine("node-3")
			time.Sleep(limit + time.Second)
		})
		var last time.Duration
		for start := range failed {
			last = max(last, start.Sub(killed))
		}
		t.Logf("round %d: %d of %d requests failed; the last began %v after the kill", round+1, len(failed), sent, last.Round(time.Millisecond))
		if last > limit {
			t.Errorf("requests failed for %v, want at most %v", last, limit)
		}
	}
}
