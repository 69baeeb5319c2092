package handler

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

// serveProxy returns the address of a proxy that passes all requests to one server. It sends each
// request's line and credentials to seen.
func serveProxy(t *testing.T, server string, seen chan<- string) string {
	return serve(t, func(c net.Conn) {
		r, err := http.ReadRequest(bufio.NewReader(c))
		if err != nil {
			return
		}
		seen <- fmt.Sprintf("%s %s [%s] [%s]", r.Method, r.RequestURI, r.Header.Get("Proxy-Authorization"), r.Header.Get("X-Key"))
		up := must(net.Dial("tcp", server))
		defer up.Close()
		r.Header.Del("Proxy-Authorization")
		if r.Method == http.MethodConnect {
			io.WriteString(c, "HTTP/1.1 200 Connection established\r\n\r\n")
			go io.Copy(up, c)
		} else {
			r.Write(up)
		}
		io.Copy(c, up)
	})
}

func TestProxyCarriesRequestsAndTunnels(t *testing.T) {
	t.Parallel()
	handle := func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s,%s", r.Header.Get("X-Key"), r.Header.Get("Proxy-Authorization"))
	}
	names.Store("proxied.test", "NXDOMAIN") // only the proxy knows it
	secure := serveHTTP(t, testCA.issue("proxied", 90*day, "proxied.test").config(), handle)
	for _, tc := range []struct{ target, server, want string }{
		{"http://proxied.test/a?b", serveHTTP(t, nil, handle), "GET http://proxied.test/a?b [Basic bWU6cEBzcw==] [key]"},
		{"https://proxied.test/a?b", secure, "CONNECT proxied.test:443 [Basic bWU6cEBzcw==] []"},
	} {
		seen := make(chan string, 1)
		proxy := url.URL{Scheme: "http", User: url.UserPassword("me", "p@ss"), Host: serveProxy(t, tc.server, seen)}
		node := newNode(Config{Proxy: proxy.String(), Allow: []string{}}) // the proxy is exempt from the rules
		r := withHTTP(tc.target, check.HTTP{
			Headers: []check.Header{{Name: "X-Key", Value: "key"}}, FailIfBodyNotMatchesRegexp: []string{"^key,$"},
		}).from(node).want(t, "ok: status 200")
		if t.Failed() {
			return
		}
		if got := <-seen; got != tc.want || r.Address != "" {
			t.Errorf("got %s and the address %q, want %s and no address", got, r.Address, tc.want)
		}
	}
}

func TestProxyFaultsAreErroredAndTargetFaultsAreNot(t *testing.T) {
	t.Parallel()
	status := func(code string) string { return serve(t, says("HTTP/1.1 "+code+" X\r\n\r\n")) }
	via := func(proxy string) *Handlers { return newNode(Config{Proxy: "http://me:word@" + proxy}) }
	for _, tc := range []struct{ scheme, proxy, want string }{
		{"http", closedPort(t), "errored: the proxy of --check-proxy: connect: connection refused"},
		{"https", "missing.test", "errored: the proxy of --check-proxy: resolve: no such host"},
		{"http", status("407"), "errored: the proxy wants other credentials in --check-proxy"},
		{"https", status("407"), "errored: the proxy wants other credentials in --check-proxy"},
		{"https", status("403"), "errored: the proxy of --check-proxy refuses with status 403"},
		{"https", serve(t, says("")), "errored: the proxy of --check-proxy: response: the connection was closed too early"},
		{"https", status("503"), "Unreachable: connect: the proxy responds with status 503"},
		{"http", status("502"), "Unreachable: connect: the proxy responds with status 502"},
		{"http", status("403"), "errored: the proxy of --check-proxy refuses with status 403"},
		{"http", serve(t, says("")), "errored: the proxy of --check-proxy: response: the connection was closed too early"},
		{"http", serve(t, says("SSH-2.0-x\r\n")), "errored: the proxy of --check-proxy: response: invalid status line…"},
		{"https", status("501"), "errored: the proxy of --check-proxy refuses with status 501"},
	} {
		testCheck{target: tc.scheme + "://site.test"}.from(via(tc.proxy)).want(t, tc.want)
	}
	tunnel := serveProxy(t, serve(t, overTLS(siteTLS, says("HTTP/1.1 407 X\r\n\r\n"))), make(chan string, 1))
	testCheck{target: "https://site.test"}.from(via(tunnel)).want(t, "Status: got 407, want 2xx")
}

func TestHeadersFromProxyAreLimited(t *testing.T) {
	t.Parallel()
	proxy := serve(t, says(okHeader+strings.Repeat("Name: value\r\n", maxHeader/10)+"\r\n"))
	node := newNode(Config{Proxy: "http://" + proxy})
	testCheck{target: "https://site.test"}.from(node).want(t, "errored: the proxy of --check-proxy: response: …")
	testCheck{target: "http://site.test"}.from(node).want(t, "errored: response: the header is larger than muster's limit of 64 KiB")
}

func TestProxyWorksWhileNodesNameServerIsSilent(t *testing.T) {
	t.Parallel()
	node := newNode(Config{Proxy: "http://" + serve(t, says("HTTP/1.1 200 OK\r\n\r\n"))})
	testCheck{target: "http://silent.test"}.from(node).wantAtTimeout(t, "ok: status 200")
}

func TestProxyGetsNoRequestForDeniedHost(t *testing.T) {
	t.Parallel()
	proxy := serve(t, func(net.Conn) { t.Error("the proxy got a connection") })
	node := newNode(Config{Proxy: "http://" + proxy, Allow: []string{"127.0.0.1"}})
	for _, scheme := range []string{"http", "https"} {
		testCheck{target: scheme + "://second.test"}.from(node).want(t, "denied: 127.0.0.2 is denied…")
		testCheck{target: scheme + "://169.254.0.1"}.from(node).want(t, "denied: 169.254.0.1 is denied…")
		testCheck{target: scheme + "://192.2"}.from(node).want(t, "errored: the host is neither a name nor an IP address in standard form")
	}
	withHTTP("http://site.test", check.HTTP{Headers: []check.Header{{Name: "Host", Value: "second.test"}}}).from(node).
		want(t, "errored: a Host header needs https:// with a proxy…")
}

func TestProxyIsSkippedForExceptionsAndOtherHandlers(t *testing.T) {
	t.Parallel()
	address := serve(t, says("HTTP/1.1 407 X\r\n\r\n"))
	node := newNode(Config{Proxy: "http://" + closedPort(t), NoProxy: []string{"site.test"}})
	testCheck{target: "http://" + named("www.site.test", address)}.from(node).want(t, "Status: got 407, want 2xx…")
	testCheck{target: "http://" + named("other.test", address)}.from(node).want(t, "errored: the proxy…")
	testCheck{target: "tcp://" + named("other.test", address)}.from(node).want(t, "ok: connected")
}

func TestProxyVariablesAreIgnored(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	t.Setenv("HTTP_PROXY", "http://"+closedPort(t))
	t.Setenv("HTTPS_PROXY", "http://"+closedPort(t))
	t.Setenv("NO_PROXY", "")
	t.Setenv("no_proxy", "")
	testCheck{target: "http://" + named("site.test", serveHTTP(t, nil, page("")))}.want(t, "ok: status 200")
	testCheck{target: "grpc://" + named("site.test", serveGRPC(t, listen(t, "127.0.0.1"), nil))}.want(t, "ok: SERVING")
}
