package checks

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/miekg/dns"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// addConvertCases crosses the probers, the settings and the targets of each group in modules.yaml.
func (w *world) addConvertCases() {
	var groups []struct {
		Probers, Targets []string
		Settings         map[string]object
	}
	places := strings.NewReplacer("$DIR", w.dir, "$TOKENS", w.serveHTTPS(issueToken))
	w.must(yaml.Unmarshal([]byte(places.Replace(string(must(os.ReadFile("modules.yaml"))))), &groups))
	w.write("word", "secret")
	w.write("empty", "")
	targets := map[string]map[string]string{"http": w.httpTargets(), "tcp": w.tcpTargets(), "dns": w.dnsTargets(), "grpc": w.grpcTargets()}
	targets["icmp"] = map[string]string{}
	port := w.serve(newSite().respond)
	for name := range addressSets {
		targets["icmp"][name] = name + ".example.test"
		targets["tcp"][name] = name + ".example.test:" + port
		targets["http"][name] = name + ".example.test:" + port
	}
	for _, name := range []string{"live4-after-silent6", "live6-silent4"} {
		targets["http"]["redirect-to-"+name] = w.startSite(newSite(location("http://"+targets["http"][name], "")))
	}
	// The exporter gives these forms to its resolver unchanged.
	targets["tcp"]["final-slash"] = host + ":" + port + "/"
	targets["icmp"]["final-slash"] = host + "/"
	targets["icmp"]["brackets"] = "[" + live6 + "]"
	targets["tcp"]["brackets"] = "[" + live6 + "]:" + port
	targets["http"]["echo-with-user"] = strings.Replace(targets["http"]["echo"], "://", "://a:b@", 1)
	for _, group := range groups {
		for _, prober := range group.Probers {
			for _, target := range group.Targets {
				w.addModules(prober, group.Settings, target, targets[prober][target])
			}
		}
	}
}

func (w *world) addModules(prober string, settings map[string]object, targetName, target string) {
	if target == "" {
		w.Fatalf("the prober %s has no target %s", prober, targetName)
	}
	for name, section := range settings {
		if prober == "dns" {
			section["query_name"] = host
		}
		w.cases = append(w.cases, &testCase{
			name: "convert/" + prober + "/" + name + "/" + targetName, target: target, module: object{"prober": prober, prober: section},
		})
	}
}

// tlsTargets returns hosts with their ports.
func (w *world) tlsTargets() map[string]string {
	upTo := func(version uint16) *tls.Config {
		config := w.leaf.config()
		config.MinVersion, config.MaxVersion = tls.VersionTLS10, version
		return config
	}
	mutual := w.leaf.config()
	mutual.ClientAuth = tls.RequireAnyClientCert
	return map[string]string{
		"tls-1.0": w.serveTLS(upTo(tls.VersionTLS10)), "tls-1.2": w.serveTLS(upTo(tls.VersionTLS12)), "needs-client": w.serveTLS(mutual),
		"self-signed": w.serveTLS(issue(nil).config()), "other-name": w.serveTLS(issue(w.issuer, named("other.test")).config()),
	}
}

// echo responds with the request as text.
func echo(out http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	fmt.Fprintf(out, "%s host=%s sni=%s body=%s %v", r.Method, r.Host, r.TLS.ServerName, body, r.Header)
}

// issueToken is a token server for the secret "secret". The token repeats the scope and the
// audience. At /body-only, the server ignores the header Authorization.
func issueToken(out http.ResponseWriter, r *http.Request) {
	_, secret, _ := r.BasicAuth()
	if r.URL.Path == "/body-only" {
		secret = r.FormValue("client_secret")
	}
	switch {
	case r.URL.Path == "/down":
		out.WriteHeader(http.StatusServiceUnavailable)
	case secret != "secret":
		out.WriteHeader(http.StatusUnauthorized)
	default:
		out.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(out, `{"token_type":"bearer","access_token":"t-%s-%s"}`, r.FormValue("scope"), r.FormValue("audience"))
	}
}

func (w *world) httpTargets() map[string]string {
	targets := map[string]string{"echo": w.serveHTTPS(echo)}
	targets["http2"] = targets["echo"]
	for name, address := range w.tlsTargets() {
		targets[name] = "https://" + address
	}
	body := func(text string) trait { return func(s *site) { s.word, s.padding = text, 0 } }
	own := dimension{
		"redirect-to-tls": location(targets["echo"], ""),
		"cache-hit":       header("X-Cache: hit"), "cache-miss": header("X-Cache: miss"), "cache-both": header("X-Cache: miss", "X-Cache: hit"),
		"json-3": body(`{"n":3,"s":"ok"}`), "json-4": body(`{"n":4,"s":"bad"}`), "json-text": body(`{"n":"3"}`), "json-empty": body(`{}`),
	}
	for _, d := range []dimension{own, transports, framings, encodings, charsets, sizes, heads, redirects} {
		for name, t := range d {
			targets[name] = w.startSite(newSite(t))
		}
	}
	return targets
}

func (w *world) tcpTargets() map[string]string {
	targets := w.tlsTargets()
	for name, handle := range map[string]func(net.Conn){
		"closes": func(net.Conn) {},
		"prompt": func(c net.Conn) { send(c, "220 ready") },
		"echo":   func(c net.Conn) { _, _ = io.CopyN(c, c, 5) },
		"mail": func(c net.Conn) {
			send(c, "220-hello\r\n220 ready\r\n")
			if line, _ := bufio.NewReader(c).ReadString('\n'); strings.HasPrefix(line, "STARTTLS") {
				send(c, "220 go on\r\n")
				send(tls.Server(c, w.leaf.config()), "250 secure\r\n")
			}
		},
	} {
		targets[name] = host + ":" + w.serve(handle)
	}
	return targets
}

func (w *world) dnsTargets() map[string]string {
	targets := map[string]string{"nxdomain": live4 + ":" + w.serveAnswer(answer{}, rcode(dns.RcodeNameError))}
	for name, a := range answers {
		targets[name] = live4 + ":" + w.serveAnswer(a, deliver)
	}
	return targets
}

func (w *world) grpcTargets() map[string]string {
	start := func(options ...grpc.ServerOption) string {
		service := health.NewServer()
		service.SetServingStatus("stopped", healthpb.HealthCheckResponse_NOT_SERVING)
		server := grpc.NewServer(options...)
		healthpb.RegisterHealthServer(server, service)
		return host + ":" + w.listen(server.Serve)
	}
	return map[string]string{
		"cleartext": start(), "tls": start(grpc.Creds(credentials.NewTLS(w.leaf.config()))),
		"no-health-service": host + ":" + w.listen(grpc.NewServer().Serve),
	}
}
