package cluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// lookupManifest has a pod whose containers resolve a Service and an outside name, and write the
// results to the directory %s.
const lookupManifest = `apiVersion: v1
kind: Service
metadata: {name: backend}
spec: {selector: {app: none}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, selector: {app: asker}}
---
apiVersion: v1
kind: Pod
metadata: {name: asker, labels: {app: asker}, annotations: {muster.dev/failover: stay}}
spec:
  hostname: first
  subdomain: peers
  hostAliases: [{ip: 192.0.2.9, hostnames: [nas]}]
  terminationGracePeriodSeconds: 1
  volumes: [{name: v, hostPath: {path: %s}}]
  containers:
  - name: glibc
    command: [sh, -c, 'until getent hosts first.peers; do sleep 0.1; done; exec /mnt/glibc loop backend outside.test >/mnt/udp.log']
    volumeMounts: &mounts [{name: v, mountPath: /mnt}]
  - name: glibc-tcp
    env: [{name: RES_OPTIONS, value: use-vc}]
    command: [sh, -c, 'until [ -s /mnt/udp.log ]; do sleep 0.1; done; exec /mnt/glibc loop backend outside.test >/mnt/tcp.log']
    volumeMounts: *mounts
  - name: musl
    command: [sh, -c, 'until [ -s /mnt/udp.log ]; do sleep 0.1; done; exec /mnt/musl loop backend outside.test >/mnt/musl.log']
    volumeMounts: *mounts
`

// "make soak" restarts the agent 20 times and kills it 5 times. Every second restart is an upgrade
// of the DNS server.
func TestPodResolvesNamesWhileItsAgentRestarts(t *testing.T) {
	t.Parallel()
	Binary(t)
	c := create(t, "", OnHosts(t, 1))
	dir := t.TempDir()
	limit := fmt.Sprint("-DLIMIT_MS=", pick(t, 2400, 1000)) // a lost query takes 2.5 s with musl, and 5 s with glibc
	for library, compiler := range map[string][]string{"glibc": {"gcc"}, "musl": {"musl-gcc", "-static"}} {
		needProgram(t, compiler[0])
		build := exec.Command(compiler[0], append(compiler[1:], limit, "-o", filepath.Join(dir, library), "testdata/lookup.c")...)
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	startResolver(c, "node-1")
	c.StartCoordinator()
	c.StartAgent("node-1")
	c.Apply(fmt.Sprintf(lookupManifest, dir))

	// awaitLookups waits until each container has made n more lookups, and fails at the first bad
	// one.
	awaitLookups := func(n int, when string) {
		t.Helper()
		count := func(log string) int {
			text, _ := os.ReadFile(filepath.Join(dir, log))
			if bad := strings.Trim(strings.ReplaceAll(string(text), "ok\n", ""), "ok"); bad != "" {
				t.Fatalf("%s, %s: %s", when, log, bad)
			}
			return strings.Count(string(text), "\n")
		}
		before := map[string]int{"udp.log": count("udp.log"), "tcp.log": count("tcp.log"), "musl.log": count("musl.log")}
		for log, had := range before {
			c.Eventually(time.Minute, "the pod resolves names "+when, func() bool { return count(log) >= had+n })
		}
	}
	awaitLookups(2, "at first")
	c.Eventually(30*time.Second, "the pod is ready", func() bool {
		p := c.Pod("asker")
		return p.Ready()
	})
	mustResolvePodNames(c)

	servers := func() []int {
		return c.find(func(argv []string) bool {
			return len(argv) > 1 && argv[1] == "dns-server" && mentions(argv, c.dataDir("node-1"))
		})
	}
	restart := func(s syscall.Signal, upgrade bool) {
		t.Helper()
		agent, old := c.Process("node-1"), servers()
		serving := func() int {
			log, _ := os.ReadFile(agent.Log)
			return strings.Count(string(log), "serving DNS")
		}
		before := serving()
		if err := agent.Signal(s); err != nil {
			t.Fatal(err)
		}
		agent.Wait(t, 30*time.Second)
		awaitLookups(pick(t, 6, 80), "after the agent was "+s.String())
		installed, _ := filepath.Glob(filepath.Join(c.dataDir("node-1"), "bin", "dns-*"))
		upgrade = upgrade && len(installed) == 1
		if upgrade { // the agent installs a new file, and takes the running one for outdated
			os.Remove(installed[0])
		}
		c.StartAgent("node-1")
		c.Eventually(30*time.Second, "the agent has one DNS server, which is new only after an upgrade", func() bool {
			now := servers()
			return serving() > before && len(now) == 1 && slices.Equal(now, old) != upgrade
		})
		awaitLookups(pick(t, 6, 40), "after the agent's start")
	}
	for i := range rounds(t) {
		restart(syscall.SIGTERM, i%2 == 0)
		if i%4 == 0 {
			restart(syscall.SIGKILL, false)
		}
	}
	if err := c.Process("coordinator").Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	restart(syscall.SIGKILL, true)
	restart(syscall.SIGTERM, false)
}

// mustResolvePodNames checks the names of the pod in lookupManifest with both C libraries.
func mustResolvePodNames(c *Cluster) {
	c.t.Helper()
	ip := c.Pod("asker").Status.PodIP
	dashed := strings.ReplaceAll(ip, ".", "-")
	want := strings.Repeat(ip+"\n", 4) + "192.0.2.9\n192.0.2.80\n"
	for _, library := range []string{"glibc", "musl"} {
		got := c.Muster("exec", "asker", "-c", library, "--", "/mnt/"+library, "once",
			"first", "first.peers", dashed+".peers", dashed+".default.pod.cluster.local", "nas", "outside.test")
		if got != want {
			c.t.Errorf("%s resolves the names to\n%swant\n%s", library, got, want)
		}
	}
	if got := c.Muster("exec", "asker", "-c", "glibc", "--", "hostname", "-f"); got != "first.peers.default.svc.cluster.local\n" {
		c.t.Errorf("the pod's full name is %q", got)
	}
}

// startResolver gives a host a resolver that knows only outside.test, and allows no caching. The
// search list is systemd-resolved's.
func startResolver(c *Cluster, host string) {
	var conn net.PacketConn
	if err := c.net.Do(host, func() (err error) {
		conn, err = net.ListenPacket("udp4", "127.0.0.53:53")
		return err
	}); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if q := query.Question[0]; q.Name != "outside.test." {
			reply.Rcode = dns.RcodeNameError
		} else if q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: net.IPv4(192, 0, 2, 80)}}
		}
		w.WriteMsg(reply)
	}))
	file := filepath.Join(c.Dir, "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver 127.0.0.53\nsearch .\n"), 0o644); err != nil {
		c.t.Fatal(err)
	}
	c.runOn(host, "mount", "--bind", file, "/etc/resolv.conf")
}
