package resolve

import (
	"context"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// Most tests here begin with a scene that has one result. They then change one detail, and expect
// another result.

const (
	ms = time.Millisecond
	// bothAddresses is the text for a lookup that the rule hasBoth answers.
	bothAddresses = "192.0.2.1 2001:db8::1"
	hasBoth       = ` site\.test\.$: ` + bothAddresses
	twoServers    = "nameserver 10.0.0.1\nnameserver 10.0.0.2"
)

func host(name string) func(*scene)        { return func(s *scene) { s.Host = name } }
func family(f check.IPFamily) func(*scene) { return func(s *scene) { s.Family = f } }
func resolvConf(text string) func(*scene)  { return func(s *scene) { s.resolvConf = text } }
func servers(list ...string) func(*scene)  { return func(s *scene) { s.Servers = list } }

func TestAddressesAndHostsFileNeedNoQuery(t *testing.T) {
	s := withRules(": 192.0.2.9")
	s.hosts = "# 192.0.2.4 site.test\n\nbad site.test\n192.0.2.3 first SITE.test # second.test\n::ffff:192.0.2.5 site.test"
	for name, want := range map[string]string{
		"::ffff:192.0.2.1": "192.0.2.1", "2001:db8::1": "2001:db8::1", "first": "192.0.2.3", "site.TEST.": "192.0.2.3 192.0.2.5",
		"second.test": "192.0.2.9",
	} {
		if got := s.with(host(name)).want(t, want); got.Queried != (name == "second.test") || got.Queried != (got.count("udp") > 0) {
			t.Errorf("%s: Queried is %t after %q", name, got.Queried, got.queries)
		}
	}
	s.with(servers("10.0.0.2")).want(t, "192.0.2.9").wantQueries(t, "udp 10.0.0.2", 2)
}

func TestFamilySelectsTheQueries(t *testing.T) {
	s := withRules(hasBoth)
	s.want(t, bothAddresses).wantQueries(t, "udp", 2)
	s.with(family(check.IPv4)).want(t, "192.0.2.1").wantQueries(t, "udp", 1)
	s.with(family(check.IPv6)).want(t, "2001:db8::1").wantQueries(t, "udp", 1)
	s.first(" A :").want(t, "2001:db8::1")
	s.first(" A :").with(family(check.IPv4)).want(t, "name DNS: resolve: the host has no IPv4 address")
	s.first("AAAA: ::ffff:192.0.2.2").want(t, "192.0.2.1 192.0.2.2")
}

func TestAccessRulesApplyOnlyToServersOfCheck(t *testing.T) {
	s := withRules(hasBoth)
	s.with(servers("10.0.0.8")).want(t, bothAddresses)
	s.with(servers("10.0.0.9")).want(t, "node Denied: resolve: no name server works (10.0.0.9): denied").wantQueries(t, "udp", 0)
	s.with(servers("10.0.0.9", "10.0.0.8")).want(t, bothAddresses)
	s.with(resolvConf("nameserver 10.0.0.9")).want(t, bothAddresses)
}

func TestOneHealthyServerMakesItTheFaultOfTheName(t *testing.T) {
	s := withRules(": SERVFAIL").with(resolvConf(twoServers))
	s.want(t, "node : resolve: no name server works (10.0.0.1, 10.0.0.2): got SERVFAIL")
	for _, server := range []string{"10.0.0.1", "10.0.0.2"} {
		s.first(server+" A muster-: NXDOMAIN").want(t, "name DNS: resolve: the name server "+server+" works, …: got SERVFAIL")
	}
}

func TestLostQueryIsRepeated(t *testing.T) {
	s := withRules(hasBoth)
	s.want(t, bothAddresses).wantQueries(t, "muster-", 0)
	// The first try has the AAAA record when the second try cancels it. That half must not win.
	s.first(" A site: once silent").want(t, bothAddresses).wantTimes(t, timeout/3+ms, ms)
	s.first(" A site: SERVFAIL").want(t, "2001:db8::1")
}

func TestWaitForIPv6IsShortOnlyAfterAResultForIPv4(t *testing.T) {
	s := withRules("AAAA: 600ms 2001:db8::1", " A : 192.0.2.1")
	s.want(t, "192.0.2.1").wantTimes(t, 501*ms, ms)
	s.first("AAAA: 400ms 2001:db8::1").want(t, bothAddresses).wantTimes(t, 400*ms, ms)
	s.first(" A : NXDOMAIN").want(t, noSuchHost)
	s.first(" A :").want(t, "2001:db8::1").wantTimes(t, 600*ms, 600*ms)
	s.WantsAll = true
	s.want(t, bothAddresses)
	s.first("AAAA: silent").want(t, "192.0.2.1").wantTimes(t, ms+(timeout-ms)/4, ms)
}

func TestFaultOfEitherFamilyCountsWithoutAddresses(t *testing.T) {
	s := withRules("site:")
	s.want(t, noSuchHost)
	s.first("AAAA: SERVFAIL").want(t, ofName+"got SERVFAIL")
	s.first(" A site: NOTIMP").want(t, ofName+"got NOTIMP")
	s.first(" A site: NOTIMP").first("AAAA: SERVFAIL").want(t, ofName+"got NOTIMP")
	s.first(" A site: NXDOMAIN").first("AAAA: SERVFAIL").want(t, noSuchHost)
}

func TestOnlyAnEmptyAnswerWithoutAuthorityAndRecursionIsAReferral(t *testing.T) {
	for words, want := range map[string]string{
		"norecurse": ofName + "got a referral", "": noSuchHost, "norecurse authority": noSuchHost, "norecurse NXDOMAIN": noSuchHost,
		"norecurse 192.0.2.1": "192.0.2.1",
	} {
		withRules("site: "+words).first("AAAA: authority").want(t, want)
	}
}

func TestEachPartOfTheControlResponseDecides(t *testing.T) {
	for _, tc := range []struct{ name, control, want string }{
		{"SERVFAIL", "NXDOMAIN", ofName + "got SERVFAIL"},
		// Only the fault of the search differs from the first row.
		{"silent", "NXDOMAIN", ofName + "timed out"},
		{"REFUSED", "NXDOMAIN", ofName + "got REFUSED"},
		{"closed", "NXDOMAIN", ofNode + "closed"},
		{"nofiles", "NXDOMAIN", ofNode + "nofiles"},
		// Only the control response differs from the first row.
		{"SERVFAIL", "192.0.2.1", ofName + "got SERVFAIL"},
		{"SERVFAIL", "NXDOMAIN 5900ms", ofName + "got SERVFAIL"},
		{"SERVFAIL", "NXDOMAIN 6100ms", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "closed", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "SERVFAIL", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "SERVFAIL reason", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "norecurse", ofNode + "got SERVFAIL"},
		// The server refuses the control query.
		{"SERVFAIL", "REFUSED", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "REFUSED edns", ofNode + "got SERVFAIL"},
		{"SERVFAIL", "REFUSED reason", ofName + "got SERVFAIL"},
		{"SERVFAIL", "REFUSED norecurse", ofName + "got SERVFAIL"},
		{"REFUSED", "REFUSED norecurse", ofNode + "got REFUSED"},
		{"closed", "REFUSED norecurse", ofNode + "closed"},
	} {
		t.Run(tc.name+" and "+tc.control, func(t *testing.T) { withRules("muster-: "+tc.control, "site: "+tc.name).want(t, tc.want) })
	}
}

func TestControlQuerySurvivesALostPacket(t *testing.T) {
	withRules("muster-: once silent", "muster-: NXDOMAIN", "site: REFUSED").want(t, ofName+"got REFUSED")
}

func TestLookupDoesNotWaitForTheControlQueryAfterItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &controlQuery{done: make(chan struct{})}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if response := c.wait(ctx); response != nil {
			t.Errorf("got %v", response)
		}
	})
}

func TestControlQueryIsSharedOnlyIfEachPartOfItsKeyIsEqual(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Request)
		want   int
	}{
		"another host in the domain": {func(r *Request) { r.Host = "www.other.test" }, 1},
		"the same second":            {func(*Request) { time.Sleep(900 * ms) }, 1},
		"server":                     {func(r *Request) { r.Servers = []string{"10.0.0.2"} }, 2},
		"port":                       {func(r *Request) { r.Servers = []string{"10.0.0.1:54"} }, 2},
		"domain":                     {func(r *Request) { r.Host = "www.site.example" }, 2},
		"second":                     {func(*Request) { time.Sleep(time.Second) }, 2},
		"timeout":                    {func(r *Request) { r.Timeout = timeout / 2 }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, n := New(fstest.MapFS{}), &network{rules: []string{"muster-: once NXDOMAIN", ": SERVFAIL"}}
				request := Request{Host: "www.site.test", Servers: []string{"10.0.0.1"}}
				lookUp(t, r, n, request).want(t, ofName+"got SERVFAIL")
				tc.change(&request)
				got := lookUp(t, r, n, request)
				got.wantQueries(t, "muster-", tc.want)
				got.want(t, map[int]string{1: ofName, 2: ofNode}[tc.want]+"got SERVFAIL")
			})
		})
	}
}

func TestTargetsShareTheirControlQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, n := New(scene{}.files()), &network{rules: []string{": SERVFAIL"}}
		for i := range 200 {
			lookUp(t, r, n, Request{Host: fmt.Sprintf("www.site-%d.test", i)}).want(t, ofNode+"got SERVFAIL")
		}
		if got := n.count("muster-"); got != 1 {
			t.Errorf("got %d control queries in one second", got)
		}
	})
}

func TestControlQueryOutlivesTheLookupThatStartedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, n := New(scene{}.files()), &network{rules: []string{"muster-: 500ms NXDOMAIN", " A site: once SERVFAIL", hasBoth, ": SERVFAIL"}}
		lookUp(t, r, n, Request{Family: check.IPv4}).want(t, "192.0.2.1")
		got := lookUp(t, r, n, Request{Host: "other.test"})
		got.want(t, ofName+"got SERVFAIL")
		got.wantQueries(t, "muster-", 1)
	})
}

func TestControlQueryHasARandomNameInTheTopLevelDomain(t *testing.T) {
	s := withRules(": SERVFAIL").with(resolvConf("search office.example other.invalid\noptions ndots:5"))
	for name, domain := range map[string]string{"www.site.test": "test", "site.test.": "test", "db": "example"} {
		s.with(host(name)).want(t, ofNode+"got SERVFAIL").wantQueries(t, `A muster-\w{20,}\.`+domain+`\.$`, 1)
	}
}

func TestAliasesOfAuthoritativeServerAreFollowed(t *testing.T) {
	s := withRules(hasBoth, " one: >site.test.", " two: >one.test.", " lost: >missing.test.", " loop: >loop.test.")
	s.with(host("one.test")).want(t, noSuchHost).wantQueries(t, "site", 0)
	s = s.with(servers("10.0.0.1"))
	s.with(host("one.test")).want(t, bothAddresses)
	s.with(host("two.test")).want(t, bothAddresses)
	s.with(host("lost.test")).want(t, noSuchHost).wantQueries(t, " A ", 2)
	s.with(host("loop.test")).want(t, noSuchHost).wantQueries(t, " A ", maxAliases)
	s.with(host("one.test")).first(" one: >site.test. 192.0.2.2 2001:db8::2").want(t, "192.0.2.2 2001:db8::2")
	s.with(host("one.test")).first(" one:").want(t, noSuchHost).wantQueries(t, " A ", 1)
}

func TestFamiliesWaitAtTheSameTimeAlsoForFurtherQueries(t *testing.T) {
	s := withRules(" site: 1s 192.0.2.1 2001:db8::1", " one: 1s >site.test.")
	s.want(t, bothAddresses).wantTimes(t, time.Second, time.Second)
	s.with(resolvConf("options use-vc")).want(t, bothAddresses).wantTimes(t, time.Second, time.Second)
	s.with(servers("10.0.0.1")).with(host("one.test")).want(t, bothAddresses).wantTimes(t, 2*time.Second, 2*time.Second)
}

func TestSearchDomainsAreTriedInTheOrderOfNdots(t *testing.T) {
	s := withRules(hasBoth, `site\.test\.a\.example: 192.0.2.2`, `b\.example: 192.0.2.3`).with(resolvConf("search a.example b.example"))
	s.want(t, bothAddresses)
	s.with(host("db")).want(t, "192.0.2.3")
	s.with(host("db")).first(`a\.example: SERVFAIL`).want(t, "192.0.2.3")
	s.with(host("db")).with(servers("10.0.0.1")).want(t, noSuchHost)
	s.with(resolvConf("search a.example\noptions ndots:2")).want(t, "192.0.2.2")
	tooLong := strings.Repeat("label.", 40) + "test"
	s.with(host(tooLong)).with(resolvConf("search long-domain.b.example")).want(t, noSuchHost).wantQueries(t, "example", 0)
}

func TestRefusalCountsOnlyForTheLikeliestName(t *testing.T) {
	s := withRules().with(resolvConf("search a.example b.example")).with(host("db"))
	s.want(t, noSuchHost)
	s.first(`db\.a: REFUSED`).want(t, ofName+"got REFUSED")
	s.first(`db\.b: REFUSED`).want(t, noSuchHost)
	s.first(`db\.b: SERVFAIL`).want(t, ofName+"got SERVFAIL")
	s.first(`db\.b: SERVFAIL`).first(`db\.a: NOTIMP`).want(t, ofName+"got NOTIMP")
}

// A name server may reject all names without a dot, so that proves nothing about its health.
func TestMissingShortNameFails(t *testing.T) {
	for _, code := range []string{"REFUSED", "SERVFAIL"} {
		for _, search := range []string{"search office.test", "search . office.test\noptions ndots:0"} {
			s := withRules(": " + code).with(resolvConf(search)).with(host("db"))
			s.want(t, ofNode+"got "+code)
			s.first(`\.test\.$: NXDOMAIN`).want(t, "name DNS: resolve: …")
		}
	}
}

func TestSilentSearchDomainMakesNoOtherNameFail(t *testing.T) {
	s := withRules("office: silent", hasBoth).with(resolvConf("search office.test\noptions ndots:5"))
	s.want(t, bothAddresses)
	s.onNode(t, func(n *node) {
		n.attempt("site.test").want(t, "node : resolve: the name server 10.0.0.1 works, but its search domains have used up the time")
		n.attempt("site.test").want(t, bothAddresses)
	})
}

func TestResolvConfSelectsTheServersAndTheProtocol(t *testing.T) {
	s := withRules(": SERVFAIL")
	s.with(resolvConf("options edns0 use-vc")).want(t, ofNode+"…").wantQueries(t, "udp", 0)
	s.with(resolvConf("# options edns0 use-vc")).want(t, ofNode+"…").wantQueries(t, "tcp", 0)
	s.with(resolvConf("options edns0 use-vc")).with(servers("10.0.0.1")).want(t, ofNode+"…").wantQueries(t, "tcp", 0)
	s.with(resolvConf("nameserver a\nnameserver b\n"+twoServers)).want(t, "node … (10.0.0.1, 10.0.0.2): …")
	s.with(resolvConf("# no nameserver")).want(t, "node … (127.0.0.1): …")
	s.with(resolvConf(twoServers+"\nnameserver 10.0.0.3\nnameserver 10.0.0.4")).want(t, "node … (10.0.0.1, 10.0.0.2, 10.0.0.3): …")
}

// brokenFile is a directory in which one file can't be opened.
type brokenFile struct {
	fs.FS
	name string
	err  error
}

func (b brokenFile) Open(name string) (fs.File, error) {
	if name == b.name {
		return nil, b.err
	}
	return b.FS.Open(name)
}

func TestOnlyAMissingOrForbiddenFileCountsAsEmpty(t *testing.T) {
	for _, name := range []string{"resolv.conf", "hosts", "nsswitch.conf"} {
		for err, want := range map[error]string{
			fs.ErrNotExist: bothAddresses, fs.ErrPermission: bothAddresses, fs.ErrInvalid: "node : resolve: invalid argument",
		} {
			synctest.Test(t, func(t *testing.T) {
				lookUp(t, New(brokenFile{scene{}.files(), name, err}), &network{rules: []string{hasBoth}}, Request{}).want(t, want)
			})
		}
	}
}

func TestFilesAreReadAgainAfterFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := scene{hosts: "192.0.2.1 site.test"}.files()
		r := New(files)
		lookUp(t, r, &network{}, Request{}).want(t, "192.0.2.1")
		files["hosts"].Data = []byte("192.0.2.2 site.test")
		time.Sleep(5*time.Second - ms)
		lookUp(t, r, &network{}, Request{}).want(t, "192.0.2.1")
		time.Sleep(ms)
		lookUp(t, r, &network{}, Request{}).want(t, "192.0.2.2")
	})
}

func TestHostsFileIsParsedOnlyAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := nodeFiles{etc: scene{hosts: strings.Repeat("0.0.0.0 ads.test\n", 1000)}.files()}
		allocations := testing.AllocsPerRun(1, func() {
			time.Sleep(filesTTL)
			if cfg, _ := files.config(); len(cfg.listed("ads.test", "")) == 0 {
				t.Error("the name is missing")
			}
		})
		if allocations > 500 {
			t.Errorf("got %v allocations for a file that has not changed", allocations)
		}
	})
}

func TestNamesWithOneAddressDoNotShareTheirOthers(t *testing.T) {
	s := scene{hosts: "192.0.2.1 a b\n192.0.2.2 a\n192.0.2.3 b"}
	s.with(host("a")).want(t, "192.0.2.1 192.0.2.2")
	s.with(host("b")).want(t, "192.0.2.1 192.0.2.3")
}

func TestEntryOfHostsFileWithoutTheFamilyIsIgnored(t *testing.T) {
	s := withRules(hasBoth)
	s.hosts = "192.0.2.3 site.test"
	s.with(family(check.IPv4)).want(t, "192.0.2.3")
	s.with(family(check.IPv6)).want(t, "2001:db8::1")
}

func TestQueriesHaveEDNSOnlyIfThoseOfGlibcHaveIt(t *testing.T) {
	withRules(hasBoth).want(t, bothAddresses).wantQueries(t, "edns", 0)
	withRules(hasBoth).with(resolvConf("options edns0")).want(t, bothAddresses).wantQueries(t, "edns", 2)
	for _, flaw := range []string{"silent", "FORMERR", "NOTIMP", "SERVFAIL", "REFUSED"} {
		s := withRules("edns: "+flaw, hasBoth, "broken: SERVFAIL")
		s.want(t, bothAddresses).wantTimes(t, ms, ms)
		s.with(host("broken.test")).want(t, ofName+"got SERVFAIL")
		s.with(servers("10.0.0.1")).want(t, bothAddresses).wantQueries(t, "edns", 2)
	}
}

func TestOptionNoAAAAHidesIPv6(t *testing.T) {
	s := withRules(hasBoth).with(resolvConf("options ndots:1 no-aaaa"))
	s.want(t, "192.0.2.1").wantQueries(t, "AAAA", 0)
	s.with(family(check.IPv6)).want(t, "node : resolve: the node's resolv.conf has the option no-aaaa")
}
