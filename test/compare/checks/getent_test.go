package checks

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// The cases in this file compare the address that muster probes with the address that glibc's
// "getent ahosts" prints. Each source of addresses gives another address, and the verdict of a case
// is the name of that source. Without an address, it is Down or Unknown.

// sources has the address that each source gives.
var sources = map[string]string{
	"first": "198.51.100.1", "second": "198.51.100.2", "next-domain": "198.51.100.3", "no-domain": "198.51.100.4", "hosts": live4,
	"first-ipv6": "2001:db8:1::1", "second-ipv6": "2001:db8:1::2",
}

// The name servers of these cases. The last two answer like the first one, but one is always slow,
// and the other drops EDNS.
const firstServer, secondServer, distantServer, oldRouter = "127.0.1.11", "127.0.1.12", "127.0.1.13", "127.0.1.14"

// manners has the ways in which a name server treats a name. The name FIRST.SECOND.pair.test
// selects one for each of the two servers.
var manners = map[string]delivery{
	"answers":        deliver,
	"takes-400ms":    after(400 * time.Millisecond),
	"takes-2s":       after(2 * time.Second),
	"drops":          drop,
	"servfail":       rcode(dns.RcodeServerFailure),
	"refused":        rcode(dns.RcodeRefused),
	"notimp":         rcode(dns.RcodeNotImplemented),
	"formerr":        rcode(dns.RcodeFormatError),
	"nxdomain":       rcode(dns.RcodeNameError),
	"nodata":         rcode(dns.RcodeSuccess),
	"referral":       changed(func(m *dns.Msg) { m.Answer, m.RecursionAvailable = nil, false }),
	"edns-drops":     forEDNS(drop, deliver),
	"edns-notimp":    forEDNS(rcode(dns.RcodeNotImplemented), deliver),
	"edns-formerr":   withoutEDNS,
	"edns-servfail":  forEDNS(rcode(dns.RcodeServerFailure), deliver),
	"aaaa-drops":     forAAAA(drop),
	"aaaa-refused":   forAAAA(rcode(dns.RcodeRefused)),
	"only-ipv6":      deliver,
	"truncates":      truncated(deliver),
	"large-udp-only": largeOverUDP,
}

func after(delay time.Duration) delivery { return changed(func(*dns.Msg) { time.Sleep(delay) }) }

// forEDNS is a server that does not know EDNS. It uses d for the queries that have it.
func forEDNS(d, otherwise delivery) delivery {
	return func(out dns.ResponseWriter, query, reply *dns.Msg) {
		if query.IsEdns0() == nil {
			otherwise(out, query, reply)
			return
		}
		query.Extra = nil
		d(out, query, reply)
	}
}

// largeOverUDP is a router that ignores the limit of 512 bytes, and serves nothing over TCP.
func largeOverUDP(out dns.ResponseWriter, _, reply *dns.Msg) {
	if !overUDP(out) {
		out.Close()
		return
	}
	reply.Answer = slices.Repeat(reply.Answer, 15)
	_ = out.WriteMsg(reply)
}

// answerAs fills the reply of the name server "first" or "second".
func answerAs(server string, reply *dns.Msg) delivery {
	question := reply.Question[0]
	labels := dns.SplitDomainName(question.Name)
	if question.Name == coordinatorName+"." && question.Qtype == dns.TypeA {
		reply.Answer = records(question.Name, "A 127.0.0.1")
		return deliver
	}
	if len(labels) < 2 || manners[labels[0]] == nil {
		return rcode(dns.RcodeNameError)
	}
	source := server
	manner := "answers"
	switch strings.Join(labels[2:], ".") {
	case "pair.test":
		manner = map[string]string{"first": labels[0], "second": labels[1]}[server]
	case "next.test":
		source = "next-domain"
	case "":
		source = "no-domain"
	}
	if manner == "only-ipv6" && question.Qtype == dns.TypeAAAA {
		reply.Answer = records(question.Name, "AAAA "+sources[source+"-ipv6"])
	}
	if manner != "only-ipv6" && question.Qtype == dns.TypeA {
		reply.Answer = records(question.Name, "A "+sources[source])
	}
	return manners[manner]
}

func (w *world) addGetentCases() {
	serveDNS(firstServer+":53", func(reply *dns.Msg) delivery { return answerAs("first", reply) })
	serveDNS(secondServer+":53", func(reply *dns.Msg) delivery { return answerAs("second", reply) })
	serveDNS(distantServer+":53", func(reply *dns.Msg) delivery {
		time.Sleep(700 * time.Millisecond)
		return answerAs("first", reply)
	})
	serveDNS(oldRouter+":53", func(reply *dns.Msg) delivery { return forEDNS(drop, answerAs("first", reply)) })
	w.addMannerCases()
	w.addServerCases()
	w.addSwitchCases()
}

// addMannerCases crosses the manners of two servers with each other, with the options of
// resolv.conf and with search domains.
func (w *world) addMannerCases() {
	const pair = "nameserver " + firstServer + "\nnameserver " + secondServer + "\n"
	w.write("pair.conf", pair)
	w.write("search.conf", pair+"search pair.test next.test\noptions ndots:2\n")
	options := map[string]string{"edns0": "edns0", "timeout-1": "timeout:1", "no-aaaa": "no-aaaa single-request", "use-vc": "use-vc"}
	for resolver, text := range options {
		w.write(resolver+".conf", pair+"options "+text+"\n")
	}
	for _, first := range slices.Sorted(maps.Keys(manners)) {
		for _, second := range []string{"answers", "nxdomain", "servfail", "drops"} {
			w.addGetent("pair", first+"/then-"+second, first+"."+second+".pair.test")
		}
		for _, second := range []string{"answers", "nxdomain", "refused"} {
			w.addGetent("search", first+"/then-"+second, first+"."+second)
		}
		for resolver := range options {
			// Over TCP, glibc has no timeout.
			neverEnds := resolver == "use-vc" && strings.HasSuffix(first, "drops")
			if !neverEnds {
				w.addGetent(resolver, first, first+".answers.pair.test")
			}
		}
	}
}

// addServerCases has servers with the same flaw for all names.
func (w *world) addServerCases() {
	for resolver, servers := range map[string][]string{
		"dead-first":    {silent, secondServer},
		"two-dead":      {silent, silent4, secondServer},
		"distant-first": {distantServer, secondServer},
		"old-router":    {oldRouter},
		"invalid-lines": {"router", "192.0.2", stopped, secondServer},
	} {
		w.write(resolver+".conf", "search pair.test\nnameserver "+strings.Join(servers, "\nnameserver ")+"\n")
		for _, manner := range []string{"answers", "nxdomain", "servfail"} {
			w.addGetent(resolver, manner, manner+"."+manner+".pair.test.")
			w.addGetent(resolver, manner+"/then-only-ipv6", manner+".only-ipv6.pair.test.")
		}
	}
}

// addSwitchCases crosses lines of nsswitch.conf with names. glibc skips the modules that the
// machine lacks.
func (w *world) addSwitchCases() {
	for resolver, modules := range map[string]string{
		"nss-dns-files":  "dns files",
		"nss-dns-return": "dns [NOTFOUND=return] files",
		"nss-no-dns":     "files",
		"nss-desktop":    "files mdns4_minimal [NOTFOUND=return] wins dns # myhostname",
	} {
		w.write(resolver+".conf", "nameserver "+firstServer+"\n")
		w.write(resolver+".nsswitch", "passwd: files\nhosts:\t"+modules+"\n")
		for kind, name := range map[string]string{
			"in-hosts": "listed.hosts.test", "in-dns": "answers.answers.pair.test", "in-both": "answers.hosts.test", "missing": "gone.test",
			"missing-short": "gone", "local": "nas.local", "missing-below-local": "gone.cluster.local",
		} {
			w.addGetent(resolver, kind, name)
		}
	}
}

func (w *world) addGetent(resolver, name, host string) {
	w.cases = append(w.cases, &testCase{
		name: "getent/" + resolver + "/" + name, resolver: resolver, target: host, check: object{"targets": []string{"tcp://" + host + ":1"}},
		module: object{"prober": "tcp"},
	})
}

func (c *testCase) comparesAddress() bool { return strings.HasPrefix(c.name, "getent/") }

const coordinatorName = "coordinator.test"

// joinFlag returns the flag with which the outpost of a resolver joins. Behind the old router, it
// must also resolve the coordinator's name.
func joinFlag(resolver string) string {
	if resolver == "old-router" {
		return "--join=" + coordinatorName + ":7700"
	}
	return "--join=127.0.0.1:7700"
}

// resolvers returns the resolvers that the cases use.
func (w *world) resolvers() map[string]bool {
	used := map[string]bool{}
	for _, c := range w.cases {
		used[c.resolver] = true
	}
	delete(used, "")
	return used
}

// sourceOf returns the source that gives an address, or "".
func sourceOf(address string) string {
	for source, given := range sources {
		if given == address {
			return source
		}
	}
	return ""
}

// probeWithResolver probes a case that has its own resolv.conf. A silent name server may cost one
// errored attempt, so it repeats that.
func (m *cluster) probeWithResolver(c *testCase) result {
	r, address := m.attempt(m.checks[c.id()], c.resolver)
	if r.verdict == unknown && address == "" {
		r, address = m.attempt(m.checks[c.id()], c.resolver)
	}
	if c.comparesAddress() {
		r.verdict = cmp.Or(sourceOf(address), r.verdict)
	}
	return r
}

func (w *world) probeWithGetent(c *testCase) result {
	// The command fails for a name without an address, and then prints nothing.
	output, _ := w.command(c.resolver, "getent", "ahosts", c.target).Output()
	address, _, _ := strings.Cut(string(output), " ")
	return result{cmp.Or(sourceOf(address), down), address}
}
