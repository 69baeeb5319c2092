package handler

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// The behaviours of a scripted proxy, in addition to the head of a response.
const staysSilent, closes = "silent", "closes"

// behindProxy returns a node with a scripted proxy. The script has pairs: the start of a request,
// and the proxy's reaction.
// The first pair that fits counts. A request is written like "GET site.test" or "CONNECT
// site.test:80".
func behindProxy(t *testing.T, script ...string) *Handlers {
	proxy := serve(t, func(c net.Conn) {
		r, err := http.ReadRequest(bufio.NewReader(c))
		if err != nil {
			return
		}
		for i := 0; i < len(script); i += 2 {
			if !strings.HasPrefix(r.Method+" "+r.Host, script[i]) {
				continue
			}
			switch reaction := script[i+1]; reaction {
			case closes:
			case staysSilent:
				drain(c)
			default:
				io.WriteString(c, "HTTP/1.1 "+strings.ReplaceAll(reaction, "\n", "\r\n")+"\r\n\r\n")
			}
			return
		}
		t.Errorf("the proxy got the unexpected request %s %s", r.Method, r.Host)
	})
	return newNode(Config{Proxy: "http://" + proxy})
}

// The heads are those of tinyproxy 1.11.1 and Squid 5.7, which test/compare/checks runs. tinyproxy
// adds Via only to the responses that it passes on, and Squid also to its own. tinyproxy responds
// to a wrong password with 401, and to a target that is down with 500.
func TestValidCodesApplyOnlyToResponsesOfTarget(t *testing.T) {
	t.Parallel()
	const (
		tinyproxy, viaTinyproxy = "\nServer: tinyproxy/1.11.1", "\nVia: 1.1 a (tinyproxy/1.11.1)"
		squid, viaSquid         = "\nServer: squid/5.7", "\nVia: 1.1 b (squid/5.7)"
		refused                 = "errored: the proxy of --check-proxy refuses with status …"
		unreachable             = "Unreachable: connect: the proxy responds with status …"
		passes                  = "ok: status …"
	)
	// If tunnel is empty, the proxy must get no control request.
	for _, tc := range []struct{ name, get, tunnel, want string }{
		{"tinyproxy filters", "403 Filtered" + tinyproxy, "", refused},
		{"tinyproxy rejects the password", "401 X" + tinyproxy, "", "errored: the proxy wants other credentials…"},
		{"tinyproxy lacks its upstream", "502 X" + tinyproxy, "", "errored: the proxy of --check-proxy can't reach its upstream proxy"},
		{"tinyproxy can't connect", "500 X" + tinyproxy, "", unreachable},
		{"Squid denies", "403 X" + squid + viaSquid, "", refused},
		{"Squid redirects to its notice", "302 X\nLocation: http://other.test/" + squid + viaSquid, "", refused},
		{"Squid can't connect", "503 X" + squid + viaSquid, "", unreachable},
		{"another proxy denies", "403 X\nServer: other", "403 X\nServer: other", refused},
		{"another proxy can't connect", "502 X", "502 X", unreachable},
		{"the target denies", "403 X" + viaSquid, "", passes},
		{"the target's Squid denies behind Squid", "403 X" + squid + viaSquid + viaSquid, "", passes},
		{"the target's Squid denies behind tinyproxy", "403 X" + squid + viaTinyproxy, "", passes},
		{"the target denies without Via", "403 X", "200 OK", passes},
		{"the target and the tunnel deny", "403 X\nServer: nginx", "403 X\nServer: other", passes},
		{"both deny without a name", "403 X\nContent-Type: text/html", "403 X\nContent-Type: text/plain", passes},
		{"the target fails and the tunnel is denied", "503 X", "403 X", passes},
		{"the target fails and the proxy has no tunnels", "503 X", closes, passes},
		{"the target closes", closes, "500 X", "Refused: response: the connection was closed too early"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			script := []string{"GET", tc.get}
			if tc.tunnel != "" {
				script = append(script, "CONNECT", tc.tunnel)
			}
			c := withHTTP("http://missing.test", check.HTTP{ValidStatusCodes: []int32{302, 401, 403, 500, 502, 503}})
			r := c.from(behindProxy(t, script...)).want(t, tc.want)
			if hasStatus := r.StatusCode != 0; hasStatus != (tc.want == passes) {
				t.Errorf("the result has the status %d", r.StatusCode)
			}
		})
	}
}

func TestProxyThatReachesOnlyAddressIsErrored(t *testing.T) {
	t.Parallel()
	const (
		fails    = "503 X\nServer: squid"
		lacksDNS = "errored: the proxy of --check-proxy reaches the host at 127.0.0.1, but not by its name"
		down     = "Unreachable: connect: the proxy responds with status 503"
	)
	for _, tc := range []struct {
		target, want string
		script       []string
	}{
		{"http://site.test", lacksDNS, []string{"CONNECT 127.0.0.1:80", "200 OK", "", fails}},
		{"https://site.test", lacksDNS, []string{"CONNECT 127.0.0.1:443", "200 OK", "", fails}},
		{"ws://site.test", lacksDNS, []string{"CONNECT 127.0.0.1:80", "200 OK", "", fails}},
		{"http://site.test", lacksDNS, []string{"CONNECT 127.0.0.1:80", "403 X", "CONNECT 127.0.0.1:443", "200 OK", "", fails}},
		{"http://site.test", down, []string{"CONNECT", "200 OK", "GET", fails}},
		{"http://site.test", down, []string{"CONNECT", "403 X", "GET", fails}},
		{"https://site.test", down, []string{"", fails}},
	} {
		testCheck{target: tc.target}.from(behindProxy(t, tc.script...)).want(t, tc.want)
	}
}

func TestTimeoutIsFailureOnlyIfProxyRespondsToControlRequest(t *testing.T) {
	t.Parallel()
	const hangs = "errored: the proxy of --check-proxy does not respond to a control request…"
	for _, scheme := range []string{"http", "https", "ws"} {
		for _, tc := range []struct{ name, host, answered, want string }{
			{"the proxy hangs", "site.test", "nothing", hangs},
			{"the proxy hangs for an address", "192.0.2.200", "nothing", hangs},
			{"its name servers are silent", "site.test", "CONNECT 0.0.0.0:0", hangs},
			{"the target is silent", "site.test", "CONNECT muster-", "Timeout: …"},
			{"an address needs no name server", "192.0.2.200", "CONNECT 0.0.0.0:0", "Timeout: …"},
		} {
			t.Run(scheme+"/"+tc.name, func(t *testing.T) {
				if tc.want == hangs {
					testenv.Slow(t, "waits for the control request")
				}
				t.Parallel()
				node := behindProxy(t, tc.answered, "500 X", "", staysSilent)
				testCheck{target: scheme + "://" + tc.host}.from(node).wantAtTimeout(t, tc.want)
			})
		}
	}
}

func TestProxyIsToldToSkipItsCache(t *testing.T) {
	t.Parallel()
	proxy := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, strings.Join(r.Header["Cache-Control"], ","))
	})
	node := newNode(Config{Proxy: "http://" + proxy})
	for want, headers := range map[string][]check.Header{"^no-cache$": nil, "^max-age=9$": {{Name: "Cache-Control", Value: "max-age=9"}}} {
		settings := check.HTTP{Headers: headers, FailIfBodyNotMatchesRegexp: []string{want}}
		withHTTP("http://site.test", settings).from(node).want(t, "ok: status 200")
	}
}

func TestSilentLookupsDelayOnlyFirstRequestThroughProxy(t *testing.T) {
	testenv.Slow(t, "waits for a silent name server")
	t.Parallel()
	var script []string
	hosts := []string{"quiet-0.test", "quiet-1.test", "quiet-2.test", "quiet-3.test", "quiet-4.test"}
	for i, host := range hosts {
		names.Store(host, "silent")
		if i > 0 {
			script = append(script, "GET "+hosts[i-1], "302 X\nLocation: http://"+host)
		}
	}
	c := testCheck{target: "http://" + hosts[0], node: behindProxy(t, append(script, "GET", "200 OK")...)}
	c.Timeout = 6 * time.Second
	const passed = "ok: status 200 (after a redirect to http://quiet-4.test)"
	c.want(t, passed)
	waitFor(t, "an attempt without a long wait", func() bool { return c.want(t, passed).Duration < c.Timeout/4 })

	// The access rules still apply to other hosts, and they apply to this host again when its name
	// server has returned.
	names.Store("loud.test", "169.254.0.1")
	other := c
	other.target = "http://loud.test"
	other.want(t, "denied: 169.254.0.1 is denied…")
	names.Store(hosts[0], "169.254.0.1")
	waitFor(t, "the denial", func() bool { return fits(c.run(), "denied: 169.254.0.1 is denied…") })
}
