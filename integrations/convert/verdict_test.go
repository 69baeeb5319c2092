package convert

import (
	"cmp"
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
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestTranslatedModulesGiveTheVerdictsOfBlackboxExporter(t *testing.T) {
	testenv.Slow(t, "starts a real blackbox_exporter")
	const program = "prometheus-blackbox-exporter"
	testenv.Program(t, program)
	plain, secure := httptest.NewServer(http.HandlerFunc(serveSite)), httptest.NewUnstartedServer(http.HandlerFunc(serveSite))
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	t.Cleanup(plain.Close)
	t.Cleanup(secure.Close)
	http2 := httptest.NewUnstartedServer(http.HandlerFunc(serveSite))
	http2.EnableHTTP2 = true
	http2.StartTLS()
	t.Cleanup(http2.Close)
	web := plain.Listener.Addr().String()
	tls := secure.Listener.Addr().String()
	ns := serveDNS(t)
	rpc := serveGRPC(t)
	ssh := serveBanner(t, "hello\r\nSSH-2.0-test\r\n")
	ftp := serveBanner(t, "220 ready\r\n")
	closed := "127.0.0.1:1"
	mutual, files := serveMutualTLS(t, secure.TLS)
	shop := startShop(t)
	oauth := func(path string) string {
		const login = `{token_url: %q, client_id: shop, client_secret: %q, scopes: [read, $(all)]}`
		return fmt.Sprintf(`http, http: {headers: {Authorization: old}, oauth2: `+login+`}`, shop+path, clientSecret)
	}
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
		{oauth("/token"), targets{shop + "/me"}, targets{shop + "/basic"}},
		{oauth("/503"), nil, targets{shop + "/me"}},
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
		{`http, http: {fail_if_not_ssl: true, tls_config: {insecure_skip_verify: true}}`,
			targets{secure.URL, web + "/302?to=" + secure.URL}, targets{web, secure.URL + "/302?to=" + plain.URL}},
		{`http, http: {fail_if_header_not_matches: [{header: location, regexp: ^/a}]}`,
			targets{web + "/200?to=/a"}, targets{web, web + "/200"}},
		{`http, http: {fail_if_header_matches: [{header: Location, regexp: ^/a}]}`, targets{web + "/200"}, targets{web, web + "/200?to=/a"}},
		{`http, http: {fail_if_header_matches: [{header: Location, regexp: ., allow_missing: true}]}`, targets{web}, targets{web + "/200"}},
		{`http, http: {valid_http_versions: [HTTP/2.0], tls_config: {insecure_skip_verify: true}}`, targets{http2.URL}, targets{secure.URL}},
		{`http, timeout: 1s`, nil, targets{web + "/hang", web + "/stall"}},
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
		{`dns, dns: {query_name: empty.test, query_type: A}`, targets{ns}, nil},
		{`dns, dns: {query_name: empty.test, validate_answer_rrs: {fail_if_matches_regexp: [.]}}`, targets{ns}, nil},
		{`dns, dns: {query_name: empty.test, validate_answer_rrs: {fail_if_not_matches_regexp: [.]}}`, nil, targets{ns}},
		{`dns, dns: {query_name: b.test, valid_rcodes: [NXDOMAIN, NOERROR], validate_answer_rrs: {fail_if_not_matches_regexp: [.]}}`,
			nil, targets{ns}},
		{`dns, dns: {query_name: alias.test, query_type: A, validate_answer_rrs: {fail_if_not_matches_regexp: [192.0.2.1]}}`, nil, targets{ns}},
		{`dns, dns: {query_name: alias.test, query_type: A, validate_answer_rrs: {fail_if_not_matches_regexp: [test]}}`, targets{ns}, nil},
		{`dns, dns: {query_name: alias.test, query_type: A, validate_answer_rrs: {fail_if_matches_regexp: [CNAME]}}`, nil, targets{ns}},
		{`grpc, grpc: {}`, targets{rpc}, targets{closed}}, // see findings/blackbox-grpc-defaults.sh
		{`grpc`, nil, targets{rpc}},
		{`grpc, grpc: {service: stopped}`, nil, targets{rpc}},
	}
	modules := "modules:\n"
	for i, row := range rows {
		modules += fmt.Sprintf("  m%d: {prober: %s}\n", i, row.module)
	}
	exporter := startExporter(t, program, modules)
	for i, row := range rows {
		for j, target := range append(row.pass, row.fail...) {
			want := j < len(row.pass)
			metrics := get(exporter + "/probe?" + url.Values{"module": {fmt.Sprint("m", i)}, "target": {target}}.Encode())
			if !strings.Contains(metrics, map[bool]string{true: "\nprobe_success 1", false: "\nprobe_success 0"}[want]) {
				t.Errorf("%s, %s: want blackbox_exporter to pass: %v\n%s", row.module, target, want, metrics)
			}
			got := attempt(t, translate(t, "blackbox", "modules: {m: {prober: "+row.module+"}}", probeJob(strconv.Quote(target))))
			if got.Outcome != outcomes[want] {
				t.Errorf("%s, %s: got %v (%s), want the check to pass: %v", row.module, target, got.Outcome, got.Message, want)
			}
		}
	}
}

var outcomes = map[bool]spec.Outcome{true: spec.OutcomeSuccess, false: spec.OutcomeFailure}

// attempt probes the first target of a complete translation.
func attempt(t *testing.T, r result) *check.Attempt {
	t.Helper()
	if r.problems != "" {
		t.Fatal(r.problems)
	}
	handlers, err := handler.New(handler.Config{Allow: []string{"127.0.0.0/8"}})
	if err != nil {
		t.Fatal(err)
	}
	c := r.checks[0]
	check.Default(c)
	target, _ := check.ParseTarget(c.Spec.Targets[0])
	return handlers.Compile(target.Handler, &c.Spec.Probe, r.secrets).Attempt(t.Context(), &target)
}

// bodyRow has the bodies with which the check of a Gatus condition passes and fails.
type bodyRow struct {
	condition  string
	pass, fail bodies
}

type bodies = []string

func testBodies(t *testing.T, rows []bodyRow) {
	site := httptest.NewServer(http.HandlerFunc(serveSite))
	t.Cleanup(site.Close)
	for _, row := range rows {
		t.Run(row.condition, func(t *testing.T) {
			if testing.Short() { // each body needs a translation of its own
				row.pass, row.fail = row.pass[:min(len(row.pass), 1)], row.fail[:min(len(row.fail), 1)]
			}
			for i, body := range slices.Concat(row.pass, row.fail) {
				file := fmt.Sprintf("endpoints: [{url: %q, conditions: [%q]}]", site.URL+"/echo?body="+url.QueryEscape(body), row.condition)
				if got, want := attempt(t, translate(t, "gatus", file)), outcomes[i < len(row.pass)]; got.Outcome != want {
					t.Errorf("%s: got %v (%s), want %v", body, got.Outcome, got.Message, want)
				}
			}
		})
	}
}

// Gatus has no package to test against. The verdicts were recorded with 5.36.0, or follow from its
// config/endpoint/condition.go.
func TestTranslatedConditionsGiveTheVerdictsOfGatus(t *testing.T) {
	testBodies(t, []bodyRow{
		{`has([BODY].e) == true`, bodies{`{"e":0}`, `{"e":""}`, `{"e":[]}`}, bodies{`{"e":null}`, `{}`, `text`}},
		{`has([BODY].e) == false`, bodies{`{"e":null}`, `{}`}, bodies{`{"e":false}`, `{"e":{}}`}},
		{`has([BODY].e[1].f) != true`, bodies{`{"e":[{"f":1}]}`, `{"e":null}`, `{"e":"x"}`}, bodies{`{"e":[0,{"f":1}]}`}},
		{`[BODY].n == 7`, bodies{`{"n":7}`, `{"n":7.0}`, `{"n":"007"}`, `{"n":"+7"}`}, bodies{`{"n":7.5}`, `{"n":"7a"}`, `{}`}},
		{`[BODY].n != 7`, bodies{`{"n":70}`, `{"n":"x"}`, `{}`}, bodies{`{"n":7.0}`, `{"n":"007"}`}},
		{`[BODY].n == 010`, bodies{`{"n":8}`, `{"n":"010"}`}, bodies{`{"n":10}`}},
		{`[BODY].n != 0x10`, bodies{`{"n":10}`}, bodies{`{"n":16}`, `{"n":"0x10"}`}},
		{`[BODY].n == 0`, bodies{`{"n":-0.0}`}, bodies{`{"n":null}`, `{"n":""}`}},
		{`[BODY].n == 18446744073709551615`, bodies{`{"n":"18446744073709551615"}`}, bodies{`{"n":18446744073709551614}`}},
		{`[BODY].l == [1 2]`, bodies{`{"l":[1, 2]}`, `{"l":["1","2"]}`}, bodies{`{"l":[12]}`, `{"l":[1,2,3]}`}},
		{`[BODY].l != []`, bodies{`{"l":[0]}`, `{}`}, bodies{`{"l":[ ]}`}},
		{`[BODY].o == {"a":1}`, bodies{`{"o":{"a": 1}}`}, bodies{`{"o":{}}`}},
		{`[BODY].größe == true`, bodies{`{"größe":true}`, `{"größe":"true"}`}, bodies{`{"größe":1}`}},
		{`[BODY].n < 2`, bodies{`{"n":1}`, `{"n":"1"}`, `{"n":1.9}`}, bodies{`{"n":2}`, `{"n":3}`}},
		{`[BODY].n <= 010`, bodies{`{"n":8}`}, bodies{`{"n":9}`}},
		{`[BODY].n > 2`, bodies{`{"n":"7"}`}, bodies{`{"n":2}`, `{"n":"high"}`, `{}`}},
		{`[BODY][0] >= -2`, bodies{`[-2]`}, bodies{`[-3]`}},
		{`[BODY].[0].s == ok`, bodies{`[{"s":"ok"}]`}, bodies{`[]`}},
		{`[BODY].s != bad`, bodies{`{"s":"good"}`, `{"s":null}`, `{}`}, bodies{`{"s":"bad"}`}},
		{`[BODY].s == any(ok, 1)`, bodies{`{"s":"ok"}`, `{"s":1}`}, bodies{`{"s":"okay"}`, `{"s":"01"}`, `{}`}},
		{`[BODY].s != any(a,b)`, bodies{`{"s":"ab"}`, `{}`}, bodies{`{"s":"b"}`}},
		{`[BODY].s == pat(1.*)`, bodies{`{"s":"1.\n2"}`, `{"s":1.5}`}, bodies{`{"s":"11.2"}`, `{}`}},
		{`[BODY].s != pat(*err*)`, bodies{`{"s":"fine"}`, `{}`}, bodies{`{"s":"an error"}`, `{"s":["error"]}`}},
		{`len([BODY].l) == 0`, bodies{`{"l":[]}`, `{"l":""}`}, bodies{`{"l":[1]}`, `{"l":null}`, `{}`}},
		{`len([BODY].l) != 0`, bodies{`{"l":[1]}`, `{}`}, bodies{`{"l":[]}`}},
		{`len([BODY].l) > 1`, bodies{`{"l":[1,2]}`, `{"l":"ab"}`}, bodies{`{"l":[1]}`, `{}`}},
		{`len([BODY].l) == any(1, 3)`, bodies{`{"l":[1]}`}, bodies{`{"l":[1,2]}`}},
		{`[BODY] == 0x10`, bodies{`16`, `0x10`}, bodies{`10`}},
		{"[BODY] == \tok", bodies{`ok`}, bodies{`no`}},
		{`[STATUS] != 0310`, nil, bodies{`a`}},
		{`[STATUS] > 0307`, bodies{`a`}, nil},
		{`len([BODY]) > 0`, bodies{`[1]`, `<p>`, `{}`}, bodies{``, `[]`}},
	})
}

// Gatus 5.36.0 gives the opposite verdict for each of these bodies. docs/guides/migrate.md lists
// the main differences.
func TestTranslatedConditionsDoNotCopyTheFaultsOfGatus(t *testing.T) {
	testBodies(t, []bodyRow{
		{`[BODY].e == null`, bodies{`{"e":null}`}, nil},
		{`[BODY].n == 1000000`, bodies{`{"n":1000000}`}, nil},
		{`[BODY].n == 1.0`, bodies{`{"n":1.0}`}, nil},
		{`[BODY].n > 1.2`, bodies{`{"n":1.7}`}, nil},
		{`[BODY].n < 10`, nil, bodies{`{}`, `{"n":"high"}`}},
		{`[BODY].s != bad`, nil, bodies{`<h1>Bad Gateway</h1>`}},
		{`has([BODY].id) == true`, nil, bodies{`[]`}},
		{`[BODY].db.ok == true`, nil, bodies{`{"db":true}`}},
		{`[BODY] == pat(*N/A*)`, nil, bodies{`NA`}},
		{`len([BODY].v) == 1`, bodies{`{"v":"é"}`, `{"v":{"a":1}}`}, nil},
		{`len([BODY]) > 0`, nil, bodies{"[]\n"}},
	})
}

func TestTranslatedEndpointsReachTheirServers(t *testing.T) {
	site, secure := httptest.NewServer(http.HandlerFunc(serveSite)), httptest.NewTLSServer(http.HandlerFunc(serveSite))
	t.Cleanup(site.Close)
	t.Cleanup(secure.Close)
	mutual, files := serveMutualTLS(t, secure.TLS)
	certificate := fmt.Sprintf("tls: {certificate-file: %s/cert, private-key-file: %[1]s/key, renegotiation: never}", files)
	tcp := "tcp://" + site.Listener.Addr().String()
	for _, row := range []struct {
		url, condition, settings string
		passes                   bool
	}{
		{site.URL + "/chain/" + strings.Repeat("x", 11), "[STATUS] == 200", "", true},
		{"http://127.0.0.1:1", "[STATUS] < 400", "", false}, // Gatus passes, with the status 0
		{mutual, "[STATUS] == 200", "client: {insecure: true, " + certificate + "}", true},
		{mutual, "[STATUS] == 200", "client: {insecure: true}", false},
		{site.URL, "[CERTIFICATE_EXPIRATION] > 48h", "", false},
		{secure.URL + "/302?to=" + site.URL, "[CERTIFICATE_EXPIRATION] > 48h", "client: {insecure: true}", false},
		{site.URL + "/302?to=" + secure.URL, "[CERTIFICATE_EXPIRATION] > 48h", "client: {insecure: true}", true},
		{tcp, "[CONNECTED] == true", `body: "GET / HTTP/1.0\n\n"`, true},
		{tcp, "[CONNECTED] == true", `body: "GET / HTTP/1.0\n", client: {timeout: 1s}`, false},
		{serveDNS(t), "[DNS_RCODE] == NOERROR", "dns: {query-name: empty.test, query-type: A}", true},
		{serveDNS(t), "[BODY] == 192.0.2.1", "dns: {query-name: empty.test, query-type: A}", false},
		{serveDNS(t), "[DNS_RCODE] == NXDOMAIN", "dns: {query-name: b.test, query-type: A}", true},
	} {
		file := fmt.Sprintf("endpoints: [{url: %q, conditions: [%q], %s}]", row.url, row.condition, row.settings)
		if got := attempt(t, translate(t, "gatus", file)); got.Outcome != outcomes[row.passes] {
			t.Errorf("%+v: got %v (%s)", row, got.Outcome, got.Message)
		}
	}
}

// Gatus 5.36.0 passes, because its clock stops at the headers.
func TestASlowBodyPassesTheResponseTimeWithAWarning(t *testing.T) {
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		time.Sleep(200 * time.Millisecond)
		io.WriteString(w, "ok")
	}))
	t.Cleanup(site.Close)
	got := attempt(t, translate(t, "gatus", `endpoints: [{url: "`+site.URL+`", conditions: ["[RESPONSE_TIME] < 100", "[BODY] == ok"]}]`))
	if got.Outcome != spec.OutcomeWarning {
		t.Errorf("got %v (%s), want a warning", got.Outcome, got.Message)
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
	// The exporter gets its socket in the way of systemd, so the test neither races for a port nor
	// polls it.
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
	case r.URL.Path == "/stall":
		w.Header().Set("Content-Length", "2")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case r.URL.Path == "/echo":
		io.WriteString(w, r.FormValue("body"))
	case strings.HasPrefix(r.URL.Path, "/chain/x"): // one redirect for each x
		http.Redirect(w, r, strings.TrimSuffix(r.URL.Path, "x"), http.StatusFound)
	case r.URL.Path == "/loop":
		http.Redirect(w, r, "/loop", http.StatusFound)
	case code != 0:
		w.Header().Set("Location", cmp.Or(r.FormValue("to"), "/"))
		w.WriteHeader(code)
	case credentials != "" && r.Header.Get("Authorization") != credentials:
		w.WriteHeader(http.StatusUnauthorized)
	default:
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s%s %s", r.Method, r.Host, r.URL.Path, body)
	}
}

// serveMutualTLS returns the URL of a site that requires a client certificate, and a directory with
// the files cert, key, password and token. The site has the certificate of config, which also
// serves as the CA and as the client certificate.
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

// serveDNS knows three names. The record of a.test names the type of the query.
func serveDNS(t *testing.T) string {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
		switch q := query.Question[0]; q.Name {
		case "empty.test.":
			reply.Rcode = dns.RcodeSuccess
		case "alias.test.":
			alias, _ := dns.NewRR("alias.test. CNAME host.test.")
			address, _ := dns.NewRR("host.test. A 192.0.2.1")
			reply.Rcode, reply.Answer = dns.RcodeSuccess, []dns.RR{alias, address}
		case "a.test.":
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
