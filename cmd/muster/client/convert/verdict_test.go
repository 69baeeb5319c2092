package convert

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/internal/spec"
)

func TestTranslatedModulesGiveTheVerdictsOfBlackboxExporter(t *testing.T) {
	const program = "prometheus-blackbox-exporter"
	if _, err := exec.LookPath(program); err != nil && os.Getenv("CI") != "true" {
		t.Skip(program + " is not installed")
	}
	plain, secure := httptest.NewServer(http.HandlerFunc(serveSite)), httptest.NewUnstartedServer(http.HandlerFunc(serveSite))
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	t.Cleanup(plain.Close)
	t.Cleanup(secure.Close)
	web := plain.Listener.Addr().String()
	tls := secure.Listener.Addr().String()
	ns := serveDNS(t)
	rpc := serveGRPC(t)
	ssh := serveBanner(t, "hello\r\nSSH-2.0-test\r\n")
	ftp := serveBanner(t, "220 ready\r\n")
	closed := "127.0.0.1:1"
	mutual, files := serveMutualTLS(t, secure.TLS)
	type targets = []string
	rows := []struct {
		module     string
		pass, fail targets
	}{
		{`http`, targets{web, plain.URL + "/204", web + "/302"}, targets{web + "/304", web + "/404", web + "/loop", closed, secure.URL}},
		{`http, http: {valid_status_codes: [302, 401]}`, targets{web + "/401"}, targets{web, web + "/302"}},
		{`http, http: {valid_status_codes: [302], no_follow_redirects: true}`, targets{web + "/302"}, targets{web}},
		{`http, http: {follow_redirects: false}`, targets{web}, targets{web + "/302"}},
		{`http, http: {fail_if_body_not_matches_regexp: [GET, /a], fail_if_body_matches_regexp: [/ab]}`,
			targets{web + "/a"}, targets{web + "/b", web + "/ab"}},
		{`http, http: {method: PUT, body: x, headers: {Host: a.test}, fail_if_body_not_matches_regexp: ["^PUT a.test/ x$"]}`,
			targets{web}, targets{web + "/a"}},
		{`http, http: {basic_auth: {username: me, password: pw}}`, targets{web + "/basic"}, targets{web + "/bearer"}},
		{`http, http: {bearer_token: abc}`, targets{web + "/bearer"}, targets{web + "/basic"}},
		{`http, http: {authorization: {credentials: abc}}`, targets{web + "/bearer"}, targets{web + "/basic"}},
		{`http, http: {headers: {Authorization: Bearer abc}}`, targets{web + "/bearer"}, targets{web + "/basic"}},
		{`http, http: {}`, targets{"http://me:pw@" + web + "/basic"}, targets{"http://me:no@" + web + "/basic"}},
		{`http, http: {tls_config: {insecure_skip_verify: true}}`, targets{secure.URL}, targets{secure.URL + "/500", "https://" + web}},
		{`http, http: {basic_auth: {username: me, password_file: ` + files + `/password}}`, targets{web + "/basic"}, targets{web + "/bearer"}},
		{`http, http: {bearer_token_file: ` + files + `/token}`, targets{web + "/bearer"}, targets{web + "/basic"}},
		{`http, http: {authorization: {credentials_file: ` + files + `/token}}`, targets{web + "/bearer"}, targets{web + "/basic"}},
		{`http, http: {basic_auth: {username: me, password: other}}`, targets{"http://me:pw@" + web + "/basic"}, targets{web + "/basic"}},
		{`http, http: {tls_config: {ca_file: ` + files + `/cert}}`, targets{secure.URL}, targets{mutual}},
		{`http, http: {tls_config: {ca_file: ` + files + `/cert, cert_file: ` + files + `/cert, key_file: ` + files + `/key}}`,
			targets{mutual}, nil},
		{`http, http: {fail_if_not_ssl: true, follow_redirects: false, tls_config: {insecure_skip_verify: true}}`,
			targets{secure.URL}, targets{secure.URL + "/302"}},
		{`http, timeout: 1s`, nil, targets{web + "/hang"}},
		{`tcp`, targets{web, ssh}, targets{closed}},
		{`tcp, tcp: {ip_protocol_fallback: false}`, nil, targets{web}},
		{`tcp, tcp: {ip_protocol_fallback: false, preferred_ip_protocol: ip4}`, targets{web}, nil},
		{`tcp, tcp: {query_response: [{expect: ^SSH-2.0-}]}`, targets{ssh}, targets{ftp}},
		{`tcp, tcp: {tls: true}`, nil, targets{tls}},
		{`tcp, tcp: {tls: true, tls_config: {insecure_skip_verify: true}}`, targets{tls}, targets{web}},
		{`tcp, tcp: {query_response: [{starttls: true}, {send: "GET / HTTP/1.0\r\n\r"}, {expect: " 200 OK$"}],
			tls_config: {insecure_skip_verify: true}}`, targets{tls}, targets{web}},
		{`dns, dns: {query_name: a.test, query_type: A}`, targets{ns}, targets{closed}},
		{`dns, dns: {query_name: b.test}`, nil, targets{ns}},
		{`dns, dns: {query_name: b.test, valid_rcodes: [NXDOMAIN]}`, targets{ns}, nil},
		{`dns, dns: {query_name: a.test, validate_answer_rrs: {fail_if_none_matches_regexp: [other, "\tANY"]}}`, nil, targets{ns}},
		{`dns, dns: {query_name: a.test, validate_answer_rrs: {fail_if_none_matches_regexp: [other, '"type ANY"$']}}`, targets{ns}, nil},
		{`grpc, grpc: {}`, targets{rpc}, targets{closed}}, // see findings/blackbox-grpc-defaults.sh
		{`grpc, grpc: {service: stopped}`, nil, targets{rpc}},
	}
	modules := "modules:\n"
	for i, row := range rows {
		modules += fmt.Sprintf("  m%d: {prober: %s}\n", i, row.module)
	}
	exporter := startExporter(t, program, modules)
	handlers, err := handler.New(handler.Config{Allow: []string{"127.0.0.0/8"}})
	if err != nil {
		t.Fatal(err)
	}
	for i, row := range rows {
		for j, target := range append(row.pass, row.fail...) {
			want := j < len(row.pass)
			metrics := get(exporter + "/probe?" + url.Values{"module": {fmt.Sprint("m", i)}, "target": {target}}.Encode())
			if !strings.Contains(metrics, map[bool]string{true: "\nprobe_success 1", false: "\nprobe_success 0"}[want]) {
				t.Errorf("%s, %s: want blackbox_exporter to pass: %v\n%s", row.module, target, want, metrics)
			}
			r := translate(t, "blackbox", "modules: {m: {prober: "+row.module+"}}", probeJob(strconv.Quote(target)))
			if r.problems != "" {
				t.Fatalf("%s, %s: %s", row.module, target, r.problems)
			}
			check := r.checks[0]
			spec.DefaultCheck(check)
			parsed, _ := spec.ParseTarget(check.Spec.Targets[0])
			got := handlers.Compile(parsed.Handler, &check.Spec.Probe, r.secrets).Attempt(t.Context(), &parsed)
			if got.Outcome != map[bool]spec.Outcome{true: spec.OutcomeSuccess, false: spec.OutcomeFailure}[want] {
				t.Errorf("%s, %s: got %v (%s), want the check to pass: %v", row.module, target, got.Outcome, got.Message, want)
			}
		}
	}
}

// startExporter returns the URL of a running blackbox_exporter.
func startExporter(t *testing.T, program, modules string) string {
	config, l := filepath.Join(t.TempDir(), "blackbox.yaml"), listen(t)
	socket, err := l.(*net.TCPListener).File()
	if err = errors.Join(err, os.WriteFile(config, []byte(modules), 0o600)); err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	defer l.Close()
	// The exporter gets its socket in the way of systemd, so the test neither races for a port nor polls it.
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 exec "$@"`, "sh",
		program, "--web.systemd-socket", "--web.external-url=http://localhost", "--log.level=error", "--config.file", config)
	var stderr strings.Builder
	cmd.ExtraFiles, cmd.Stderr = []*os.File{socket}, &stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Wait()
		if t.Failed() {
			t.Log(stderr.String())
		}
	})
	return "http://" + l.Addr().String()
}

// get returns the body of a response, or the error.
func get(url string) string {
	resp, err := (&http.Client{Timeout: time.Minute}).Get(url)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}

// serveSite responds with the status in the path. Otherwise it describes the request.
func serveSite(w http.ResponseWriter, r *http.Request) {
	credentials := map[string]string{"/basic": "Basic bWU6cHc=", "/bearer": "Bearer abc"}[r.URL.Path]
	switch code, _ := strconv.Atoi(r.URL.Path[1:]); {
	case r.URL.Path == "/hang":
		<-r.Context().Done()
	case r.URL.Path == "/loop":
		http.Redirect(w, r, "/loop", http.StatusFound)
	case code != 0:
		w.Header().Set("Location", "/")
		w.WriteHeader(code)
	case credentials != "" && r.Header.Get("Authorization") != credentials:
		w.WriteHeader(http.StatusUnauthorized)
	default:
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s%s %s", r.Method, r.Host, r.URL.Path, body)
	}
}

// serveMutualTLS returns the URL of a site that requires a client certificate, and a directory with the files cert, key, password
// and token. The site has the certificate of config, which also serves as the CA and as the client certificate.
func serveMutualTLS(t *testing.T, config *tls.Config) (url, dir string) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(serveSite))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{Certificates: config.Certificates, ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	t.Cleanup(server.Close)
	key, err := x509.MarshalPKCS8PrivateKey(config.Certificates[0].PrivateKey)
	dir = t.TempDir()
	for name, content := range map[string][]byte{
		"cert":     pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		"key":      pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
		"password": []byte("pw\n"), "token": []byte("abc\n"),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	return server.URL, dir
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func serveBanner(t *testing.T, banner string) string {
	l := listen(t)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			io.WriteString(c, banner)
			c.Close()
		}
	}()
	return l.Addr().String()
}

// serveDNS knows only a.test. Its record names the type of the query.
func serveDNS(t *testing.T) string {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
		if q := query.Question[0]; q.Name == "a.test." {
			record, _ := dns.NewRR(`a.test. TXT "type ` + dns.TypeToString[q.Qtype] + `"`)
			reply.Rcode, reply.Answer = dns.RcodeSuccess, []dns.RR{record}
		}
		w.WriteMsg(reply)
	}))
	return c.LocalAddr().String()
}

func serveGRPC(t *testing.T) string {
	l := listen(t)
	server := grpc.NewServer()
	status := health.NewServer()
	status.SetServingStatus("stopped", healthv1.HealthCheckResponse_NOT_SERVING)
	healthv1.RegisterHealthServer(server, status)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return l.Addr().String()
}
