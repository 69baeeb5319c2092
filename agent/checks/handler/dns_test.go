package handler

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/check"
)

// serveUDP returns the address of a server that responds to each packet with the packets of
// respond.
func serveUDP(t *testing.T, ip string, respond func([]byte) [][]byte) string {
	socket, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	if err != nil {
		unavailable(t, err)
	}
	t.Cleanup(func() { socket.Close() })
	go func() {
		for buffer := make([]byte, 2048); ; {
			n, from, err := socket.ReadFrom(buffer)
			if err != nil {
				return
			}
			for _, packet := range respond(buffer[:n]) {
				socket.WriteTo(packet, from)
			}
		}
	}()
	return socket.LocalAddr().String()
}

// replies returns a name server that sends one response for each change.
func replies(changes ...func(*dns.Msg)) func([]byte) [][]byte {
	return func(packet []byte) (packets [][]byte) {
		var query dns.Msg
		must(0, query.Unpack(packet))
		for _, change := range changes {
			r := new(dns.Msg).SetReply(&query)
			change(r)
			packets = append(packets, must(r.Pack()))
		}
		return packets
	}
}

func rcode(code int) func(*dns.Msg) { return func(r *dns.Msg) { r.Rcode = code } }

// withRecords adds records for the name of the query. It changes the name's case, as some servers
// do.
func withRecords(records ...string) func(*dns.Msg) {
	return func(r *dns.Msg) {
		for _, record := range records {
			r.Answer = append(r.Answer, must(dns.NewRR(r.Question[0].Name+" "+record)))
		}
		r.Question[0].Name = strings.ToUpper(r.Question[0].Name)
	}
}

func TestDNSAnswerNeedsTheRecordsThatTheCheckExpects(t *testing.T) {
	t.Parallel()
	const ok, empty = "ok: …", "Content: the answer has no A record, and dns.allowEmpty is not set"
	none := func(patterns ...string) check.DNS { return check.DNS{FailIfMatchesRegexp: patterns} }
	every := func(patterns ...string) check.DNS {
		return check.DNS{FailIfNotMatchesRegexp: patterns, AllowEmpty: true}
	}
	alias, two := []string{"CNAME cdn.test."}, []string{"A 192.0.2.1", "A 10.0.0.1"}
	for _, tc := range []struct {
		records []string
		query   check.DNS
		want    string
	}{
		{nil, check.DNS{}, empty},
		{nil, check.DNS{QueryType: "ANY"}, "Content: the answer has no ANY record…"},
		{nil, check.DNS{AllowEmpty: true}, ok},
		{nil, check.DNS{ValidRcodes: []string{"NOERROR", "NXDOMAIN"}}, ok},
		{nil, check.DNS{ValidRcodes: []string{"NOERROR", "REFUSED"}}, empty},
		{nil, none("."), ok},
		{nil, none(`\tA\t`), ok},
		{nil, none(`\t10\.`, `\tA\t[^1]`, "CNAME"), empty},
		{nil, every("."), "Content: no record matches `.`"},
		{alias, check.DNS{}, empty + ": www.example.test. 3600 IN CNAME cdn.test."},
		{alias, check.DNS{QueryType: "CNAME"}, ok},
		{alias, check.DNS{QueryType: "ANY"}, ok},
		{alias, check.DNS{FailIfNoneMatchesRegexp: []string{"cdn"}}, ok},
		{append(alias, two...), check.DNS{}, ok},
		{append(alias, two...), every(`\tA\t`), "Content: a record does not match `\\tA\\t`: … CNAME cdn.test."},
		{two, every(`\tA\t`, `1$`), ok},
		{two, none(`\t172\.`), ok},
		{two, none(`\t172\.`, `\t10\.`), "Content: a record matches `\\t10\\.`: www.example.test. 3600 IN A 10.0.0.1"},
	} {
		withQuery("dns://"+serveUDP(t, "127.0.0.1", replies(withRecords(tc.records...))), tc.query).want(t, tc.want)
	}
}

// miekg/dns v1.1.74 escapes the strings in TXT.Txt as in a zone file, so joining them is not
// enough.
func TestPatternsSeeBothFormsOfTXTRecord(t *testing.T) {
	t.Parallel()
	key := strings.Repeat("k", 300)
	for record, patterns := range map[string][]string{
		`"p=` + key[:250] + `" "` + key[250:] + `"`: {"^p=" + key + "$"},
		`"v=spf1 " "-all"`:                          {`^v=spf1 -all$`, `spf1 " "-all"$`},
		`"a\"b;c\195\169"`:                          {`é`, `a"b`, `\\195\\169`},
		`"\195" "\169\\" "065"`:                     {`^é\\065$`},
	} {
		target := "dns://" + serveUDP(t, "127.0.0.1", replies(withRecords("TXT "+record)))
		withQuery(target, check.DNS{QueryType: "TXT", FailIfNoneMatchesRegexp: patterns, FailIfNotMatchesRegexp: patterns}).want(t, "ok: …")
		withQuery(target, check.DNS{QueryType: "TXT", FailIfMatchesRegexp: patterns[:1]}).want(t, "Content: a record matches …")
	}
}

func TestDNSRepeatsQueryWithoutEDNS(t *testing.T) {
	t.Parallel()
	for _, withEDNS := range []func([]byte) [][]byte{
		replies(func(r *dns.Msg) { r.Rcode, r.Question = dns.RcodeFormatError, nil }),
		replies(rcode(dns.RcodeNotImplemented)), replies(rcode(dns.RcodeServerFailure)), replies(),
	} {
		withQuery("dns://"+serveUDP(t, "127.0.0.1", func(query []byte) [][]byte {
			if additionalRecords := query[11]; additionalRecords > 0 {
				return withEDNS(query)
			}
			return replies(withRecords("A 192.0.2.1"))(query)
		}), check.DNS{}).wantAtTimeout(t, "ok: NOERROR with 1 record")
	}
}

// miekg/dns v1.1.74 reads only as many bytes of a packet as the query has allowed. dig 9.18 reads
// the whole packet.
func TestDNSRepeatsQueryOverTCPAfterOversizedPacket(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	respond := replies(withRecords(slices.Repeat([]string{"A 192.0.2.1"}, 100)...))
	address := serveUDP(t, "127.0.0.1", respond)
	serveOn(t, must(net.Listen("tcp", address)), func(c net.Conn) {
		stream := &dns.Conn{Conn: c}
		stream.Write(respond(must(stream.ReadMsgHeader(nil)))[0])
	})
	withQuery("dns://"+address, check.DNS{}).want(t, "ok: NOERROR with 100 records")
}

func TestDNSRepeatsLostQuery(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	withQuery("dns://"+serveUDP(t, "127.0.0.1", func(query []byte) [][]byte {
		if !seen[string(query)] {
			seen[string(query)] = true
			return nil
		}
		return replies(withRecords("A 192.0.2.1"))(query)
	}), check.DNS{}).wantAtTimeout(t, "ok: NOERROR with 1 record")
}

func TestDNSJudgesResponses(t *testing.T) {
	t.Parallel()
	server := func(respond func([]byte) [][]byte) string { return "dns://" + serveUDP(t, "127.0.0.1", respond) }
	referral := func(r *dns.Msg) { r.Ns = []dns.RR{must(dns.NewRR("test. NS ns.test."))} }
	otherID := func(r *dns.Msg) { r.Id, r.Rcode = r.Id+1, dns.RcodeRefused }
	for want, respond := range map[string]func([]byte) [][]byte{
		"Status: got SERVFAIL, want NOERROR":                                     replies(rcode(dns.RcodeServerFailure)),
		"Status: got code 15, want NOERROR":                                      replies(rcode(15)),
		"ok: NOERROR with 1 record":                                              replies(otherID, withRecords("A 192.0.2.1")),
		"Content: response: the target answered another question":                replies(func(r *dns.Msg) { r.Question[0].Name = "b.test." }),
		"Status: got FORMERR, want NOERROR":                                      replies(rcode(dns.RcodeFormatError)),
		"Content: the answer has no A record, …: test. 3600 IN NS ns.test.":      replies(referral),
		"Content: response: invalid data: …":                                     func([]byte) [][]byte { return [][]byte{[]byte("hello")} },
		"Content: response: the target sent a query, so it is not a name server": func(query []byte) [][]byte { return [][]byte{query} },
	} {
		withQuery(server(respond), check.DNS{}).want(t, want)
	}
	valid := check.DNS{ValidRcodes: []string{"NXDOMAIN", "REFUSED"}}
	withQuery(server(replies(rcode(dns.RcodeRefused))), valid).want(t, "ok: REFUSED with 0 records")
	withQuery(server(replies(rcode(dns.RcodeSuccess))), valid).want(t, "Status: got NOERROR, want NXDOMAIN or REFUSED")
	withQuery(server(replies()), valid).wantAtTimeout(t, "Timeout: response: timed out after …")
}

// For 60 records that do not fit a UDP response, dnsmasq 2.90 sent a part of them in our trial, and
// unbound 1.17 sent none. Both set the flag TC, and blackbox_exporter 0.23 reported success.
func TestDNSRepeatsTruncatedQueryOverTCP(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	hosts := "2001:db8::80 www.example.test\n192.0.2.80 www.example.test\n"
	var all []string
	for i := range 120 {
		hosts += fmt.Sprintf("192.0.2.%d many.example.test\n", i)
		all = append(all, fmt.Sprintf(`\.2\.%d$`, i))
	}
	start(t, exec.Command(program(t, "dnsmasq"), "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/",
		"--addn-hosts="+writeFile(t.TempDir(), "hosts", hosts), "--mx-host=example.test,mail.example.test"))
	waitFor(t, "dnsmasq", func() bool {
		return fits(withQuery("dns://127.0.0.1", check.DNS{}).run(), "ok: NOERROR with 1 record")
	})
	for _, target := range []string{"dns://site.test", "dns://[::1]"} {
		for _, tc := range []struct {
			name, kind string
			patterns   []string
			want       string
		}{
			{"many.example.test", "", all, "ok: NOERROR with 120 records"},
			{"www.example.test", "AAAA", []string{`\tAAAA\t2001:db8::80$`}, "ok: NOERROR with 1 record"},
			{"example.test.", "MX", []string{"mail"}, "ok: NOERROR with 1 record"},
			{"example.test", "A", nil, "Content: the answer has no A record, …"},
			{"none.example.test", "", nil, "Status: got NXDOMAIN, want NOERROR"},
			{"www.example.test", "A", []string{"80$", "81$"}, "Content: no record matches `81$`: www.example.test. 0 IN A 192.0.2.80"},
		} {
			withQuery(target, check.DNS{QueryName: tc.name, QueryType: tc.kind, FailIfNoneMatchesRegexp: tc.patterns}).want(t, tc.want)
		}
	}
	withQuery("dns://127.0.0.1:54", check.DNS{}).want(t, "Refused: response: connection refused")
	onlyUDP := serveUDP(t, "127.0.0.1", replies(func(r *dns.Msg) { r.Truncated = true }))
	withQuery("dns://"+onlyUDP, check.DNS{}).want(t, "Refused: connect: connection refused")
}

func TestDNSAsksOneServerAlthoughItsNameMoves(t *testing.T) {
	if !inNamespace(t) { // the server needs one port for UDP and TCP
		return
	}
	address := serveUDP(t, "127.0.0.1", replies(func(r *dns.Msg) {
		r.Truncated = true
		names.Store("moving.test", "127.0.0.2")
	}))
	go (&dns.Server{Listener: must(net.Listen("tcp", address)), Handler: dns.HandlerFunc(answerFromNames)}).ActivateAndServe()
	r := withQuery("dns://"+named("moving.test", address), check.DNS{}).want(t, "ok: NOERROR with 1 record")
	if r.Address != "127.0.0.1" {
		t.Errorf("got the address %s, want that of the first query", r.Address)
	}
}

func TestDNSKnowsAllValidTypesAndCodes(t *testing.T) {
	t.Parallel()
	for _, name := range check.DNSQueryTypes {
		if dns.StringToType[name] == 0 {
			t.Errorf("the type %s is unknown", name)
		}
	}
	for _, name := range check.DNSRcodes {
		if got := dns.RcodeToString[dns.StringToRcode[name]]; got != name {
			t.Errorf("the code %s is spelled %s", name, got)
		}
	}
}
