package handler

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestInternationalNamesAreSentInPunycode(t *testing.T) {
	testenv.Slow(t, "makes many TLS handshakes")
	t.Parallel()
	for name, ascii := range map[string]string{
		"müller.test": "xn--mller-kva.test", "MÜLLER.test": "xn--mller-kva.test", "mu\u0308ller。test": "xn--mller-kva.test",
		"straße.test": "xn--strae-oqa.test", "пример.рф": "xn--e1afmkfd.xn--p1ai", "_a.r3---b.müller.test": "_a.r3---b.xn--mller-kva.test",
	} {
		names.Store(ascii, "127.0.0.1")
		address := serveHTTP(t, testCA.issue("site", 90*day, ascii).config(), func(_ http.ResponseWriter, r *http.Request) {
			if r.Host != named(ascii, r.Host) || r.TLS.ServerName != ascii {
				t.Errorf("%s: got the host %q and the server name %q", name, r.Host, r.TLS.ServerName)
			}
		})
		host := named(name, address)
		testCheck{target: "https://" + host}.want(t, "ok: status 200")
		testCheck{target: "wss://" + host}.want(t, "Status: got 200, want 101")
		testCheck{target: "tls://" + host}.want(t, "ok: connected")
		testCheck{target: "tls://" + address}.withTLS(check.TLS{ServerName: name}).want(t, "ok: connected")
		withHTTP("https://"+address, check.HTTP{Headers: []check.Header{{Name: "host", Value: host}}}).want(t, "ok: status 200")
		for _, location := range []string{host, url.PathEscape(host)} {
			testCheck{target: "http://" + serve(t, says("HTTP/1.1 302 Found\r\nLocation: https://"+location+"\r\n\r\n"))}.want(t, "ok: status 200…")
		}
		server := serveUDP(t, "127.0.0.1", func(packet []byte) [][]byte {
			var query dns.Msg
			if err := query.Unpack(packet); err != nil || query.Question[0].Name != ascii+"." {
				t.Errorf("%s: got the question %v", name, query.Question)
			}
			return [][]byte{must(new(dns.Msg).SetRcode(&query, dns.RcodeNameError).Pack())}
		})
		withQuery("dns://"+named(name, server), check.DNS{QueryName: name}).want(t, "Status: got NXDOMAIN…")
	}
}
