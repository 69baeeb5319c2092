package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
)

// peer runs this package's program inside the test process. Pipes replace the program's stdin and
// stdout.
type peer struct {
	in    io.WriteCloser
	lines *bufio.Reader
	ended chan error
}

func start(t *testing.T, job string) *peer {
	t.Helper()
	in, stdin := io.Pipe()
	stdout, out := io.Pipe()
	p := &peer{in: stdin, lines: bufio.NewReader(stdout), ended: make(chan error, 1)}
	go func() {
		err := run(t.Context(), in, out)
		out.Close()
		p.ended <- err
	}()
	t.Cleanup(func() { stdin.Close() })
	if _, err := io.WriteString(stdin, job+"\n"); err != nil {
		t.Fatal(err)
	}
	return p
}

func (p *peer) receive(t *testing.T) map[string]int64 {
	t.Helper()
	line, err := p.lines.ReadBytes('\n')
	if err != nil {
		t.Fatalf("receive: %v", err)
	}
	var counts map[string]int64
	if err := json.Unmarshal(line, &counts); err != nil {
		t.Fatalf("receive %s: %v", line, err)
	}
	return counts
}

func (p *peer) query(t *testing.T) map[string]int64 {
	t.Helper()
	if _, err := io.WriteString(p.in, "\n"); err != nil {
		t.Fatal(err)
	}
	return p.receive(t)
}

// until waits until the kubelet's prober has made the given number of additional attempts with this
// result.
func (p *peer) until(t *testing.T, result string, more int64) {
	t.Helper()
	first := p.query(t) // the metrics are global, so they include earlier tests
	counts := first
	for deadline := time.Now().Add(30 * time.Second); counts[result]-first[result] < more; time.Sleep(50 * time.Millisecond) {
		counts = p.query(t)
		if time.Now().After(deadline) {
			t.Fatalf("still %v, at first %v", counts, first)
		}
	}
}

func TestProbesAndCountsEachPod(t *testing.T) {
	var mu sync.Mutex
	seen := map[string]int{}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		host, _, _ := net.SplitHostPort(r.Host)
		seen[host+r.URL.Path]++
	}))
	l, err := net.Listen("tcp4", "0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	s.Listener.Close()
	s.Listener = l
	s.Start()
	defer s.Close()
	p := start(t, fmt.Sprintf(`{"Kind":"http","Targets":3,"Period":1000000000,"Base":"127.90.0.1","Port":%d}`, l.Addr().(*net.TCPAddr).Port))
	if counts := p.receive(t); counts["pods"] != 3 {
		t.Fatalf("got %v, want 3 pods", counts)
	}
	p.until(t, "successful", 6)
	mu.Lock()
	defer mu.Unlock()
	for i := range 3 {
		if at := fmt.Sprintf("127.90.0.%d/ready/%d", i+1, i); seen[at] < 1 {
			t.Errorf("%s was never probed: %v", at, seen)
		}
	}
	p.in.Close()
	if err := <-p.ended; err != nil {
		t.Errorf("ended with %v, want nil as stdin has ended", err)
	}
}

func TestTCPProbeOfClosedPortFails(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	l.Close()
	p := start(t, fmt.Sprintf(`{"Kind":"tcp","Targets":1,"Period":1000000000,"Base":"127.0.0.1","Port":%d}`, port))
	if counts := p.receive(t); counts["pods"] != 1 {
		t.Fatalf("got %v, want one pod", counts)
	}
	p.until(t, "failed", 2)
}

func TestInvalidJobErrorNamesField(t *testing.T) {
	for _, c := range []struct{ job, want string }{
		{`{"Kind":"exec","Targets":1,"Period":1000000000,"Base":"127.0.0.1","Port":80}`, "kind"},
		{`{"Kind":"tcp","Targets":0,"Period":1000000000,"Base":"127.0.0.1","Port":80}`, "targets"},
		{`{"Kind":"tcp","Targets":1,"Period":1500000000,"Base":"127.0.0.1","Port":80}`, "period"},
		{`{"Kind":"tcp","Targets":1,"Period":1000000000,"Base":"127.0.0.1"}`, "port"},
		{`{"Kind":"tcp","Targets":1,"Period":1000000000,"Base":"::1","Port":80}`, "base"},
		{`{"Kind":"tcp","Slow":1}`, "Slow"},
	} {
		p := start(t, c.job)
		if err := <-p.ended; err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want an error that names %s", c.job, err, c.want)
		}
	}
}
