package cluster

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/test/bench/simhost"
)

const alreadyJoined = "nothing was changed: this machine has already joined the cluster"

// changesNothing runs a command that must exit with the status, print the texts, and leave the
// settings and the units alone. It must not print the word SECRET.
func (m joining) changesNothing(host, command string, status int, texts ...string) {
	m.t.Helper()
	const state = `find /etc/muster -printf '%p %i %C@\n'; find /run/units \( -name pid -o -name '*.enabled' \) -printf '%p %C@\n'`
	before := m.sh(host, state)
	out := m.succeeds(host, "set +e; "+command+`; echo "status $?."`, append(texts, fmt.Sprintf("status %d.", status))...)
	if after := m.sh(host, state); after != before {
		m.t.Errorf("%s has changed\n%s\nto\n%s", command, before, after)
	}
	if strings.Contains(out, "SECRET") {
		m.t.Errorf("%s prints a secret", command)
	}
}

// cloudInit writes the files of the guide's cloud-init file on a host, and returns its commands.
func (m joining) cloudInit(host string, placeholders *strings.Replacer) string {
	guide, err := os.ReadFile("../../docs/guides/rented-machines.md")
	m.noError(err)
	text := regexp.MustCompile("#cloud-config\n[^`]*").FindString(string(guide))
	var config struct {
		Files    []struct{ Path, Permissions, Content string } `json:"write_files"`
		Commands []string                                      `json:"runcmd"`
	}
	m.noError(yaml.UnmarshalStrict([]byte(placeholders.Replace(text)), &config))
	for _, file := range config.Files {
		m.sh(host, `printf %s "$3" | install -D -m "$2" /dev/stdin "$1"`, file.Path, file.Permissions, file.Content)
	}
	return "unset HOME; " + strings.Join(config.Commands, "\n")
}

func TestTheCloudInitFileJoinsOnceAndWaitsForACoordinator(t *testing.T) {
	m := startJoining(t, simhost.Fabric{Shape: simhost.Routed}, "m2")
	const first = "muster init --no-agent --set 'coordinator.heartbeat=http://127.0.0.1:1/SECRET,a%23b'"
	m.changesNothing("m1", first+" --set ui.titel=SECRET", 2, "ui.titel", "did you mean title?")
	m.sh("m1", `sed -i "/^root:/s|:/root:|:$HOME:|" /etc/passwd; unset HOME; `+first)
	m.succeeds("m1", "stat -c %a /etc/muster/coordinator.yaml.d/setup.yaml", "600")
	m.changesNothing("m1", first, 0, alreadyJoined)
	m.changesNothing("m1", first+"c --set ui.title=a", 1, "coordinator.heartbeat, ui.title")

	token := strings.TrimSpace(m.sh("m1", "muster token create"))
	join := m.cloudInit("m2", strings.NewReplacer("TOKEN", token, "10.9.0.2", "unknown.invalid", "10.9.0.3", m.net.Address("m1")))
	m.sh("m1", "systemctl stop muster-coordinator; (sleep 2; systemctl start muster-coordinator) >/dev/null 2>&1 &")
	m.succeeds("m2", join, "node m2")
	m.succeeds("m1", "muster get nodes -l pool=web", "m2")
	m.succeeds("m2", "cat /etc/muster/agent.yaml.d/setup.yaml", "10.9.0.1:7700", "unknown.invalid:7700")
	m.changesNothing("m2", join, 0, alreadyJoined)
	m.changesNothing("m2", join+" --token-file /missing", 0, alreadyJoined)
	m.changesNothing("m2", join+" --no-pods --set agent.check-proxy=http://a:SECRET@b", 1, "agent.check-proxy, agent.no-pods")
}

func TestARepeatedJoinTellsItsClusterFromOthersAndReturnsADeletedNode(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.Routed}, "m2", "m3")
	m.sh("m1", "muster init --no-agent --set coordinator.listen=:7800")
	m.sh("m3", "muster init --no-agent --set coordinator.data-dir=/var/lib/other")
	other := strings.TrimSpace(m.sh("m3", "muster token create --print-join-command"))
	otherToken := other[strings.Index(other, " --token"):]
	join := m.command("outpost") + " --timeout 1h --set agent.data-dir=/var/lib/outpost"
	m.changesNothing("m2", join+otherToken, 1, "not from the CA")
	m.fails("m2", m.command("coordinator")+" --timeout 1h --coordinator=false", "has not joined")
	m.sh("m2", join+" --set agent.check-deny=10.1.0.0/16,10.2.0.0/16")
	m.changesNothing("m2", join+" --set agent.check-deny=10.2.0.0/16 --set agent.check-deny=10.1.0.0/16", 0, alreadyJoined)
	m.changesNothing("m2", other, 1, "another cluster")
	m.changesNothing("m2", other+" --reconfigure", 1, "another cluster", "fix this problem first")
	m.changesNothing("m2", join+otherToken, 1, "another cluster")
	m.changesNothing("m2", join+"2 --reconfigure", 1, "agent.data-dir")
	m.sh("m2", "echo 'log-level: warn' >/etc/muster/agent.yaml.d/z.yaml")
	m.changesNothing("m2", join+" --reconfigure --set agent.log-level=debug", 1, "overrides agent.log-level")
	m.succeeds("m2", join+" --reconfigure --set agent.check-trace=false; cat /etc/muster/agent.yaml.d/setup.yaml", "check-trace", "check-deny")

	m.sh("m1", "muster delete node m2 --force")
	m.succeeds("m2", m.command("outpost"), "node m2")
	m.sh("m1", "muster get node m2; muster rotate start")
	m.Eventually(time.Minute, "the rotation ends", func() bool {
		_, err := m.trySh("m1", "muster rotate finish")
		return err == nil
	})
	m.changesNothing("m2", join, 0, alreadyJoined)

	m.sh("m1", "systemctl stop muster-coordinator")
	m.sh("m3", "systemctl stop muster-coordinator")
	m.changesNothing("m2", join, 0, alreadyJoined, "cannot reach")
	m.changesNothing("m2", other, 1, "another cluster")
}

func TestTheNextRunCompletesAKilledOne(t *testing.T) {
	onlyInSoak(t)
	m := startJoining(t, simhost.Fabric{Shape: simhost.Routed}, "m2", "m3")
	complete := func(host, command, server string) {
		m.sh(host, command+` >/dev/null 2>&1 & until [ -d /run/units/$1 ]; do kill -0 $!; sleep 0.01; done; kill -KILL $!
until [ -e /run/units/$1/ready ]; do sleep 0.1; done`, server)
		m.succeeds(host, command+"; ! grep -r muster:v1: /etc/muster", "node "+host)
		m.changesNothing(host, command, 0, alreadyJoined)
	}
	complete("m1", "muster init", "coordinator")
	complete("m2", m.command("coordinator"), "coordinator")
	join := m.command("node")
	m.dropIncoming("m3", "tcp sport 7700")
	m.changesNothing("m3", join+" --timeout 2s", 1, "cannot reach "+m.net.Address("m1"), "cannot reach "+m.net.Address("m2"))
	m.sh("m3", "nft delete table ip raw")
	complete("m3", join, "agent")
}
