package setup

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"net/url"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity"
)

func TestRemedyNamesAllDataOfAnotherCluster(t *testing.T) {
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	name := identity.Principal{Kind: identity.KindNode, Name: "m3"}.URI()
	template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, URIs: []*url.URL{name}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	own, err := identity.NewCredentials(key, der, der)
	if err != nil {
		t.Fatal(err)
	}
	m := &machine{settings: map[string]map[string]string{agent: {"data-dir": t.TempDir()}, coordinator: {"data-dir": t.TempDir()}}}
	if err := errors.Join(own.Save(m.dataFile(agent, "identity.pem")), own.Save(m.dataFile(coordinator, "identity.pem")),
		os.WriteFile(m.dataFile(coordinator, "client.yaml"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if p := m.checkCluster("m1:7700", own.CA); p != nil {
		t.Errorf("its own cluster gives %v", p)
	}
	want := m.settings[agent]["data-dir"] + " and " + m.settings[coordinator]["data-dir"]
	if p := m.checkCluster("m1:7700", &x509.Certificate{}); p == nil || !strings.Contains(p.remedy, want) {
		t.Errorf("got %v, want a remedy with %q", p, want)
	}
}

func TestAdvertisedAddressThatIsNotLocalIsNamed(t *testing.T) {
	for address, fails := range map[string]bool{"127.0.0.2": false, "localhost": false, "224.0.0.7": true, "203.0.113.7:7700": true} {
		if p := (&machine{Config: Config{Advertise: address}}).checkAddress(t.Context()); (p != nil) != fails {
			t.Errorf("%s gives %v", address, p)
		}
	}
}

func TestAKernelWithoutVXLANIsAnErrorThatNamesTheSetting(t *testing.T) {
	if p := vxlanProblem(syscall.EOPNOTSUPP); p == nil || p.warning || !strings.Contains(p.remedy, "pod-network: direct") {
		t.Errorf("got %v", p)
	}
}

func TestClockIsComparedWithTheCoordinators(t *testing.T) {
	now := time.Now()
	for skew, fails := range map[time.Duration]bool{0: false, time.Minute: false, -time.Minute: false, time.Hour: true, -time.Hour: true} {
		if p := checkClock(now, now.Add(skew)); (p != nil) != fails {
			t.Errorf("a difference of %v gives %v", skew, p)
		}
	}
}

func TestFirewallRulesThatBlockMusterAreFound(t *testing.T) {
	const input = "table inet filter {\nchain input {\ntype filter hook input priority filter; policy drop;\n" +
		"iifname \"lo\" accept\nct state established,related accept\ntcp dport 22 accept\n"
	const forward = "table inet filter {\nchain forward {\ntype filter hook forward priority filter; policy drop;\n"
	const ufw = ":INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n-A ufw-before-input -i lo -j ACCEPT\n"
	const firewalld = "table inet firewalld {\nchain filter_INPUT_ZONES {\ngoto filter_IN_public\n"
	for rules, want := range map[string]string{
		"":                                      "",
		input:                                   "no rule accepts port 7700",
		input + "tcp dport { 80, 7700 } accept": "no rule accepts port 7704",
		input + "tcp dport 7700-7706 accept":    "no rule accepts port 7702/udp",
		input + "meta l4proto { tcp, udp } th dport 7700-7706 accept": "",
		input + "ip saddr 10.9.0.0/24 accept":                         "",
		input + `iifname "wg0" accept`:                                "",
		input + `iifname "muster-*" accept`:                           "no rule accepts",
		"tcp dport 7704 reject":                                       "a rule blocks port 7704",
		"ip saddr 192.0.2.1 tcp dport 7704 drop":                      "",
		"ip saddr 10.9.0.0/24 accept\ntcp dport 7700-7706 drop":       "",
		forward:                                  "forward chain",
		forward + "ip saddr 10.77.0.0/16 accept": "",
		"table ip filter {\nchain FORWARD {\ntype filter hook forward priority filter; policy drop;": "", // Docker's; the agent adds its rules
		ufw: "no rule accepts",
		ufw + "-A ufw-user-forward -s 10.77.0.0/16 -j ACCEPT":                                                     "no rule accepts",
		ufw + "-A u -s 10.9.0.0/24 -p tcp --dports 7700:7706 -j ACCEPT\n-A u -p udp --dports 7702,7706 -j ACCEPT": "",
		firewalld: "no rule accepts",
		firewalld + "ip saddr 10.9.0.0/24 goto filter_IN_trusted": "",
	} {
		got := blockedBy(rules, []port{{"tcp", 7700}, {"tcp", 7704}, {"udp", 7702}})
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s\ngot %q, want %q", rules, got, want)
		}
	}
}

func TestANewMachineThatCannotRunPodsPassesWithoutThem(t *testing.T) {
	// No machine can mount an image below a file. If another check for pods fails first, the result
	// is the same.
	const anyPort = "127.0.0.1:0"
	settings := map[string]map[string]string{
		agent: {"data-dir": "/dev/null", "gossip-listen": anyPort, "http-listen": anyPort, "guard-listen": anyPort},
	}
	for _, optional := range []bool{true, false} {
		var out strings.Builder
		m := &machine{settings: settings, podsOptional: optional}
		want := map[bool]string{true: "WARNING", false: "pass --no-pods"}[optional]
		if ok := m.report(t.Context(), &out, false); ok != optional || m.NoPods != optional || !strings.Contains(out.String(), want) {
			t.Errorf("podsOptional=%t: passed=%t, noPods=%t, want %q in:\n%s", optional, ok, m.NoPods, want, &out)
		}
	}
}
