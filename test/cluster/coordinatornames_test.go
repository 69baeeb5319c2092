package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// As in the Helm chart, the coordinators advertise short names that need a search domain, and the
// agents are given only one of them.
func TestOnHostsCoordinatorNamesWorkAfterDNSHasDied(t *testing.T) {
	Binary(t)
	t.Parallel()
	const outpost, agent = "outpost", "node-1"
	hosts := simhosttest.New(t, machineName(0), machineName(1), machineName(2), outpost, agent, outsideHost)
	m := &machines{Cluster: create(t, ""), lastFlags: map[string][]string{}}
	m.net, m.clientAt = hosts, outsideHost
	dnsHangs := m.serveMachineNames(machineName(0), machineName(1), machineName(2), outpost, agent, outsideHost)
	startCoordinator := func(i int, flags ...string) {
		name := coordinatorName(i)
		m.hostOf[name] = machineName(i)
		m.runServer(name, flags, "coordinator", "--data-dir", m.coordinatorDir(i), "--name", name, "--advertise", machineName(i))
	}
	startAgent := func(name string, flags ...string) {
		m.runServer(name, flags, "agent", "--data-dir", m.dataDir(name), "--node", name, "--join", machineName(0)+":7700")
	}
	startCoordinator(0)
	m.await("the first coordinator has written client.yaml", func() bool {
		_, err := os.Stat(filepath.Join(m.coordinatorDir(0), "client.yaml"))
		return err == nil
	})
	m.copyClientConfig(0)
	token := m.token("--role", "coordinator", "--uses", "2")
	for i := 1; i < 3; i++ {
		startCoordinator(i, "--join", machineName(0)+":7700", "--token", token)
	}
	startAgent(agent, "--token", m.token(), "--images", "ignore", "--run-as", "root")
	startAgent(outpost, "--token", m.token("--role", "outpost"), "--outpost")
	m.await("the second and the third coordinator have a vote", func() bool {
		out, _ := m.Try("get", "coordinators")
		return len(lines(out, "Follower")) == 2
	})
	for _, server := range []string{agent, outpost, coordinatorName(1), coordinatorName(2)} {
		m.await(server+" has resolved all names", func() bool {
			data, _ := os.ReadFile(filepath.Join(m.dataDir(server), dnscache.File))
			return strings.Count(string(data), "machine-") == 3
		})
	}
	// afterFault waits until the agent and the outpost have each opened another session. That needs
	// a leader.
	afterFault := func(what string, fault func()) {
		t.Helper()
		sessions := func(server string) int { return len(m.logged(server, "session opened")) }
		m.await("both have a session", func() bool { return sessions(agent) > 0 && sessions(outpost) > 0 })
		ofAgent := sessions(agent)
		ofOutpost := sessions(outpost)
		began := time.Now()
		fault()
		m.await("both have a session after "+what, func() bool { return sessions(agent) > ofAgent && sessions(outpost) > ofOutpost })
		t.Logf("both have a session %v after %s", time.Since(began).Round(time.Millisecond), what)
	}
	afterFault("the loss of the leader and of DNS", func() {
		dnsHangs.Store(true)
		m.powerOff(0)
	})
	afterFault("a restart without DNS", func() {
		for _, server := range []string{agent, outpost, coordinatorName(1), coordinatorName(2)} {
			m.noError(m.Process(server).Signal(syscall.SIGKILL))
			m.Process(server).Wait(t, machinesPatience)
		}
		startCoordinator(1) // Raft must connect again
		startCoordinator(2)
		startAgent(agent)
		startAgent(outpost)
	})
}

// serveMachineNames makes the hosts use a DNS server that has the names of three machines. It hangs
// while the result is true.
func (m *machines) serveMachineNames(hosts ...string) *atomic.Bool {
	addresses := map[string]net.IP{}
	for i := range 3 {
		addresses[machineName(i)+".cluster.test."] = net.ParseIP(m.net.Address(machineName(i)))
	}
	var conn net.PacketConn
	m.noError(m.net.Do(outsideHost, func() (err error) {
		conn, err = net.ListenPacket("udp4", ":53")
		return err
	}))
	m.t.Cleanup(func() { conn.Close() })
	hangs := &atomic.Bool{}
	answer := func(w dns.ResponseWriter, query *dns.Msg) {
		if hangs.Load() {
			return
		}
		q := query.Question[0]
		response := new(dns.Msg).SetReply(query)
		response.Authoritative = true
		if ip := addresses[q.Name]; ip != nil && q.Qtype == dns.TypeA {
			response.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: ip}}
		}
		_ = w.WriteMsg(response) // the client repeats a lost query
	}
	go func() { _ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(answer)) }() // it ends when conn is closed
	file := filepath.Join(m.Dir, "resolv.conf")
	text := fmt.Sprintf("nameserver %s\nsearch other.test cluster.test\noptions ndots:5\n", m.net.Address(outsideHost))
	m.noError(os.WriteFile(file, []byte(text), 0o644))
	for _, host := range hosts {
		m.runOn(host, "mount", "--bind", file, "/etc/resolv.conf")
	}
	return hangs
}
