package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
)

const (
	// peerArg is the argument that makes the test binary call runPeer instead of running tests.
	peerArg  = "be-a-peer"
	peerPort = "8080"
	// peerHostPort is the hostPort of each pod that startPeers creates.
	peerHostPort = 18080
	// peerInterval is how often the test pods query each other. It is also the timeout of each
	// query.
	peerInterval = 200 * time.Millisecond
)

func init() {
	if len(os.Args) == 3 && os.Args[1] == peerArg {
		fmt.Fprintln(os.Stderr, runPeer(os.Args[2], os.Getenv("POD"), os.Getenv("IP")))
		os.Exit(1)
	}
}

// answers contains the results of one pod's queries, by the address of the queried pod. Each value
// is the source address that the queried pod saw, or an error message.
type answers map[string]string

// runPeer is the main function of a test pod. It replies to each connection with the client's
// source address. It also writes its own address to DIR/NAME.address, polls all pods listed in DIR,
// and writes the results to DIR/NAME.answers.
func runPeer(dir, name, addr string) error {
	l, err := net.Listen("tcp4", ":"+peerPort)
	if err != nil {
		return err
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
			fmt.Fprint(c, host)
			c.Close()
		}
	}()
	if err := replace(filepath.Join(dir, name+".address"), []byte(addr)); err != nil {
		return err
	}
	for {
		peers, err := addresses(dir)
		if err != nil {
			return err
		}
		got := answers{}
		var mu sync.Mutex
		var all sync.WaitGroup
		for _, peer := range peers {
			all.Go(func() {
				output := queryPeer(peer)
				mu.Lock()
				defer mu.Unlock()
				got[peer] = output
			})
		}
		all.Wait()
		b, err := json.Marshal(got)
		if err == nil {
			err = replace(filepath.Join(dir, name+".answers"), b)
		}
		if err != nil {
			return err
		}
		time.Sleep(peerInterval)
	}
}

func addresses(dir string) ([]string, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.address"))
	if err != nil {
		return nil, err
	}
	var all []string
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			return nil, err
		}
		all = append(all, string(b))
	}
	return all, nil
}

func queryPeer(peer string) string {
	c, err := net.DialTimeout("tcp4", net.JoinHostPort(peer, peerPort), peerInterval)
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(peerInterval)) // cannot fail on an open socket
	b, err := io.ReadAll(c)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// replace writes a file atomically.
func replace(path string, b []byte) error {
	if err := os.WriteFile(path+".new", b, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// peers is a set of pods that poll each other.
type peers struct {
	c   *Cluster
	dir string
	// addrs maps pod names to IP addresses.
	addrs map[string]string
}

// startPeers starts a pod that executes runPeer on each node, and waits until all are ready.
func startPeers(c *Cluster) *peers {
	c.t.Helper()
	p := &peers{c: c, dir: filepath.Join(c.Dir, "shared"), addrs: map[string]string{}}
	if err := os.MkdirAll(p.dir, 0o777); err != nil {
		c.t.Fatal(err)
	}
	own, err := os.Executable()
	if err != nil {
		c.t.Fatal(err)
	}
	b, err := os.ReadFile(own)
	if err != nil {
		c.t.Fatal(err)
	}
	program := filepath.Join(p.dir, "peer")
	if err := os.WriteFile(program, b, 0o755); err != nil {
		c.t.Fatal(err)
	}
	nodes := c.ReadyNodes()
	for i, node := range nodes {
		c.Apply(fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata:
  name: peer-%d
  annotations: {muster.dev/failover: stay}
spec:
  terminationGracePeriodSeconds: 0
  nodeSelector: {kubernetes.io/hostname: %s}
  containers:
  - name: peer
    command: [%s, %s, %s]
    ports: [{containerPort: %[6]s, hostPort: %[7]d}]
    env:
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    volumeMounts:
    - {name: shared, mountPath: %[5]s}
  volumes:
  - {name: shared, hostPath: {path: %[5]s}}
`, i+1, node, program, peerArg, p.dir, peerPort, peerHostPort))
	}
	c.Eventually(20*time.Second, "every peer runs on its node", func() bool {
		for i, node := range nodes {
			pod := c.Pod(fmt.Sprintf("peer-%d", i+1))
			if pod.Status.PodIP == "" || pod.Spec.NodeName != node || !pod.Ready() {
				return false
			}
			p.addrs[pod.Metadata.Name] = pod.Status.PodIP
		}
		return true
	})
	return p
}

// answers returns the results of the named pod's latest queries to the other pods. It returns an
// error if the queries may have started before the given time.
func (p *peers) answers(name string, since time.Time) (answers, error) {
	path := filepath.Join(p.dir, name+".answers")
	fi, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if fi.ModTime().Before(since.Add(2 * peerInterval)) {
		return nil, errors.New("the results are stale")
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var a answers
	return a, json.Unmarshal(b, &a)
}

// failures describes the pod-to-pod queries that failed, or returns "" if all succeeded. A query
// also counts as failed if it ran before the given time, or if its source address was rewritten.
func (p *peers) failures(since time.Time) string {
	var b strings.Builder
	for name, own := range p.addrs {
		got, err := p.answers(name, since)
		if err != nil {
			fmt.Fprintf(&b, "%s: %v\n", name, err)
			continue
		}
		for other, addr := range p.addrs {
			if got[addr] != own {
				fmt.Fprintf(&b, "%s (%s) queried %s (%s) and got %q\n", name, own, other, addr, got[addr])
			}
		}
	}
	return b.String()
}

// mustReach waits until all pods in p can reach each other. Only requests that start after this
// call count.
func (p *peers) mustReach(within time.Duration, when string) {
	p.c.t.Helper()
	since, trouble := time.Now(), ""
	deadline := since.Add(within)
	for trouble = p.failures(since); trouble != ""; trouble = p.failures(since) {
		if time.Now().After(deadline) {
			p.c.dump()
			p.c.t.Fatalf("%s, not all reach each other within %v:\n%s", when, within, trouble)
		}
		time.Sleep(20 * time.Millisecond)
	}
	p.c.t.Logf("%s, all reach each other after %v", when, time.Since(since).Round(10*time.Millisecond))
}

// mustPublish checks that each pod's hostPort is reachable from another node, and that the pod sees
// the client's real address.
func (p *peers) mustPublish() {
	p.c.t.Helper()
	for i, to := range []string{"node-1", "node-2", "node-3"} {
		from := []string{"node-2", "node-3", "node-1"}[i]
		at := net.JoinHostPort(p.c.net.Address(to), strconv.Itoa(peerHostPort))
		var output string
		p.c.Eventually(10*time.Second, from+" gets a response from "+at, func() bool {
			err := p.c.net.Do(from, func() error {
				conn, err := net.DialTimeout("tcp4", at, time.Second)
				if err != nil {
					return err
				}
				defer conn.Close()
				if err := conn.SetDeadline(time.Now().Add(time.Second)); err != nil {
					return err
				}
				b, err := io.ReadAll(io.LimitReader(conn, 64))
				output = string(b)
				return err
			})
			return err == nil && output != ""
		})
		if want := p.c.net.Address(from); output != want {
			p.c.t.Errorf("at %s the peer saw %s, want %s", at, output, want)
		}
	}
}

// routeTimeout is the time allowed for routes to recover.
const routeTimeout = 5 * time.Second

func TestOnHostsPodsReachEachOtherWithoutNAT(t *testing.T) {
	Binary(t)
	t.Parallel()
	for mode, shape := range map[string]simhost.Shape{"vxlan": simhost.Filtered, "direct": simhost.Flat} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			testPodsReachEachOther(Start(t, 3, OnFabric(t, 3, simhost.Fabric{Shape: shape}), WithCoordinator("--pod-network", mode)))
		})
	}
}

func testPodsReachEachOther(c *Cluster) {
	p := startPeers(c)
	p.mustReach(20*time.Second, "at first")
	p.mustPublish()
	for _, tc := range []struct {
		what, after string
		begin, end  func()
	}{
		{"cut off", "healed", func() { c.net.Cut("node-2") }, func() { c.net.Heal("node-2") }},
		{"down inside", "up again", func() { c.net.LinkDown("node-2") }, func() { c.net.LinkUp("node-2") }},
	} {
		tc.begin()
		begun := time.Now()
		c.Eventually(routeTimeout, "no peer reaches the node that is "+tc.what, func() bool {
			return strings.Count(p.failures(begun), "queried peer-2") == 2
		})
		tc.end()
		p.mustReach(routeTimeout, tc.after)
	}
}
