package cluster

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/test/bench/simhost"
)

// routed is a cluster of three machines, whose agents run without root. They reach the targets
// through Linux routers, with IPv4 and IPv6:
//
//	node-1 - edge 1 \
//	node-2 - edge 2 - core - last - targets
//	node-3 - edge 3 /
//
// node-3 is an outpost. The edges and the core share the bridge, so all nodes see the same address
// of the core.
type routed struct {
	*machines
	// world gives access to its helpers for hosts and checks.
	world               *world
	edges               []string
	core, last, targets string
}

// onLink returns the IPv4 and IPv6 address of one end of a link. The end 1 is nearer to the
// targets, and the end 2 to the nodes.
func onLink(link, end int) [2]string {
	return [2]string{fmt.Sprintf("10.81.%d.%d", link, end), fmt.Sprintf("fd81:%d::%d", link, end)}
}

// The links 1 to 3 are those of the nodes.
const coreLink, lastLink = 4, 5

// onBridge returns the IPv4 and IPv6 address of a router on the bridge.
func (r *routed) onBridge(host string) [2]string {
	return [2]string{r.host(host), "fd80::" + strings.TrimPrefix(r.host(host), "10.80.0.")}
}

func (r *routed) routers() []string { return append([]string{r.core, r.last}, r.edges...) }

func startRouted(t *testing.T) *routed {
	m := startFirstCoordinator(t, machinesConfig{fabric: simhost.Fabric{Shape: simhost.Flat}, spare: 6, onlyChat: true, timed: true})
	for _, program := range []string{"ip", "nft", "setpriv", "traceroute"} {
		needProgram(t, program)
	}
	r := &routed{
		machines: m, edges: []string{machineName(3), machineName(4), machineName(5)},
		core: machineName(6), last: machineName(7), targets: machineName(8),
	}
	token := m.token("--role", "coordinator", "--uses", "2")
	for i := 1; i < 3; i++ {
		m.runCoordinator(i, "--join", m.apiAddress(0), "--token", token)
	}
	files, err := os.MkdirTemp("", "muster-routed-")
	m.noError(err)
	t.Cleanup(func() { os.RemoveAll(files) })
	m.noError(os.Chmod(files, 0o755))
	r.world = &world{Cluster: m.Cluster, api: m.api, inbox: m.inbox, files: files}
	r.wire()
	listener := r.world.listen(r.targets, ":80")
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			conn.Close()
		}
	}()

	program := filepath.Join(files, "muster") // the original may be in a directory that only root can enter
	m.runOn(outsideHost, "install", "-m", "755", m.bin, program)
	for i := range 3 {
		name, dir := nodeName(i), filepath.Join(files, nodeName(i))
		flags := []string{"--no-pods", "--advertise", m.host(name), "--token", m.token()}
		if i == 2 {
			flags = []string{"--outpost", "--token", m.token("--role", "outpost")}
		}
		m.runOn(name, "install", "-d", "-m", "700", "-o", "65534", dir)
		r.world.daemon(name, append([]string{
			"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--no-new-privs",
			program, "agent", "--data-dir", dir, "--node", name, "--join", m.apiAddress(0),
		}, flags...)...)
	}
	m.await("one coordinator may fail", func() bool { return m.coordinators().GetFailuresTolerated() > 0 })
	m.await("client.yaml names all coordinators", func() bool {
		b, err := os.ReadFile(filepath.Join(m.coordinatorDir(0), "client.yaml"))
		return err == nil && strings.Contains(string(b), m.apiAddress(1)) && strings.Contains(string(b), m.apiAddress(2))
	})
	m.copyClientConfig(0)
	m.await("all nodes are Ready", func() bool {
		return len(slices.DeleteFunc(m.nodes(), func(n *musterv1.Node) bool {
			return n.GetStatus().GetVerdict() != musterv1.NodeVerdict_NODE_VERDICT_READY
		})) == 3
	})
	return r
}

// wire creates the links and routes. The routers keep Linux's limits of ICMP errors.
func (r *routed) wire() {
	scripts := map[string]string{}
	address := func(host, device string, a [2]string) {
		scripts[host] += fmt.Sprintf("ip link set %[1]s up; ip address replace %[2]s/24 dev %[1]s; ip address add %[3]s/64 dev %[1]s nodad\n",
			device, a[0], a[1])
	}
	route := func(host string, to, via [2]string) {
		scripts[host] += fmt.Sprintf("ip route add %s via %s; ip route add %s via %s\n", to[0], via[0], to[1], via[1])
	}
	everywhere := [2]string{"0.0.0.0/0", "::/0"}
	connect := func(link int, near, far string) {
		var ns netns.NsHandle
		r.noError(r.net.Do(far, func() (err error) {
			ns, err = netns.Get()
			return err
		}))
		defer ns.Close()
		r.noError(r.net.Do(near, func() error {
			return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "out"}, PeerName: "in", PeerNamespace: netlink.NsFd(ns)})
		}))
		address(near, "out", onLink(link, 2))
		address(far, "in", onLink(link, 1))
		route(near, everywhere, onLink(link, 1))
	}
	address(r.core, "eth0", r.onBridge(r.core))
	for i, edge := range r.edges {
		connect(i+1, machineName(i), edge)
		address(edge, "eth0", r.onBridge(edge))
		route(edge, everywhere, r.onBridge(r.core))
		route(r.core, [2]string{onLink(i+1, 0)[0] + "/24", onLink(i+1, 0)[1] + "/64"}, r.onBridge(edge))
	}
	connect(coreLink, r.core, r.last)
	connect(lastLink, r.last, r.targets)
	route(r.last, [2]string{"10.81.0.0/16", "fd81::/16"}, onLink(coreLink, 2))
	route(r.targets, everywhere, onLink(lastLink, 2))
	scripts[r.targets] += "ip route add local 198.18.0.0/15 dev lo; ip address add 2001:db8:1::1 dev lo\n"
	for host, script := range scripts {
		if slices.Contains(r.routers(), host) {
			script += "echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding\n"
		}
		// A new link has no IPv6 for a second while it looks for duplicate addresses.
		r.runOn(host, "sh", "-ec", `cd /proc/sys/net
			for f in ipv4/conf/*/rp_filter ipv6/conf/*/accept_dad; do echo 0 >$f; done
			nft 'add table inet faults; add chain inet faults early { type filter hook prerouting priority 0; }'
			`+script)
	}
}

// rule adds a rule of nft to a host. It sees a packet before the host looks at the TTL, so a drop
// causes no ICMP error.
func (r *routed) rule(host, rule string) { r.runOn(host, "nft", "add rule inet faults early "+rule) }

// wantedHops returns the complete path of a node without the target. family is 0 for IPv4, and 1
// for IPv6.
func (r *routed) wantedHops(node, family int) []string {
	return []string{onLink(node+1, 1)[family], r.onBridge(r.core)[family], onLink(coreLink, 1)[family]}
}

// traceroute returns the hops that Linux's "traceroute -T" sees from a node.
func (r *routed) traceroute(node int, address string) string {
	out, err := tryOn(r.Cluster, nodeName(node), "traceroute", "-T", "-n", "-q", "2", "-w", "1", address)
	if err != nil {
		r.t.Fatalf("traceroute: %v\n%s", err, out)
	}
	var found []string
	for _, line := range lines(out, "")[1:] {
		addresses := slices.DeleteFunc(strings.Fields(line), func(word string) bool { return net.ParseIP(word) == nil })
		found = append(found, append(addresses, "*")[0])
	}
	return strings.Join(found, " ")
}

// pathsOf returns the paths of a target by node.
func pathsOf(g *musterv1.CheckTarget) map[string]*musterv1.Path {
	paths := map[string]*musterv1.Path{}
	for _, vote := range g.GetVotes() {
		if vote.GetPath() != nil {
			paths[vote.GetNode()] = vote.GetPath()
		}
	}
	return paths
}

// hopsOf returns the message of a path, or else its addresses. A silent hop is "*".
func hopsOf(path *musterv1.Path) string {
	var hops []string
	for _, hop := range path.GetHops() {
		hops = append(hops, cmp.Or(hop.GetAddress(), "*"))
	}
	return path.GetMessage() + strings.Join(hops, " ")
}

// All faults begin at once, each in a network of its own.
func TestOnHostsPathsShowWhereThePacketsEnd(t *testing.T) {
	r := startRouted(t)
	const quiet = "periodSeconds: 2, timeoutSeconds: 2, alertAfterSeconds: 3600,"
	addresses := map[string]string{"ipv4": "198.18.1.1", "ipv6": "2001:db8:1::1", "one-node": "198.18.2.1", "no-errors": "198.18.3.1"}
	var manifest string
	for check, address := range addresses {
		manifest += checkManifest(check, quiet, "tcp://"+net.JoinHostPort(address, "80"))
	}
	var subnet []string
	for address := netip.MustParseAddr("198.18.4.1"); len(subnet) < 200; address = address.Next() {
		subnet = append(subnet, "tcp://"+address.String()+":80")
	}
	r.Apply(manifest + checkManifest("subnet", "periodSeconds: 4, timeoutSeconds: 2, alertAfterSeconds: 5,", subnet...))
	r.world.awaitState("Up 3/3")

	for _, edge := range r.edges {
		r.rule(edge, "ip daddr 198.18.4.0/24 ip ttl 1 counter")
	}
	for _, router := range r.routers() {
		r.rule(router, "ip daddr 198.18.3.1 ip ttl 1 drop")
	}
	r.rule(r.last, "ip daddr { 198.18.1.1, 198.18.3.1 } drop; add rule inet faults early ip6 daddr 2001:db8:1::1 drop")
	r.rule(r.edges[0], "ip daddr 198.18.2.1 ip ttl > 1 drop")
	r.rule(r.targets, "ip daddr 198.18.4.0/24 drop")

	start := time.Now()
	targets, down, explained := map[string]*musterv1.CheckTarget{}, map[string]time.Duration{}, map[string]time.Duration{}
	r.world.await(time.Minute, "the targets have their paths", func() bool {
		for check := range addresses {
			g := r.world.target(check)
			targets[check] = g
			if down[check] == 0 && strings.HasPrefix(stateOf(g), "Down") {
				down[check] = time.Since(start)
				if len(pathsOf(g)) == 3 { // the silent hops take 9 s
					t.Errorf("check/%s became Down only with its paths", check)
				}
			}
			if explained[check] == 0 && (len(pathsOf(g)) == 3 || check == "one-node" && len(pathsOf(g)) == 2) {
				explained[check] = time.Since(start)
			}
		}
		return len(explained) == len(addresses)
	})
	t.Logf("Down after %v, and with all paths after %v", down, explained)

	for family, check := range []string{"ipv4", "ipv6"} {
		t.Run("the last router drops all packets of "+check, func(t *testing.T) {
			w := &world{Cluster: r.in(t).Cluster}
			core := r.onBridge(r.core)[family]
			w.mustPrint("why check/"+check, "The paths of 3 nodes end after "+core+".", "path:")
			w.mustPrint("probe history check/"+check+" --changes", "The paths of 3 nodes end after "+core+".")
			if took := explained[check] - down[check]; targets[check].GetLastHop() != core || took > 15*time.Second {
				t.Errorf("the last hop is %q %v after Down, want %s within 15s", targets[check].GetLastHop(), took, core)
			}
			for i := range 3 {
				path := pathsOf(targets[check])[nodeName(i)]
				want := strings.Join(r.wantedHops(i, family)[:2], " ") + strings.Repeat(" *", 28)
				if hopsOf(path) != want || path.GetReached() || path.GetAddress() != addresses[check] {
					t.Errorf("%s has the path %v, want %s", nodeName(i), path, want)
				}
			}
			want := hopsOf(pathsOf(targets[check])["node-2"])
			w.Eventually(20*time.Second, "traceroute shows "+want, func() bool { // it may meet a router's limit of ICMP errors
				return r.traceroute(1, addresses[check]) == want
			})
		})
	}

	t.Run("one node's router drops the packets", func(t *testing.T) {
		paths := pathsOf(targets["one-node"])
		if got, want := hopsOf(paths["node-1"]), onLink(1, 1)[0]+strings.Repeat(" *", 29); got != want || down["one-node"] != 0 {
			t.Errorf("the target is %s, and node-1 has the path %s; want %s", stateOf(targets["one-node"]), got, want)
		}
		passing := slices.IndexFunc([]string{"node-2", "node-3"}, func(node string) bool { return paths[node].GetReached() }) + 1
		want := append(r.wantedHops(passing, 0), addresses["one-node"])
		if got := hopsOf(paths[nodeName(passing)]); got != strings.Join(want, " ") || targets["one-node"].GetLastHop() != "" {
			t.Errorf("got the path %s and the last hop %q, want %s and none", got, targets["one-node"].GetLastHop(), want)
		}
		out := r.in(t).Muster("why", "check/one-node")
		if shown := lines(out, "path:"); len(shown) != 2 || !strings.Contains(strings.Join(shown, ""), want[2]) {
			t.Errorf("muster why does not show both paths:\n%s", out)
		}
	})

	t.Run("no router sends ICMP errors", func(t *testing.T) {
		g := targets["no-errors"]
		for node, path := range pathsOf(g) {
			if hopsOf(path) != "*"+strings.Repeat(" *", 29) {
				t.Errorf("%s has the path %s", node, hopsOf(path))
			}
		}
		out := r.in(t).Muster("why", "check/no-errors")
		if g.GetLastHop() != "" || down["no-errors"] == 0 || strings.Contains(out, "end after") {
			t.Errorf("the target is %s with the last hop %q:\n%s", stateOf(g), g.GetLastHop(), out)
		}
	})

	t.Run("200 targets of one subnet go silent", func(t *testing.T) {
		m := r.in(t)
		m.awaitChat(0, time.Minute, "200 targets are Down behind "+onLink(coreLink, 1)[0])
		if chat := strings.Join(m.inbox.bodies("chat"), "\n"); len(lines(chat, "198.18.4.")) > 1 {
			t.Errorf("the chat has lines for single targets:\n%s", chat)
		}
		for i, edge := range r.edges {
			// A trace begins with one packet with the TTL 1, or with two. A node traces a subnet
			// once a minute.
			out, err := tryOn(m.Cluster, edge, "nft", "list chain inet faults early")
			if err != nil || !regexp.MustCompile(`packets [1-4] `).MatchString(out) {
				t.Errorf("%s has traced the subnet too often, or never: %v\n%s", nodeName(i), err, out)
			}
			var starts []time.Time
			for _, check := range []string{"ipv4", "ipv6", "no-errors", "subnet"} {
				starts = append(starts, pathsOf(r.world.target(check))[nodeName(i)].GetTime().AsTime())
			}
			slices.SortFunc(starts, time.Time.Compare)
			if starts[3].Sub(starts[0]) < 2*time.Second { // 3 s, unless the first trace was late
				t.Errorf("%s has started four traces at %v", nodeName(i), starts)
			}
		}
	})

	t.Run("a new leader shows the same paths", func(t *testing.T) {
		m := r.in(t)
		leader, _ := m.awaitLeader(0, 1, 2)
		killServer(m.Cluster, coordinatorName(leader))
		m.awaitLeader((leader+1)%3, (leader+2)%3)
		// The first response counts, because a later one might have the paths of new traces.
		var after []*musterv1.CheckTarget
		m.await("the new leader lists the target", func() bool {
			request := &musterv1.ListCheckTargetsRequest{Filter: &musterv1.CheckTargetFilter{Name: "ipv4"}}
			after = pollCall(m.api.Checks.ListCheckTargets, request).GetTargets()
			return len(after) > 0
		})
		for node, want := range pathsOf(targets["ipv4"]) {
			if got := pathsOf(after[0])[node]; hopsOf(got) != hopsOf(want) || !got.GetTime().AsTime().Equal(want.GetTime().AsTime()) {
				t.Errorf("%s has the path %v, want %v", node, got, want)
			}
		}
		m.repeatCommands = true
		(&world{Cluster: m.Cluster}).mustPrint("why check/ipv4", "The paths of 3 nodes end after "+r.host(r.core)+".")
	})
}
