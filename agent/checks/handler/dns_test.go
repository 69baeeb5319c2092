package handler

import (
	"fmt"
	"net"
	"os/exec"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/spec"
)

// serveUDP returns the address of a server that responds to each packet with the packets of respond.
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

func TestDNSJudgesResponses(t *testing.T) {
	t.Parallel()
	server := func(respond func([]byte) [][]byte) string { return "dns://" + serveUDP(t, "127.0.0.1", respond) }
	otherID := func(r *dns.Msg) { r.Id, r.Rcode = r.Id+1, dns.RcodeRefused }
	for want, respond := range map[string]func([]byte) [][]byte{
		"Status: got SERVFAIL, want NOERROR":                                     replies(rcode(dns.RcodeServerFailure)),
		"Status: got code 15, want NOERROR":                                      replies(rcode(15)),
		"ok: NOERROR with 0 records":                                             replies(otherID, rcode(dns.RcodeSuccess)),
		"Content: response: invalid data: …":                                     func([]byte) [][]byte { return [][]byte{[]byte("hello")} },
		"Content: response: the target sent a query, so it is not a name server": func(query []byte) [][]byte { return [][]byte{query} },
	} {
		withQuery(server(respond), spec.DNSCheck{}).want(t, want)
	}
	valid := spec.DNSCheck{ValidRcodes: []string{"NXDOMAIN", "REFUSED"}}
	withQuery(server(replies(rcode(dns.RcodeRefused))), valid).want(t, "ok: REFUSED with 0 records")
	withQuery(server(replies(rcode(dns.RcodeSuccess))), valid).want(t, "Status: got NOERROR, want NXDOMAIN or REFUSED")
	withQuery(server(replies()), valid).wantAtTimeout(t, "Timeout: response: timed out after …")
}

// For 60 records that do not fit a UDP response, dnsmasq 2.90 sent a part of them in our trial, and unbound 1.17 sent none. Both set the
// flag TC, and blackbox_exporter 0.23 reported success.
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
		return fits(withQuery("dns://127.0.0.1", spec.DNSCheck{}).run(), "ok: NOERROR with 1 record")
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
			{"none.example.test", "", nil, "Status: got NXDOMAIN, want NOERROR"},
			{"www.example.test", "A", []string{"80$", "81$"}, "Content: no record matches `81$`: www.example.test. 0 IN A 192.0.2.80"},
		} {
			withQuery(target, spec.DNSCheck{QueryName: tc.name, QueryType: tc.kind, FailIfNoneMatchesRegexp: tc.patterns}).want(t, tc.want)
		}
	}
	withQuery("dns://127.0.0.1:54", spec.DNSCheck{}).want(t, "Refused: response: connection refused")
	onlyUDP := serveUDP(t, "127.0.0.1", replies(func(r *dns.Msg) { r.Truncated = true }))
	withQuery("dns://"+onlyUDP, spec.DNSCheck{}).want(t, "Refused: connect: connection refused")
}

func TestDNSAsksOneServerAlthoughItsNameMoves(t *testing.T) {
	if !inNamespace(t) { // the server needs one port for UDP and TCP
		return
	}
	address := serveUDP(t, "127.0.0.1", replies(func(r *dns.Msg) {
		r.Truncated = true
		names.Store("moving.test", "127.0.0.2")
	}))
	go (&dns.Server{Listener: must(net.Listen("tcp", address)), Handler: dns.HandlerFunc(resolve)}).ActivateAndServe()
	r := withQuery("dns://"+named("moving.test", address), spec.DNSCheck{}).want(t, "ok: NOERROR with 1 record")
	if r.Address != "127.0.0.1" {
		t.Errorf("got the address %s, want that of the first query", r.Address)
	}
}

func TestDNSKnowsAllValidTypesAndCodes(t *testing.T) {
	t.Parallel()
	for _, name := range spec.DNSQueryTypes {
		if dns.StringToType[name] == 0 {
			t.Errorf("the type %s is unknown", name)
		}
	}
	for _, name := range spec.DNSRcodes {
		if got := dns.RcodeToString[dns.StringToRcode[name]]; got != name {
			t.Errorf("the code %s is spelled %s", name, got)
		}
	}
}
