package checks

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/coder/websocket"
)

// proxySetup is a proxy, with the node that uses it.
type proxySetup struct {
	// program is "tinyproxy", "squid", or a fault that needs no program: "dead" or "frozen".
	program string
	// config has more lines for the program's configuration.
	config string
	// login is the user and the password that the probers send, if any.
	login *url.Userinfo
	// proxyDNS and nodeDNS are the name servers of the proxy and of the probers.
	proxyDNS, nodeDNS string
}

const needsLogin = "BasicAuth user secret"

// proxySetups has the proxies by name. A proxy whose name begins with "broken" serves no target.
var proxySetups = map[string]proxySetup{
	"tinyproxy":                   {"tinyproxy", needsLogin, url.UserPassword("user", "secret"), working, working},
	"tinyproxy-without-via":       {"tinyproxy", "DisableViaHeader Yes", nil, working, working},
	"tinyproxy-node-without-dns":  {"tinyproxy", "", nil, working, silent},
	"squid":                       {"squid", "", nil, working, working},
	"broken-dead":                 {"dead", "", nil, working, working},
	"broken-frozen":               {"frozen", "", nil, working, working},
	"broken-no-login":             {"tinyproxy", needsLogin, nil, working, working},
	"broken-wrong-login":          {"tinyproxy", needsLogin, url.UserPassword("user", "wrong"), working, working},
	"broken-upstream":             {"tinyproxy", "Upstream http " + closed4 + ":3128", nil, working, working},
	"broken-tinyproxy-dns-silent": {"tinyproxy", "", nil, silent, working},
	"broken-tinyproxy-dns-fails":  {"tinyproxy", "", nil, failing, working},
	"broken-squid-dns-fails":      {"squid", "", nil, failing, working},
}

const tinyproxyConfig = `Port %s
MaxClients 500
LogLevel Critical
Filter "filter"
FilterURLs On
%s
`

// Like Debian's configuration, this one allows tunnels only to the ports of HTTPS.
const squidConfig = `http_port %s
acl tls_ports port 443 %s
acl filtered url_regex filtered
http_access deny CONNECT !tls_ports
http_access deny filtered
http_access allow all
visible_hostname proxy
access_log none
cache_log /dev/null
pid_filename none
pinger_enable off
`

// proxyPorts has the ports of the targets. They are the same for all hosts.
type proxyPorts struct{ plain, secure string }

// proxiedTargets has the targets behind a proxy, as a host and a path. {port} is the port of the
// scheme.
var proxiedTargets = map[string]string{
	"healthy":              host + ":{port}/",
	"address":              live4 + ":{port}/",
	"status-403":           host + ":{port}/403",
	"status-502":           host + ":{port}/502",
	"status-503":           host + ":{port}/503",
	"cached-then-503":      host + ":{port}/cached",
	"hangs-up":             host + ":{port}/hangs-up",
	"never-responds":       host + ":{port}/never-responds",
	"closed":               "closed4-closed6.example.test:{port}/",
	"silent":               silent4 + ":{port}/",
	"no-such-name":         "gone.test:{port}/",
	"filtered-host":        "filtered.example.test:{port}/",
	"filtered-path":        host + ":{port}/filtered",
	"redirect-4-hosts":     host + ":{port}/to/a/to/b/to/c/to/d/",
	"redirect-to-filtered": host + ":{port}/to/filtered/",
	"redirect-to-closed":   host + ":{port}/to/closed4-closed6/",
}

// errorCodes has the statuses of both the proxies and the targets. The cases "errors-valid" accept
// them, and 200.
var errorCodes = []int{401, 403, 407, 500, 502, 503}

// respondBehindProxy serves proxiedTargets. It accepts an upgrade to WebSocket where it would
// respond with 200.
func respondBehindProxy(out http.ResponseWriter, r *http.Request) {
	if rest, isRedirect := strings.CutPrefix(r.URL.Path, "/to/"); isRedirect {
		label, path, _ := strings.Cut(rest, "/")
		_, port, _ := net.SplitHostPort(r.Host)
		out.Header().Set("Location", "//"+label+".example.test:"+port+"/"+path)
		out.WriteHeader(http.StatusFound)
		return
	}
	switch r.URL.Path {
	case "/403":
		http.Error(out, "no entry", http.StatusForbidden)
	case "/502":
		http.Error(out, "no backend", http.StatusBadGateway)
	case "/503":
		http.Error(out, "no service", http.StatusServiceUnavailable)
	case "/cached":
		if r.Header.Get("X-Fill-Cache") == "" {
			http.Error(out, "no service", http.StatusServiceUnavailable)
			return
		}
		out.Header().Set("Cache-Control", "max-age=86400")
		send(out, "healthy")
	case "/hangs-up":
		panic(http.ErrAbortHandler)
	case "/never-responds":
		<-r.Context().Done()
	default:
		if r.Header.Get("Upgrade") == "" {
			send(out, "healthy")
		} else if c, err := websocket.Accept(out, r, nil); err == nil {
			_ = c.Write(r.Context(), websocket.MessageText, []byte("healthy"))
			_ = c.Close(websocket.StatusNormalClosure, "")
		}
	}
}

// addProxyCases crosses proxies, schemes, targets and valid codes.
func (w *world) addProxyCases() {
	server := &http.Server{Handler: http.HandlerFunc(respondBehindProxy), ErrorLog: log.New(io.Discard, "", 0)}
	config := w.leaf.config()
	serveTLS := func(l net.Listener) error { return server.Serve(tls.NewListener(l, config)) }
	ports := proxyPorts{plain: w.listen(server.Serve), secure: w.listen(serveTLS)}
	grpcTarget := w.grpcTargets()["cleartext"]
	// Like most websites, the host also has the usual port of HTTPS.
	usual := must(net.Listen("tcp", live4+":443"))
	go func() { _ = serveTLS(usual) }()

	w.write("filter", "filtered\n")
	w.must(syscall.Mount("tmpfs", "/dev/shm", "tmpfs", 0, "")) // Squid leaves its shared memory there
	w.proxies = map[string]*url.URL{}
	for name, setup := range proxySetups {
		w.proxies[name] = w.startProxy(name, setup, ports)
		w.write(name+".conf", "nameserver "+setup.nodeDNS+"\n")
		targets := slices.Collect(maps.Keys(proxiedTargets))
		if strings.HasPrefix(name, "broken") {
			targets = []string{"healthy", "status-403"}
		}
		for _, target := range targets {
			w.addProxiedTarget(name, target, ports)
		}
		if setup.nodeDNS == working { // gRPC does not use the proxy
			w.cases = append(w.cases, &testCase{
				name: "proxy/" + name + "/grpc/direct", resolver: name, target: grpcTarget,
				check:  object{"targets": []string{"grpc://" + grpcTarget}},
				module: object{"prober": "grpc", "grpc": object{"preferred_ip_protocol": "ip4"}},
			})
		}
	}
	w.fillCache("http://" + host + ":" + ports.plain + "/cached")
}

// addProxiedTarget adds the cases for one target behind one proxy. With http://, the proxy's
// response can be taken for the target's, so the two main proxies get all of these cases. For most
// others, a case's name decides whether it is used.
func (w *world) addProxiedTarget(proxy, target string, ports proxyPorts) {
	for _, variant := range []string{"http/default", "http/errors-valid", "https/default", "https/errors-valid", "ws/default", "wss/default"} {
		scheme, codes, _ := strings.Cut(variant, "/")
		name := strings.Join([]string{"proxy", proxy, scheme, target, codes}, "/")
		isWebSocket := strings.HasPrefix(scheme, "ws")
		isMainProxy := proxy == "tinyproxy" || proxy == "squid"
		isMainCase := isMainProxy && scheme == "http"
		isChosen := isMainCase || target == "healthy" || target == "redirect-4-hosts" || hash(name)%4 == 0
		// A WebSocket follows no redirect, and its tunnel hides the path from the proxy.
		needsHTTP := strings.HasPrefix(target, "redirect") || target == "filtered-path"
		isImpossible := isWebSocket && needsHTTP
		if !isChosen || isImpossible {
			continue
		}
		port := ports.plain
		if scheme == "https" || scheme == "wss" {
			port = ports.secure
		}
		c := w.addURL(name, scheme+"://"+strings.Replace(proxiedTargets[target], "{port}", port, 1))
		c.resolver = proxy
		c.client = append(c.client, "--proxy", w.proxies[proxy].String())
		c.module["http"] = object{"proxy_url": w.proxies[proxy].String(), "skip_resolve_phase_with_proxy": true}
		if isWebSocket {
			// The exporter's prober for WebSocket uses no proxy, so the exporter gets the same URL
			// with HTTP.
			c.target = strings.Replace(c.target, "ws", "http", 1)
			c.accepts = func(output string) bool { return strings.HasSuffix(output, "101") }
		}
		if codes == "errors-valid" {
			c.acceptCodes(append([]int{200}, errorCodes...))
		}
	}
}

func (c *testCase) acceptCodes(codes []int) {
	set(c.check, "http.validStatusCodes", codes)
	set(c.module, "http.valid_status_codes", codes)
	c.accepts = func(output string) bool {
		return slices.ContainsFunc(codes, func(code int) bool { return strings.HasSuffix(output, fmt.Sprint(code)) })
	}
}

// startProxy starts a proxy, and returns its URL.
func (w *world) startProxy(name string, setup proxySetup, ports proxyPorts) *url.URL {
	port := w.newPort()
	resolver := name + "-proxy"
	resolvConf := w.write(resolver+".conf", "nameserver "+setup.proxyDNS+"\n")
	w.must(os.Chmod(resolvConf, 0o644)) // Squid does not run as root
	switch setup.program {
	case "tinyproxy":
		config := w.write(name+".proxy", fmt.Sprintf(tinyproxyConfig, port, setup.config))
		await := w.start(resolver, "tinyproxy", "-d", "-c", config)
		await(listens(port))
	case "squid":
		config := w.write(name+".proxy", fmt.Sprintf(squidConfig, port, ports.secure))
		await := w.start(resolver, "squid", "-N", "-n", "squid"+port, "-f", config)
		await(listens(port))
	case "frozen":
		// The kernel accepts the connections of a stopped process, and nothing reads them.
		port = w.serve(awaitClose)
	}
	return &url.URL{Scheme: "http", User: setup.login, Host: live4 + ":" + port}
}

// fillCache gets a page through Squid while the page's server works.
func (w *world) fillCache(page string) {
	c := must(net.Dial("tcp", w.proxies["squid"].Host))
	defer c.Close()
	request := must(http.NewRequest(http.MethodGet, page, nil))
	request.Header.Set("X-Fill-Cache", "yes")
	w.must(request.WriteProxy(c))
	response := must(http.ReadResponse(bufio.NewReader(c), request))
	if body := string(must(io.ReadAll(response.Body))); body != "healthy" {
		w.Fatalf("Squid responds with %s", body)
	}
}
