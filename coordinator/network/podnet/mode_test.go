package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

// readyServers returns a coordinator and the nodes n0, n1 and so on. All of them can change to
// VXLAN.
func readyServers(nodes int) Servers {
	s := Servers{Coordinators: []Coordinator{{Name: "c0", Answered: true, Capability: spec.OwnCapability}}}
	for i := range nodes {
		s.Agents = append(s.Agents, Agent{
			Name: fmt.Sprint("n", i), Capability: spec.OwnCapability, Connected: true,
			Address: netip.MustParseAddr(fmt.Sprintf("192.168.%d.%d", i/256, i%256)),
			CIDR:    netip.MustParsePrefix(fmt.Sprintf("10.%d.%d.0/24", i/256, i%256)),
		})
	}
	return s
}

func TestAChangeNamesTheServerForWhichItWaits(t *testing.T) {
	for want, change := range map[string]func(Servers){
		"runs on c0:":        func(s Servers) { s.Coordinators[0].Capability = 0 },
		"c0 does not answer": func(s Servers) { s.Coordinators[0] = Coordinator{Name: "c0"} },
		"runs on n1:":        func(s Servers) { s.Agents[1].Capability = 0 },
		"7708 on n1:":        func(s Servers) { s.Agents[1].Connected = false },
		"runs on plain:":     func(s Servers) { s.Agents[1] = Agent{Name: "plain"} },
		"<nil>":              func(s Servers) { s.Agents[1] = Agent{Name: "plain", Capability: spec.OwnCapability} },
	} {
		s := readyServers(3)
		change(s)
		if got := fmt.Sprint(s.CheckReady()); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestARoundIsBoundedAndCoversEachNodeAndAllPairsOfASmallCluster(t *testing.T) {
	for _, n := range []int{0, 1, 2, 3, 4, 63, 64, 65, 5000} {
		tests := readyServers(n).Tests()
		targets := map[string]bool{}
		pairs := map[[2]string]bool{}
		for _, test := range tests {
			targets[test.To.Name] = true
			pairs[[2]string{min(test.From.Name, test.To.Name), max(test.From.Name, test.To.Name)}] = true
		}
		lacksPairs := n <= 64 && len(pairs) < n*(n-1)/2
		if lacksPairs || len(targets) != n || len(tests) > max(n, maxTests) {
			t.Errorf("%d nodes: %d tests of %d pairs and %d targets", n, len(tests), len(pairs), len(targets))
		}
	}
}

func TestFailedTestsNameOnlyTheBlockedNodeAndQuoteIt(t *testing.T) {
	for _, n := range []int{3, 4, 100, 5000} {
		var results []Result
		for _, test := range readyServers(n).Tests() {
			r := Result{Test: test}
			if test.From.Name == "n2" || test.To.Name == "n2" {
				r.Err = errors.New("says " + test.From.Name)
			}
			results = append(results, r)
		}
		got := fmt.Sprint(CheckResults(results))
		if !strings.Contains(got, "fails on n2, and needs UDP port 7708") || !strings.Contains(got, "says n2)") {
			t.Errorf("%d nodes: %s", n, got)
		}
	}
}

func TestStatusWarnsOnlyAboutAnExposedOrMixedPodNetwork(t *testing.T) {
	public := readyServers(2)
	public.Agents[1].Address = netip.MustParseAddr("203.0.113.1")
	olderAgent := readyServers(2)
	olderAgent.Agents[1].Capability = 0
	olderCoordinator := readyServers(2)
	olderCoordinator.Coordinators[0].Capability = 0
	for want, status := range map[string]Status{
		"{ [] []}":                         Servers{Agents: []Agent{{Name: "plain"}}}.Status(spec.PodNetworkDirect, false),
		"{vxlan [] []}":                    readyServers(2).Status(spec.PodNetworkVXLAN, true),
		"{direct [] []}":                   public.Status(spec.PodNetworkDirect, true),
		"public addresses, such as 203.0.": public.Status(spec.PodNetworkVXLAN, true),
		"set --pod-access-from":            readyServers(1).Status(spec.PodNetworkDirect, false),
		"has no effect on n1:":             olderAgent.Status(spec.PodNetworkDirect, true),
		"on c0 is too old":                 olderCoordinator.Status(spec.PodNetworkVXLAN, true),
	} {
		if got := fmt.Sprint(status); !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
}
