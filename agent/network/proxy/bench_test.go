package proxy

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
)

// numbered returns test Service number i, which has one TCP port and four endpoints on loopback.
// Increasing the shift argument by 1 replaces exactly one endpoint.
func numbered(i, shift int) *spec.ServiceRoute {
	var endpoints []*machine
	for n := range 4 {
		endpoints = append(endpoints, &machine{ip: fmt.Sprintf("127.%d.%d.%d", 1+i/256, i%256, 1+n+shift)})
	}
	s := service(fmt.Sprintf("10.96.%d.%d", i/256, i%256), endpoints...)
	s.Ports = []spec.RoutePort{{Name: "tcp", Protocol: "TCP", Port: 80}}
	return s
}

// withServices starts an agent, lets it write the nftables rules for n Services, and stops it. It
// returns the stopped agent.
func withServices(b *testing.B, n int) *agent {
	a := newAgent(newMachine(b, "127.0.0.1"), newClusterID(), "10.96.0.0/16", nil)
	var all []*spec.ServiceRoute
	for i := range n {
		all = append(all, numbered(i, 0))
	}
	a.set(all...)
	a.stop()
	return a
}

// withKubeProxy is like withServices, but the rules are written by kube-proxy (see
// test/bench/peers/kubelet/kubeproxy).
func withKubeProxy(b *testing.B, n int) *agent {
	a := withServices(b, 1) // adds the route to the service CIDR; the Service itself is not needed
	a.model.kernel.conn.FlushRuleset()
	check(b, a.model.kernel.conn.Flush())
	cmd := exec.Command(os.Getenv("MUSTER_KUBE_PROXY"))
	cmd.Env = append(os.Environ(), fmt.Sprint("MUSTER_PEER_SERVICES=", n))
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	a.do(func() { check(b, cmd.Run()) })
	return a
}

// BenchmarkConnect reports the median time of connect(2), which includes the handshake. The
// measurements of the cases are interleaved.
func BenchmarkConnect(b *testing.B) {
	type side struct {
		name, to           string
		services, listener int
		node               *agent
		took               []time.Duration
	}
	sides := []*side{
		{name: "direct", to: "127.1.0.1:8080", services: 1},
		{name: "1-service", to: "10.96.0.0:80", services: 1},
		{name: "5000-services", to: "10.96.9.0:80", services: 5000},
	}
	if os.Getenv("MUSTER_KUBE_PROXY") != "" {
		for _, s := range sides[1:] {
			sides = append(sides, &side{name: "kube-proxy-" + s.name, to: s.to, node: withKubeProxy(b, s.services)})
		}
	}
	socket := func() int {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
		check(b, errors.Join(err, unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})))
		return fd
	}
	for _, s := range sides {
		if s.node == nil {
			s.node = withServices(b, s.services)
		}
		s.node.do(func() { s.listener = socket() })
		defer unix.Close(s.listener)
		check(b, errors.Join(unix.Bind(s.listener, &unix.SockaddrInet4{Port: 8080}), unix.Listen(s.listener, 16)))
	}
	for b.Loop() {
		for _, s := range sides {
			s.node.do(func() {
				to := netip.MustParseAddrPort(s.to)
				fd := socket()
				start := time.Now()
				err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
				s.took = append(s.took, time.Since(start))
				check(b, err)
				peer, _, err := unix.Accept(s.listener)
				check(b, errors.Join(err, unix.Close(fd), unix.Close(peer)))
			})
		}
	}
	for _, s := range sides {
		slices.Sort(s.took)
		b.ReportMetric(float64(s.took[len(s.took)/2]), "ns/"+s.name)
	}
}

// BenchmarkWrite reports the CPU time of two operations: changing one endpoint, and checking the
// whole table as the agent does after a restart.
func BenchmarkWrite(b *testing.B) {
	cpu := func() int64 {
		var ts unix.Timespec
		check(b, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts))
		return ts.Nano()
	}
	for _, n := range []int{1, 5000} {
		p := withServices(b, n).model
		measure := func(name string, f func(i int) bool) {
			b.Run(fmt.Sprintf("%s/%d", name, n), func(b *testing.B) {
				before := cpu()
				for i := 1; b.Loop(); i++ {
					if !f(i) {
						b.Fatal("the rules were not written")
					}
				}
				b.ReportMetric(float64(cpu()-before)/float64(b.N), "cpu-ns/op")
			})
		}
		measure("change", func(i int) bool {
			p.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{{Name: "10.96.0.0"}: numbered(0, i%2)}})
			return p.applyPending()
		})
		measure("check", func(int) bool { return p.repair() == nil })
	}
}
