package resolve

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The answers of the first and the second name server.
const inner, public = "192.0.2.1", "192.0.2.2"

// office has two name servers that differ. Each test puts rules for the first one before these.
var office = withRules("muster-: NXDOMAIN", "10.0.0.1: "+inner, ": "+public).with(resolvConf(twoServers))

// node makes many lookups with one Resolver.
type node struct {
	t        *testing.T
	resolver *Resolver
	network  *network
	rules    []string
	timeout  time.Duration
}

// onNode runs a test in a bubble. The node's checks have the default timeout.
func (s scene) onNode(t *testing.T, test func(*node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(&node{t: t, resolver: New(s.files()), network: &network{rules: s.rules}, rules: s.rules, timeout: 5 * time.Second})
		time.Sleep(maxTimeout) // for the queries in the background
	})
}

// behave replaces the rules that come before those of the scene.
func (n *node) behave(rules ...string) {
	n.network.mu.Lock()
	defer n.network.mu.Unlock()
	n.network.rules = slices.Concat(rules, n.rules)
}

func (n *node) attempt(host string) result {
	return lookUp(n.t, n.resolver, n.network, Request{Host: host, Timeout: n.timeout})
}

// probe makes attempts with a period, and counts their results.
func (n *node) probe(host string, attempts int, period time.Duration) map[string]int {
	counts := map[string]int{}
	for range attempts {
		got := n.attempt(host)
		counts[got.text]++
		time.Sleep(period - got.elapsed)
	}
	return counts
}

func TestSlowFirstServerNeverLoses(t *testing.T) {
	for _, delay := range []string{"100ms", "400ms", "2s", "4900ms"} {
		office.first("10.0.0.1: "+delay+" "+inner).onNode(t, func(n *node) {
			if got := n.probe("site.test", 5, 5*time.Second); got[inner] != 5 {
				t.Errorf("%s: got %v", delay, got)
			}
		})
		office.first("10.0.0.1: NXDOMAIN "+delay).want(t, noSuchHost)
	}
	office.first("10.0.0.1: 400ms "+inner).want(t, inner).wantQueries(t, "10.0.0.2", 0)
}

func TestServerThatIsTooSlowForACheckMakesItErrored(t *testing.T) {
	for _, second := range []string{public, "NXDOMAIN", "SERVFAIL"} {
		office.first("2 A+ site: "+second).first("10.0.0.1: 1500ms "+inner).onNode(t, func(n *node) {
			n.timeout = time.Second
			n.attempt("site.test").want(t, "node …")
			time.Sleep(2 * time.Second)
			for range 10 {
				n.attempt("site.test").want(t, "node …")
			}
			n.timeout = 5 * time.Second
			n.attempt("other.test").want(t, inner)
		})
	}
}

func TestFailedFirstServerLosesAtOnce(t *testing.T) {
	for _, failure := range []string{"SERVFAIL", "REFUSED", "NOTIMP", "FORMERR", "norecurse", "closed"} {
		office.first("10.0.0.1: "+failure).want(t, public).wantTimes(t, 3*ms, ms)
	}
}

func TestFirstServerIsAwaitedForTheTimeoutOfResolvConf(t *testing.T) {
	s := office.first("10.0.0.1: silent")
	s.want(t, public).wantTimes(t, 5*time.Second, ms)
	s.with(resolvConf(twoServers+"\noptions timeout:1")).want(t, public).wantTimes(t, time.Second+ms, ms)
	office.first("10.0.0.1: 6s "+inner).with(resolvConf(twoServers+"\noptions timeout:7")).want(t, inner)
}

func TestBrokenFirstServerCostsAtMostOneErroredAttempt(t *testing.T) {
	for _, rule := range []string{
		"10.0.0.1: silent", "10.0.0.1: 3s closed", "10.0.0.1: 4s SERVFAIL", "10.0.0.1 A+ site: silent", "10.0.0.1 A (site|muster): silent",
	} {
		for _, timeout := range []time.Duration{time.Second, 2 * time.Second, 5 * time.Second, 10 * time.Second} {
			for _, period := range []time.Duration{timeout, 30 * time.Second, time.Hour} {
				office.first(rule).onNode(t, func(n *node) {
					n.timeout = timeout
					var other sync.WaitGroup
					other.Go(func() { n.probe("other.test", 8, period) })
					n.probe("site.test", 1, period)
					if got := n.probe("site.test", 7, period); got[public] != 7 {
						t.Errorf("%q, timeout %v, period %v: got %v", rule, timeout, period, got)
					}
					other.Wait()
				})
			}
		}
	}
}

func TestOneAttemptFindsTwoDeadServers(t *testing.T) {
	office.first(`10\.0\.0\.[12]: silent`).with(resolvConf(twoServers+"\nnameserver 10.0.0.3")).onNode(t, func(n *node) {
		n.attempt("site.test").want(t, stillAwaited)
		n.attempt("site.test").want(t, public)
		n.attempt("site.test").wantTimes(t, 501*ms, ms)
	})
}

func TestChecksShareTheWaitForADeadServer(t *testing.T) {
	office.first("10.0.0.1: silent").onNode(t, func(n *node) {
		var checks sync.WaitGroup
		checks.Go(func() { n.attempt("first.test").want(t, stillAwaited) })
		for i := range 20 {
			time.Sleep(300 * ms)
			checks.Go(func() { n.attempt(fmt.Sprint("site-", i, ".test")).want(t, public) })
		}
		checks.Wait()
		n.attempt("new.test").wantTimes(t, 251*ms, ms)
	})
}

func TestDeadServerKeepsFewQueriesInTheBackground(t *testing.T) {
	office.first("10.0.0.1: silent").onNode(t, func(n *node) {
		n.probe("site.test", 1, time.Minute)
		var checks sync.WaitGroup
		for range 2 * maxWatches {
			checks.Go(func() { n.attempt("other.test").want(t, public) })
		}
		checks.Wait()
		synctest.Wait()
		// Each lookup has made two tries.
		if got := n.network.count("10.0.0.1 A other") - 4*maxWatches; got != maxWatches {
			t.Errorf("got %d queries in the background, want %d", got, maxWatches)
		}
	})
}

func TestRecoveredServerGetsItsPlaceBack(t *testing.T) {
	for _, delay := range []string{"1ms", "400ms", "3s"} {
		office.onNode(t, func(n *node) {
			for range 3 {
				n.behave("10.0.0.1: silent")
				n.probe("site.test", 3, 10*time.Second)
				n.attempt("other.test").want(t, public)
				time.Sleep(10 * time.Second)
				n.behave("10.0.0.1: " + delay + " " + inner)
				n.probe("site.test", 1, 10*time.Second)
				n.attempt("site.test").want(t, inner)
				n.attempt("other.test").want(t, inner)
			}
		})
	}
}

func TestOldSilenceLetsNoSlowServerLose(t *testing.T) {
	office.onNode(t, func(n *node) {
		n.behave("10.0.0.1: silent")
		n.probe("site.test", 1, time.Hour)
		n.behave("10.0.0.1: 400ms " + inner)
		n.attempt("other.test").want(t, inner)
	})
}

// An office's server that has lost its uplink still knows the office's names.
func TestSilenceForSomeNamesLetsNoSlowNameLose(t *testing.T) {
	for _, others := range []string{"silent", "400ms REFUSED"} {
		office.first("10.0.0.1: "+others).first("10.0.0.1 A+ office: 400ms "+inner).onNode(t, func(n *node) {
			for range 3 {
				n.attempt("office.test").want(t, inner)
				n.probe("site.test", 2, 10*time.Second)
				n.attempt("site.test").want(t, public)
			}
		})
	}
}

func TestMissingOrBrokenNameFailsBehindADeadServer(t *testing.T) {
	for second, want := range map[string]string{"NXDOMAIN": noSuchHost, "SERVFAIL": ofName + "got SERVFAIL", "silent": ofName + "timed out"} {
		office.first("site: "+second).first("10.0.0.1: silent").onNode(t, func(n *node) {
			n.attempt("site.test").want(t, "node …")
			n.attempt("site.test").want(t, want)
		})
	}
	office.first("site: silent").onNode(t, func(n *node) { n.attempt("site.test").want(t, ofName+"timed out") })
}

func TestAllServersAreAskedBeforeTheNextSearchDomain(t *testing.T) {
	s := office.first(`db\.b: 192.0.2.3`).with(resolvConf(twoServers + "\nsearch a.test b.test")).with(host("db"))
	s.first(`1 A+ db\.a: SERVFAIL`).want(t, public)
	s.first(`1 A+ db\.a: NXDOMAIN`).want(t, "192.0.2.3")
	s.first(`db\.a: SERVFAIL`).want(t, "192.0.2.3")
	s.first(`db\.a: REFUSED`).first(`1 A+ db\.a: SERVFAIL`).want(t, inner).wantQueries(t, `db\.b`, 0)
}

func TestSlowSearchDomainKeepsItsPlace(t *testing.T) {
	s := withRules("office: 2s "+inner, ": "+public).with(resolvConf("search office.test\noptions ndots:5"))
	s.onNode(t, func(n *node) { n.attempt("site.test").want(t, inner) })
}

func TestDeadServerDelaysALongSearchOnlyALittle(t *testing.T) {
	s := withRules("10.0.0.1: silent", hasBoth).with(resolvConf(twoServers + "\nsearch a b c d e\noptions ndots:5"))
	s.onNode(t, func(n *node) {
		n.attempt("site.test").want(t, stillAwaited)
		got := n.attempt("site.test")
		got.want(t, bothAddresses)
		if got.elapsed > 600*ms {
			t.Errorf("the lookup took %v", got.elapsed)
		}
	})
}

// A target that needs most of its timeout would otherwise be Down for as long as the server is
// dead.
func TestDeadServerThatWasSlowCostsEachLookupOnlyAShortWait(t *testing.T) {
	office.first("10.0.0.1: 900ms "+inner).onNode(t, func(n *node) {
		names := []string{"site.test", "other.test"}
		for _, name := range names {
			n.probe(name, 2, 5*time.Second)
		}
		n.behave("10.0.0.1: silent")
		for _, name := range names {
			n.probe(name, 2, 5*time.Second)
			start := time.Now()
			n.attempt(name).want(t, public)
			if took := time.Since(start); took > 500*time.Millisecond {
				t.Errorf("the lookup of %s took %v", name, took)
			}
		}
	})
}
