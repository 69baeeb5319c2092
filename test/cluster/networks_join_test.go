package cluster

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
)

// pathsPassed is the last line of a "muster join" whose tests have included the pod network.
const pathsPassed = "the tests of the paths to this node have passed\n"

// joining is a set of machines for the tests of "muster init" and "muster join". The first one is
// m1.
type joining struct{ installed }

// startJoining makes the test parallel, and installs muster on m1 and the other machines.
func startJoining(t *testing.T, fabric simhost.Fabric, others ...string) joining {
	t.Helper()
	Binary(t)
	t.Parallel()
	return joining{installMachines(t, fabric, append([]string{"m1"}, others...)...)}
}

// command returns the command to join, with a token for one machine.
func (m joining) command(role string) string {
	return strings.TrimSpace(m.sh("m1", "muster token create --print-join-command --role "+role))
}

func (m joining) advertise(host string) string { return " --advertise " + m.net.Address(host) }

// succeeds runs a script that must succeed and print the texts. It returns the output.
func (m joining) succeeds(host, script string, texts ...string) string {
	m.t.Helper()
	out := m.sh(host, script)
	m.mustContain(out, texts)
	return out
}

// fails runs a script that must fail and print the texts.
func (m joining) fails(host, script string, texts ...string) {
	m.t.Helper()
	out, err := m.trySh(host, script)
	if err == nil {
		m.t.Fatalf("%s succeeds on %s:\n%s", script, host, out)
	}
	m.mustContain(out, texts)
}

func (m joining) mustContain(out string, texts []string) {
	m.t.Helper()
	m.t.Log(out)
	for _, text := range texts {
		if !strings.Contains(out, text) {
			m.t.Errorf("the output lacks %q", text)
		}
	}
}

// dropIncoming makes a host drop the packets that match an expression of nft. Like a provider's
// firewall, it is invisible to the doctor.
func (m joining) dropIncoming(host, match string) {
	m.sh(host, `nft "add table ip raw; add chain ip raw in { type filter hook prerouting priority raw; }; add rule ip raw in $1 drop"`, match)
}

// install replaces the program of a host, for the servers that start afterwards.
func (m joining) install(host, bin string) { m.sh(host, `mount --bind "$1" /run/bin/muster`, bin) }

func TestJoinTakesTheNetworkOfTheClusterAfterATryWithAnUnreachableAddress(t *testing.T) {
	m := startJoining(t, simhost.Fabric{Shape: simhost.TwoNICs}, "m2")
	private, public := m.net.Address("m2"), m.net.PublicAddress("m2")
	m.dropIncoming("m2", "ip daddr "+public)
	m.succeeds("m1", "muster init"+m.advertise("m1"), "at the address "+m.net.Address("m1"), "http://127.0.0.1:7707/?token=")
	join := m.command("coordinator")
	m.fails("m2", join+" --advertise "+public, "the leader can't connect to "+public, "came from "+private)
	if out := m.sh("m1", "muster get coordinators"); strings.Contains(out, "m2") {
		t.Errorf("the failed join has left a member:\n%s", out)
	}
	m.succeeds("m2", join, "coordinator is running at the address "+private, "node m2 at the address "+private, pathsPassed)
	if out := m.sh("m2", "muster doctor"); out != healthyMachine {
		t.Errorf("the doctor finds:\n%s", out)
	}
	m.mustContain(m.command("node"), []string{m.net.Address("m1") + ":7700", private + ":7700"})
	m.changesNothing("m1", "muster init"+m.advertise("m1"), 0, alreadyJoined)
	m.changesNothing("m1", "muster init --no-agent", 1, "has an agent", "muster delete node m1")
	m.changesNothing("m2", join+" --no-agent --reconfigure", 1, "has an agent")
	m.changesNothing("m2", join, 0, alreadyJoined)
	m.changesNothing("m2", join+" --advertise "+public, 1, "coordinator.advertise, agent.advertise")
}

func TestASecondInitCorrectsAnAddressThatAJoiningMachineCannotReach(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.TwoNICs}, "m2")
	private, public := m.net.Address("m1"), m.net.PublicAddress("m1")
	m.dropIncoming("m1", "iif != lo ip daddr "+public)
	m.sh("m1", `ip address add 10.9.0.1/32 dev lo`)
	m.succeeds("m1", "muster init", public+" is a public address", "muster init --advertise 10.9.0.1")
	join := strings.Replace(m.command("coordinator"), public, private, 1)
	m.fails("m2", join+" --timeout 30s", "must reach the addresses that the coordinators advertise ("+public)
	m.succeeds("m1", "muster init --reconfigure"+m.advertise("m1"), "node m1 at the address "+private)
	m.succeeds("m2", join, pathsPassed)
}

func TestJoinWorksBehindNATWithoutHairpinAndNamesWrongAddresses(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.NAT}, "m2", "m3")
	for _, host := range []string{"m1", "m2", "m3"} {
		m.dropIncoming(host, "iifname eth0 ip saddr "+m.net.Address(host))
	}
	const typo = "203.0.113.99"
	m.succeeds("m1", "muster init --advertise "+typo, "WARNING address: this machine does not have the address "+typo)
	m.succeeds("m1", "muster init --reconfigure"+m.advertise("m1"), "coordinator is running at the address "+m.net.Address("m1"))

	join := m.command("coordinator")
	m.fails("m2", join, "the leader can't connect", m.advertise("m2"))
	m.succeeds("m2", join+m.advertise("m2"), "public addresses", pathsPassed)

	join = m.command("node")
	m.fails("m3", join+" --advertise "+typo, "does not have the address", m.advertise("m3"))
	m.succeeds("m3", join, "WARNING paths", "join again with"+m.advertise("m3"))
	m.succeeds("m3", join+" --reconfigure"+m.advertise("m3"), pathsPassed)

	// A reboot removes the local route.
	m.sh("m1", "ip route flush table local proto 79; systemctl restart muster-agent")
	m.Eventually(time.Minute, "the paths to the leader's own node work", func() bool {
		out, _ := m.trySh("m1", "muster doctor -v")
		return strings.Contains(out, "ok paths")
	})
	if out := m.sh("m3", "ip route show proto 78"); strings.Contains(out, m.net.Address("m3")) {
		t.Errorf("the route to Services has a source that the network drops: %s", out)
	}
}

func TestJoinWarnsOfABlockedTunnelAndAnOverlapAndStaysJoined(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.Routed}, "m2")
	m.sh("m1", "muster init")
	m.dropIncoming("m2", "udp dport 7708")
	m.sh("m2", "ip route add 10.96.5.0/24 dev eth0")
	join := m.command("node")
	m.fails("m2", join+" --node m1 --timeout 30s", "already exists")
	m.succeeds("m2", join, "WARNING paths", "7708", "WARNING service-cidr", "stays joined")
	m.succeeds("m1", "muster get node m2")
	m.fails("m2", "muster doctor", "FAILED paths", "FAILED service-cidr")
}

func TestInitAndJoinNameTheSettingIfDirectRoutesMeetARouter(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.Routed}, "m2")
	m.fails("m1", "ip link add other up type vxlan id 1 dstport 7708; muster init", "FAILED tunnel port", "pod-network: direct")
	m.succeeds("m1", "echo 'pod-network: direct' >>/etc/muster/coordinator.yaml; muster init", "WARNING direct routes")
	m.succeeds("m2", m.command("node"), "behind the router", "pod-network: vxlan", "WARNING paths")
}

func TestInitAndJoinNameIPv6AndTheDistance(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.IPv6, Delays: true}, "m2")
	const warning = "the pod network needs IPv4"
	m.succeeds("m1", "muster init", warning)
	m.succeeds("m1", "muster doctor", warning)
	m.net.SetDelay("m2", simhost.Delay{Time: 400 * time.Millisecond})
	m.succeeds("m2", m.command("node"), warning, "WARNING distance")
}

func TestASecondJoinLeavesAVoterRunning(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.TwoNICs}, "m2", "m3")
	m.sh("m1", "muster init --no-agent"+m.advertise("m1"))
	m.sh("m3", m.command("coordinator")+" --no-agent")
	join := m.command("coordinator")
	const pid = "cat /var/lib/muster/coordinator/pid"
	m.fails("m2", join+" --node coordinator-m3 --timeout 20s", "the agent has not joined")
	m.Eventually(time.Minute, "all vote", func() bool { return strings.Count(m.Muster("get", "coordinators"), "Follower") == 2 })
	before := m.sh("m2", pid)
	m.fails("m2", join+" --advertise "+m.net.PublicAddress("m2"), "may need its vote")
	m.succeeds("m2", join, "already running", "node m2 at the address "+m.net.Address("m2"))
	m.succeeds("m2", pid, before)

	// Without its private link, the machine's route to the cluster has the public address.
	m.dropIncoming("m3", "ip daddr "+m.net.PublicAddress("m3"))
	m.sh("m3", `systemctl stop muster-coordinator; ip address flush dev eth0; systemctl start muster-coordinator`)
	m.succeeds("m3", awaitCoordinatorAddress, m.net.Address("m3")+":")
}

func TestANodeKeepsItsAddressIfItsPrivateLinkComesUpLate(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.TwoNICs}, "m2")
	m.sh("m1", "muster init --no-agent"+m.advertise("m1"))
	m.dropIncoming("m2", "ip daddr "+m.net.PublicAddress("m2"))
	m.sh("m2", m.command("node"))
	m.sh("m2", "systemctl stop muster-agent; ip link set eth0 down; systemctl start muster-agent; ip link set eth0 up")
	m.Eventually(time.Minute, "the agent has a session", func() bool {
		return strings.Contains(m.sh("m2", "systemctl show muster-agent"), "[+]session ok")
	})
	m.succeeds("m1", "muster get node m2 -o wide", m.net.Address("m2"))
}

// awaitCoordinatorAddress is a script that prints the addresses of a starting coordinator.
const awaitCoordinatorAddress = "until cat /var/lib/muster/coordinator/addresses.json 2>/dev/null; do sleep 0.2; done"

func TestJoinWorksWithALeaderOfTheBaselineAndAnUpgradeKeepsTheAddress(t *testing.T) {
	onlyInSoak(t)
	baseline := os.Getenv("MUSTER_BASELINE_BIN")
	if baseline == "" {
		t.Skip("needs MUSTER_BASELINE_BIN")
	}
	m := startJoining(t, simhost.Fabric{Shape: simhost.TwoNICs}, "m2", "m3")
	m.install("m1", baseline)
	m.install("m3", baseline)
	m.sh("m1", "muster init --no-agent"+m.advertise("m1"))

	// This leader adds a member that it can't reach.
	join := m.command("coordinator")
	m.dropIncoming("m2", "ip daddr "+m.net.PublicAddress("m2"))
	m.fails("m2", join+" --timeout 20s --advertise "+m.net.PublicAddress("m2"), "another --advertise")
	m.succeeds("m2", join+m.advertise("m2"), "coordinator is running at the address "+m.net.Address("m2"), "too old to report")

	public := m.net.PublicAddress("m3")
	m.succeeds("m3", m.command("coordinator")+" --no-agent; "+awaitCoordinatorAddress, public)
	m.install("m3", m.bin)
	m.changesNothing("m3", join+" --no-agent", 0, alreadyJoined)
	m.succeeds("m3", "systemctl restart muster-coordinator; "+awaitCoordinatorAddress, public)
}
