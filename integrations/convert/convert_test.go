package convert

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	kyaml "sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// result is a translation, decoded as "muster apply" would.
type result struct {
	text, problems string
	checks         []*check.Check
	notices        []*check.Notice
	// secrets has the values of Secrets by "NAME/KEY".
	secrets map[string][]byte
}

// translate converts files with the given texts.
func translate(t *testing.T, tool string, texts ...string) result {
	t.Helper()
	names, r := []string{"conf/first.yaml", "second.yaml"}[:len(texts)], result{secrets: map[string][]byte{}}
	files := map[string]string{"conf/password": "pw\n", "conf/token": " abc\n", "/run/token": "xyz",
		"conf/tls/ca": "CA\n", "conf/tls/cert": "CERT\n", "conf/tls/key": "KEY\n"}
	for i, name := range names {
		files[name] = texts[i]
	}
	read := func(name string) ([]byte, error) {
		if text, ok := files[name]; ok {
			return []byte(text), nil
		} else if strings.HasPrefix(name, os.TempDir()) {
			return os.ReadFile(name)
		}
		return nil, &os.PathError{Op: "open", Path: name, Err: os.ErrNotExist}
	}
	getenv := func(name string) string { return map[string]string{"HOST": "a.test", "TOKEN": "t0ken"}[name] }
	r.text, r.problems, _ = Files(tool, names, read, getenv)
	if r.text == "" {
		return r
	}
	objects, err := manifest.Decode([]byte(r.text), "output", manifest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range objects {
		switch v := o.Value.(type) {
		case *check.Check:
			r.checks = append(r.checks, v)
		case *check.Notice:
			r.notices = append(r.notices, v)
		case *spec.Secret:
			for key, value := range v.Data {
				r.secrets[v.Name+"/"+key] = value
			}
		}
		if len(o.Errors) > 0 {
			t.Fatalf("apply reports %v for:\n%s", o.Errors, r.text)
		}
	}
	return r
}

const leftOut = ": left out: its verdict could change\n"

// row describes the translation of one endpoint or module.
type row struct {
	name, in string
	// want has the fields that the spec of the only check must have, in YAML. A null means that the
	// field is absent. If want is empty, there must be no check.
	want string
	// problems has a part of each line on stderr, except for the line that only names a check as
	// left out.
	problems []string
	secrets  map[string]string
}

func (want row) compare(t *testing.T, got result) {
	t.Helper()
	lines := slices.Collect(strings.Lines(got.problems))
	lines = slices.DeleteFunc(lines, func(line string) bool { return want.want == "" && strings.HasSuffix(line, leftOut) })
	if !slices.EqualFunc(lines, want.problems, strings.Contains) {
		t.Errorf("got the problems %q, want %q", lines, want.problems)
	}
	if diff := cmp.Diff(fmt.Sprintf("%s", want.secrets), fmt.Sprintf("%s", got.secrets)); diff != "" {
		t.Errorf("Secrets (-want +got):\n%s", diff)
	}
	if len(got.checks) != min(1, len(want.want)) {
		t.Fatalf("got %d checks:\n%s", len(got.checks), got.text)
	} else if want.want == "" {
		return
	}
	var wanted, all map[string]any
	text, _ := json.Marshal(manifest.CheckForm.Encode(got.checks[0])["spec"])
	json.Unmarshal(text, &all)
	if err := kyaml.Unmarshal([]byte("{"+want.want+"}"), &wanted); err != nil {
		t.Fatal(err)
	}
	for key, value := range wanted {
		if diff := cmp.Diff(value, all[key]); diff != "" {
			t.Errorf("%s (-want +got):\n%s", key, diff)
		}
	}
}

func TestGatusEndpoints(t *testing.T) {
	const web, ok, up = `url: "https://a.test/", `, `conditions: ["[STATUS] == 200"]`, `conditions: ["[CONNECTED] == true"]`
	const zone = `url: 192.0.2.53, dns: {query-name: a.test, query-type: MX}, `
	with := func(conditions string) string { return web + `conditions: ["[STATUS] == 200", ` + conditions + `]` }
	for _, r := range []row{
		{name: "defaults", in: web + ok, want: `targets: ["https://a.test/"], periodSeconds: 60, timeoutSeconds: 10, certificateWarningDays: 0,
			http: {validStatusCodes: [200]}, tlsConfig: null, warnAfter: null`},
		{name: "muster's defaults are not printed",
			in:   with(`"[CERTIFICATE_EXPIRATION] > 336h"`) + `, interval: 30s, client: {timeout: 5s}`,
			want: `periodSeconds: null, timeoutSeconds: null, certificateWarningDays: null, from: null, failureThreshold: null`},
		{name: "disabled", in: `enabled: false, nonsense: 1`, problems: []string{"first.yaml: the file has no targets"}},
		{name: "the period makes room for the timeout", in: web + ok + `, interval: 2s`, want: `periodSeconds: 10, timeoutSeconds: 10`},
		{name: "a long period", in: web + ok + `, interval: 100h`, want: `periodSeconds: 86400`},
		{name: "a short timeout", in: web + ok + `, client: {timeout: 1500ms}`, want: `timeoutSeconds: 2, warnAfter: 1.5s`},
		{name: "a long timeout", in: web + ok + `, client: {timeout: 2m}`, problems: []string{"left out: the timeout is longer than 60s"}},
		{name: "a long timeout that decides nothing", in: with(`"[RESPONSE_TIME] < 900"`) + `, client: {timeout: 2m}`,
			want: `timeoutSeconds: 60`},
		{name: "limits become warnings", in: with(`"[RESPONSE_TIME] < 300", "[RESPONSE_TIME] <= 2s", "[CERTIFICATE_EXPIRATION] > 49h"`),
			want: `warnAfter: 300ms, certificateWarningDays: 3`},
		{name: "a limit beyond the timeout", in: with(`"[RESPONSE_TIME] < 10000"`), want: `warnAfter: null`},
		{name: "a range of statuses", in: web + `conditions: ["[STATUS] > 400", "[STATUS] <= 404", "[STATUS] != 402", "[STATUS] < 1000"]`,
			want: `http: {validStatusCodes: [401, 403, 404]}`},
		{name: "any and pat for statuses", in: web + `conditions: ["[STATUS] == any(200, 301,429)", "[STATUS] != pat(3*)"]`,
			want: `http: {validStatusCodes: [200, 429]}`},
		{name: "no status can pass", in: web + `conditions: ["[STATUS] == 99"]`, problems: []string{"[STATUS] == 99"}},
		{name: "JSON", in: with(`"[BODY].a[0].b-c == x y", "[BODY][1] == 14", "has([BODY].id) == true"`),
			want: `http: {validStatusCodes: [200], json: [{path: ".a[0].b-c", equals: x y},
				{path: "[1]", atLeast: "14", atMost: "14"}, {path: .id, notEquals: "null"}]}`},
		{name: "conditions without an equivalent",
			in: with(`"[BODY].a == [1,2]", "[BODY].b == [body].a", "[BODY].c == [BODY].d", "[CONNECTED] == false", "[IP] == 192.0.2.1", "bad",
				"has([BODY].e) == 1", "len([BODY]) > 5"`),
			problems: []string{"].a ==", "].b ==", "].c ==", "[CONNECTED]", "[IP]", "bad", "has(", "len("}},
		{name: "a bound that is not a number", in: with(`"[BODY].age < 2s"`), problems: []string{"left out: spec.http.json[0]"}},
		{name: "no condition is left", in: web + `conditions: ["[DOMAIN_EXPIRATION] > 720h"]`,
			problems: []string{"endpoints[0](e): the condition [DOMAIN_EXPIRATION] > 720h can't be translated"}},
		{name: "no conditions", in: web + `conditions: []`, problems: []string{"no conditions"}},
		{name: "a request", in: web + ok + `, method: POST, body: "a$$b", headers: {X-Id: 7}, client: {insecure: true, ignore-redirect: true}`,
			want: `tlsConfig: {insecureSkipVerify: true},
				http: {method: POST, body: a$b, httpHeaders: [{name: X-Id, value: "7"}], followRedirects: false, validStatusCodes: [200]}`},
		{name: "GraphQL", in: web + ok + `, graphql: true, body: '{a(b: "c")}'`, want: `http: {validStatusCodes: [200],
			body: '{"query":"{a(b: \"c\")}"}', httpHeaders: [{name: Content-Type, value: application/json}]}`},
		{name: "a placeholder in the body", in: web + ok + `, body: "[RANDOM_STRING_8]"`, problems: []string{"(e).body"}},
		{name: "variables and a credential", in: ok + `, url: "https://$HOST/", headers: {X-API-Key: "${TOKEN}"}`,
			secrets: map[string]string{"e-check/X-API-Key": "t0ken"}, want: `targets: ["https://a.test/"],
				http: {validStatusCodes: [200], httpHeaders: [{name: X-API-Key, valueFrom: {secretKeyRef: {name: e-check, key: X-API-Key}}}]}`},
		{name: "a password in the URL", in: ok + `, url: "https://me:p%40ss@a.test/x@y"`, want: `targets: ["https://a.test/x@y"]`,
			secrets: map[string]string{"e-check/Authorization": "Basic bWU6cEBzcw=="}},
		{name: "a credential in the query", in: ok + `, url: "https://a.test/?password=1"`, want: `dns: null`, problems: []string{"credential"}},
		{name: "an unset variable", in: web + ok + `, headers: {Cookie: "${JAR}"}`, problems: []string{"set the environment variable JAR"}},
		{name: "settings without effect", in: web + ok + `, alerts: [{type: slack, url: "${HOOK}"}], ui: {hide-url: true}`, want: `dns: null`},
		{name: "alerts go to the coordinator's receivers", want: `alert: null, failureThreshold: null, successThreshold: null`,
			in: web + ok + `, alerts: [{type: email, failure-threshold: 9, success-threshold: 9}]`},
		{name: "a check alerts although its endpoint did not", in: web + ok, want: `alert: null`},
		{name: "harmless values", in: web + ok + `, client: {store-cookies: false, proxy-url: ""}, extra-labels: null`, want: `dns: null`},
		{name: "cookies of earlier attempts", in: web + ok + `, client: {store-cookies: true}`, problems: []string{"(e).client.store-cookies"}},
		{name: "a wrong maintenance keeps the check", in: web + ok + `, maintenance-windows: [{start: noon, duration: 1h}]`, want: `dns: null`,
			problems: []string{"(e).maintenance-windows[0].start"}},
		{name: "a family for ICMP", in: up + `, url: "icmp://a.test", client: {network: ip6}`, want: `ipFamily: IPv6, ipFamilyFallback: null`},
		{name: "Gatus ignores the family for HTTP", in: web + ok + `, client: {network: ip4}`, want: `ipFamily: null`},
		{name: "a resolver", in: web + ok + `, client: {dns-resolver: "tcp://192.0.2.53:53"}`,
			want: `dnsConfig: {nameservers: ["192.0.2.53:53"]}`},
		{name: "a resolver with a name", in: web + ok + `, client: {dns-resolver: "udp://ns.test:53"}`, problems: []string{"nameservers[0]"}},
		{name: "Gatus ignores the resolver for TCP", in: up + `, url: "tcp://a.test:1", client: {dns-resolver: "udp://192.0.2.53:53"}`,
			want: `dnsConfig: null`},
		{name: "a missing client certificate", in: web + ok + `, client: {tls: {certificate-file: gone, private-key-file: conf/tls/key}}`,
			problems: []string{"certificate-file: open gone"}},
		{name: "TXT records", in: `url: 192.0.2.53, dns: {query-name: a.test, query-type: TXT}, conditions: ["[BODY] == pat(*spf*)"]`,
			problems: []string{"pat(*spf*)"}},
		{name: "PTR for an address", in: `url: ns.test, dns: {query-name: 192.0.2.1, query-type: PTR}, conditions: ["[DNS_RCODE] == NOERROR"]`,
			want: `dns: {queryName: 1.2.0.192.in-addr.arpa., queryType: PTR, validRcodes: [NOERROR], allowEmpty: true}`},
		{name: "the header Host does not name the certificate", in: web + ok + `, headers: {host: b}`, want: `tlsConfig: {serverName: a.test}`},
		{name: "a body that YAML must quote", in: web + ok + `, body: "  a\n    - 200\n", headers: {X-A: "no", X-B: "1:2"}`,
			want: `http: {validStatusCodes: [200], body: "  a\n    - 200\n", httpHeaders: [{name: X-A, value: "no"}, {name: X-B, value: "1:2"}]}`},
		{name: "unknown keys", in: web + ok + `, colour: red, client: {tunnel: &o {a: b}, web: 1}`,
			problems: []string{"(e).client.tunnel", "(e).client.web", "(e).colour"}},
		{name: "a wrong type", in: web + ok + `, interval: often`, problems: []string{"(e).interval: the value in line 1"}},
		{name: "an invalid check", in: with(`"[BODY] == x"`) + `, method: HEAD`, problems: []string{"left out: spec.http.method"}},
		{name: "TCP", in: up + `, url: "tcp://a.test:5432", client: {insecure: false}`, want: `targets: ["tcp://a.test:5432"], http: null`},
		{name: "a condition on a TCP body", in: `url: "tcp://a.test:1", body: hi, conditions: ["[CONNECTED] == true", "[BODY] == ho"]`,
			problems: []string{"[BODY] == ho"}},
		{name: "TLS with a body", in: up + `, url: "tls://a.test:1", body: hi`, problems: []string{"(e).body"}},
		{name: "TLS", in: `url: "tls://a.test:993", conditions: ["[CERTIFICATE_EXPIRATION] > 48h"]`,
			want: `certificateWarningDays: 2, http: null`},
		{name: "STARTTLS", in: up + `, url: "starttls://a.test:587"`, want: `targets: ["tcp://a.test:587"], tcp: {queryResponse: [
			{expect: "^220 ", send: "EHLO localhost\r"}, {expect: "^250 ", send: "STARTTLS\r"}, {expect: "^220", starttls: true}]}`},
		{name: "ICMP", in: up + `, url: "icmp://2001:db8::1", client: {insecure: true}`, want: `targets: ["icmp://[2001:db8::1]"]`},
		{name: "gRPC", in: `url: "grpc://a.test:1", conditions: ["[BODY].status == SERVING"]`, want: `targets: ["grpc://a.test:1"]`},
		{name: "gRPC in any state", in: up + `, url: "grpc://a.test:1"`, problems: []string{"SERVING"}},
		{name: "DNS", in: zone + `conditions: ["[DNS_RCODE] == NOERROR", "[BODY] == mx.a.test."]`, want: `targets: ["dns://192.0.2.53"],
			dns: {queryName: a.test, queryType: MX, allowEmpty: true,
				validRcodes: [NOERROR], failIfNoneMatchesRegexp: ['\tMX\t(\d+ )?mx\.a\.test\.$']}`},
		{name: "DNS with any response code", in: zone + up,
			want: `dns: {queryName: a.test, queryType: MX, allowEmpty: true,
				validRcodes: [NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED]}`},
		{name: "DNS without a query", in: `url: "dns://a.test", conditions: ["[DNS_RCODE] == NOERROR"]`,
			problems: []string{"(e).url: the protocol", "[DNS_RCODE]"}},
		{name: "another protocol", in: up + `, url: "sctp://a.test:1"`, problems: []string{"(e).url: the protocol"}},
	} {
		t.Run(r.name, func(t *testing.T) { r.compare(t, translate(t, "gatus", "endpoints: [{name: e, "+r.in+"}]")) })
	}
}

func TestGatusWithoutStatusConditionAcceptsEveryStatus(t *testing.T) {
	r := translate(t, "gatus", `endpoints: [{url: "http://a.test", conditions: ["[BODY] == pat(404 *)"]}]`)
	if codes := r.checks[0].Spec.Probe.HTTP.ValidStatusCodes; len(codes) != 400 || codes[0] != 200 || codes[399] != 599 {
		t.Errorf("got the codes %v, want 200 to 599", codes)
	}
	if n := strings.Count(r.text, "\n"); n > 20 {
		t.Errorf("the manifest has %d lines:\n%s", n, r.text)
	}
}

func TestGatusBodyPatterns(t *testing.T) {
	for right, bodies := range map[string]struct{ pass, fail []string }{
		`a.b`:                   {[]string{"a.b", " a.b\n"}, []string{"axb", "a.bc", "x\na.b"}},
		`any(OK, a+b)`:          {[]string{"OK", "a+b"}, []string{"OKAY", "aab", ""}},
		`pat(*<b>1 (x)</b>*)`:   {[]string{"<b>1 (x)</b>", "/\n<b>1 (x)</b>\n/"}, []string{"<b>1 x</b>"}},
		`pat(v?.[0-9][^a]*end)`: {[]string{"v1.2b\nend\n"}, []string{"v1x2bend", "v1.2aend", "xv1.2bend", "v1.2bendx"}},
		`pat(\[\*\]\\\a\.*)`:    {[]string{`[*]\a.x`}, []string{`[x]\a.x`, `[*]\axx`}},
		`pat(*)`:                {[]string{"", "x"}, nil},
	} {
		with := func(op string) *check.HTTP {
			r := translate(t, "gatus", `endpoints: [{url: "http://a.test", conditions: ['[BODY] `+op+` `+right+`']}]`)
			return r.checks[0].Spec.Probe.HTTP
		}
		h := with("==")
		if !slices.Equal(with("!=").FailIfBodyMatchesRegexp, h.FailIfBodyNotMatchesRegexp) {
			t.Errorf("%s: == and != have different patterns: %+v", right, h)
		}
		re := regexp.MustCompile(h.FailIfBodyNotMatchesRegexp[0])
		for _, body := range slices.Concat(bodies.pass, bodies.fail) {
			if want := slices.Contains(bodies.pass, body); re.MatchString(body) != want {
				t.Errorf("%s became %s, and for %q that gives %v", right, re, body, !want)
			}
		}
	}
}

func names(r result) (names []string) {
	for _, c := range r.checks {
		names = append(names, c.Name)
	}
	return names
}

// probeJob returns a Prometheus configuration that probes the targets with the module m.
func probeJob(targets string) string {
	return `scrape_configs: [{job_name: j, metrics_path: /probe, params: {module: [m]}, static_configs: [{targets: [` + targets + `]}]}]`
}

// The test that compares verdicts covers more settings.
func TestBlackboxModules(t *testing.T) {
	const fromSecret = `http: {httpHeaders: [{name: Authorization, valueFrom: {secretKeyRef: {name: j-check, key: Authorization}}}]}`
	for _, r := range []row{
		{name: "defaults", in: `prober: http`,
			want: `targets: ["http://a.test:1"], periodSeconds: 60, timeoutSeconds: 10, http: null, certificateWarningDays: null`},
		{name: "a short timeout", in: `prober: tcp, timeout: 3s`, want: `targets: ["tcp://a.test:1"], timeoutSeconds: 3`},
		{name: "the scrape's timeout is shorter", in: `prober: tcp, timeout: 30s`, want: `timeoutSeconds: 10`},
		{name: "a preferred family", in: `prober: tcp, tcp: {preferred_ip_protocol: ip4}`, want: `ipFamily: IPv4, ipFamilyFallback: true`},
		{name: "the default family", in: `prober: http`, want: `ipFamily: IPv6, ipFamilyFallback: true`},
		{name: "a misspelled family", in: `prober: tcp, tcp: {preferred_ip_protocol: ipv6}`, want: `ipFamily: IPv4`},
		{name: "gRPC has no preferred family", in: `prober: grpc, grpc: {preferred_ip_protocol: ip4}`, want: `ipFamily: null`},
		{name: "only IPv4", in: `prober: tcp, tcp: {preferred_ip_protocol: ip4, ip_protocol_fallback: false}`, want: `ipFamily: IPv4`},
		{name: "only the default family", in: `prober: tcp, tcp: {ip_protocol_fallback: false}`, want: `ipFamily: IPv6`},
		{name: "settings without effect", want: `http: null`,
			in: `prober: http, tcp: {tls: true}, http: {valid_http_versions: [HTTP/2.0, HTTP/1.1], fail_if_ssl: false, headers: null}`},
		{name: "an unknown key", in: `prober: http, new: 1`, problems: []string{"modules.m.new"}},
		{name: "empty settings", in: `prober: http, http: {proxy_url: "", oauth2: {}, body_size_limit: 0, check_revoked: true}`,
			want: `http: null`},
		{name: "no old TLS", in: `prober: http, http: {tls_config: {min_version: TLS12}}`, want: `tlsConfig: {allowLegacy: false}`},
		{name: "old TLS", in: `prober: http, http: {tls_config: {min_version: TLS10}}`, want: `tlsConfig: {allowLegacy: true}`},
		{name: "a token", in: `prober: http, http: {authorization: {type: Token, credentials: abc}}`, want: `dns: null`,
			secrets: map[string]string{"j-check/Authorization": "Token abc"}},
		{name: "a password file", in: `prober: http, http: {basic_auth: {username: me, password_file: password}}`, want: fromSecret,
			secrets: map[string]string{"j-check/Authorization": "Basic bWU6cHc="}},
		{name: "a token file", in: `prober: http, http: {bearer_token_file: token}`, want: fromSecret,
			secrets: map[string]string{"j-check/Authorization": "Bearer abc"}},
		{name: "an absolute path", in: `prober: http, http: {authorization: {type: Token, credentials_file: /run/token}}`, want: fromSecret,
			secrets: map[string]string{"j-check/Authorization": "Token xyz"}},
		{name: "TLS files", in: `prober: tcp, tcp: {tls: true, tls_config: {ca_file: tls/ca, cert_file: tls/cert, key_file: tls/key}}`,
			want:    `tlsConfig: {secretName: j-check}`,
			secrets: map[string]string{"j-check/ca.crt": "CA\n", "j-check/tls.crt": "CERT\n", "j-check/tls.key": "KEY\n"}},
		{name: "an empty file name", in: `prober: http, http: {tls_config: {ca_file: ""}}`, want: `tlsConfig: null`},
		{name: "a missing token file", in: `prober: http, http: {bearer_token_file: gone}`, problems: []string{"token_file: open conf/gone"}},
		{name: "one of several files is missing", problems: []string{"ca_file: open conf/gone"},
			in: `prober: grpc, grpc: {tls: true, tls_config: {ca_file: gone, cert_file: tls/cert, key_file: tls/key}}`},
		{name: "gRPC", in: `prober: grpc, grpc: {tls: true, service: s, tls_config: {server_name: b.test}}`,
			want: `targets: ["grpcs://a.test:1"], grpc: {service: s}, tlsConfig: {serverName: b.test}`},
		{name: "DNS", in: `prober: dns, dns: {query_name: b.test}`, want: `dns: {queryName: b.test, queryType: ANY, allowEmpty: true}`},
		{name: "a reference to a match", in: `prober: tcp, tcp: {query_response: [{expect: "PING (.*)", send: "PONG ${1}"}]}`,
			problems: []string{"query_response[0]: a check can't send"}},
		{name: "a binary line", in: `prober: tcp, tcp: {query_response: [{send: !!binary /w==}]}`,
			want: `tcp: {queryResponse: [{sendHex: ff0a}]}`},
		{name: "PostgreSQL gets no newline",
			in:   `prober: tcp, tcp: {query_response: [{send: !!binary AAAACATSFi8=}, {expect_bytes: S, starttls: true}]}`,
			want: `tcp: {queryResponse: [{sendHex: 0000000804d2162f}, {expectHex: "53", starttls: true}]}`},
		{name: "another prober", in: `prober: unix`, problems: []string{"modules.m.prober"}},
	} {
		t.Run(r.name, func(t *testing.T) {
			r.compare(t, translate(t, "blackbox", "modules: {m: {"+r.in+"}}", probeJob("a.test:1")))
		})
	}
}

// Gatus sends its body with the Origin http://localhost/, and [CONNECTED] needs a message in return
// (client/client.go at 08c46354).
func TestGatusWebSockets(t *testing.T) {
	const origin = `httpHeaders: [{name: Origin, value: "http://localhost/"}]`
	const up = `conditions: ["[CONNECTED] == true"]`
	for _, r := range []row{
		{name: "no body", in: up + `, client: {insecure: true}`,
			want: `targets: ["wss://a.test/x"], http: null, tlsConfig: {insecureSkipVerify: true}, websocket: {` + origin + `}`},
		{name: "a body needs a reply", in: up + `, body: hi`, want: `websocket: {` + origin + `, queryResponse: [{send: hi}, {expect: ^}]}`},
		{name: "one condition on the reply", in: `body: hi, conditions: ["[BODY] == pat(*a*)", "[BODY] == pat(*b*)", "[BODY].c == 1"]`,
			problems: []string{"pat(*b*)", "[BODY].c"}},
		{name: "a greeting", in: `conditions: ["[BODY] == pat(*a*)"]`, want: `websocket: {` + origin + `, queryResponse: [{expect: "(?s)a"}]}`},
		{name: "headers", in: up + `, headers: {origin: b, Cookie: c}`, secrets: map[string]string{"e-check/Cookie": "c"},
			want: `websocket: {httpHeaders: [{name: Cookie, valueFrom: {secretKeyRef: {name: e-check, key: Cookie}}}, {name: origin, value: b}]}`},
		{name: "a placeholder", in: up + `, body: "[LOCAL_ADDRESS]"`, problems: []string{"(e).body"}},
	} {
		t.Run(r.name, func(t *testing.T) {
			r.compare(t, translate(t, "gatus", `endpoints: [{name: e, url: "wss://a.test/x", `+r.in+`}]`))
		})
	}
}

// Unlike its prober http, blackbox_exporter 0.29.1's websocket has credentials under http_config,
// and lists for the values of a header.
func TestBlackboxWebSockets(t *testing.T) {
	for _, r := range []row{
		{name: "defaults", want: `targets: ["wss://a.test/x"], websocket: null, ipFamily: IPv6`},
		{name: "a dialogue", in: `query_response: [{send: a}, {expect: b, send: c}]`,
			want: `tcp: null, websocket: {queryResponse: [{send: a}, {expect: b, send: c}]}`},
		{name: "a reference to a match", in: `query_response: [{expect: "(a)", send: "${1}"}]`,
			problems: []string{"query_response[0]: a check can't send"}},
		{name: "a credential in a message", in: `query_response: [{send: "token=a"}]`, want: `tcp: null`, problems: []string{"a credential"}},
		{name: "http_config", in: `http_config: {basic_auth: {username: me, password: pw}, tls_config: {server_name: b.test}}`,
			want:    `http: null, tlsConfig: {serverName: b.test}`,
			secrets: map[string]string{"j-check/Authorization": "Basic bWU6cHc="}},
		{name: "plain headers", in: `headers: {A: {values: [b, c]}}`, want: `websocket: {httpHeaders: [{name: A, value: "b, c"}]}`},
		{name: "confidential headers", in: `headers: {A: {secrets: [b]}, C: {files: [token]}}`, want: `http: null`,
			secrets: map[string]string{"j-check/A": "b", "j-check/C": "abc"}},
		{name: "a setting of another prober", in: `method: POST`, problems: []string{"websocket.method"}},
	} {
		t.Run(r.name, func(t *testing.T) {
			r.compare(t, translate(t, "blackbox", "modules: {m: {prober: websocket, websocket: {"+r.in+"}}}", probeJob(`"wss://a.test/x"`)))
		})
	}
	row{problems: []string{"targets[0]: left out: the prober websocket needs ws://", "targets[1]: left out"}}.
		compare(t, translate(t, "blackbox", "modules: {m: {prober: websocket}}", probeJob(`a.test:1, "https://a.test/"`)))
}

func TestAnUntranslatedSettingLeavesOutEveryJobOfItsModule(t *testing.T) {
	const jobs = `scrape_configs:
- &job {job_name: a, metrics_path: /probe, params: {module: [m]}, static_configs: [{targets: [a.test]}]}
- {<<: *job, job_name: b, params: {module: [plain]}}
- {<<: *job, job_name: c}`
	for prober, settings := range map[string][]string{
		"http": {"compression: deflate", "compression: gzip", "body_size_limit: 1KB", "fail_if_body_json_not_matches_cel: body.count == 3",
			"fail_if_body_json_matches_cel: body.state != 'ok'", "fail_if_ssl: true", "proxy_url: 'http://p.test'", "body_file: token",
			"tls_config: {min_version: TLS13}", "tls_config: {max_version: TLS12}", "enable_http3: true", "tomorrow: false"},
		"dns": {"transport_protocol: tcp", "recursion_desired: false", "validate_answer_rrs: {fail_if_all_match_regexp: [a]}",
			"validate_authority_rrs: {fail_if_matches_regexp: [a]}"},
		"icmp": {"ttl: 5", "payload_size: 1472", "source_ip_address: 192.0.2.1"},
		"grpc": {"metadata: {a: [b]}"},
	} {
		for _, setting := range settings {
			r := translate(t, "blackbox", fmt.Sprintf("modules: {plain: {prober: http}, m: {prober: %s, %[1]s: {%s}}}", prober, setting), jobs)
			key, _, _ := strings.Cut(setting, ":")
			namesAll := strings.HasPrefix(r.problems, "modules.m."+prober+"."+key) && strings.Count(r.problems, leftOut) == 2
			if !namesAll || !slices.Equal(names(r), []string{"b"}) {
				t.Errorf("%s: got the checks %v and the problems %q", setting, names(r), r.problems)
			}
		}
	}
}

func TestSettingsOfAWholeFileLeaveOutNoCheck(t *testing.T) {
	row{want: `dns: null`, problems: []string{".base", "connectivity"}}.compare(t, translate(t, "gatus",
		`{.base: {a: b}, connectivity: {checker: {target: a}}, endpoints: [{url: "icmp://a.test", conditions: ["[CONNECTED] == true"]}]}`))
	row{want: `dns: null`, problems: []string{"global.sample_limit", "otlp"}}.compare(t, translate(t, "blackbox",
		"modules: {m: {prober: icmp}}", probeJob("a.test")+"\nglobal: {sample_limit: 9}\notlp: {a: b}"))
}

// blackbox_exporter 0.29.1 uses HTTP/2 if a server with TLS offers it, and knows it only as
// "HTTP/2.0" (prober/http.go).
func TestHTTPVersionsAreKeptOrTheirTargetsAreLeftOut(t *testing.T) {
	const both, plain = `targets: ["http://a.test", "https://a.test"], http: null`, `targets: ["http://a.test"], http: null`
	for _, r := range []row{
		{in: `[HTTP/1.1, HTTP/2.0]`, want: both},
		{in: `[HTTP/1.1], enable_http2: false`, want: both},
		{in: `[HTTP/1.1]`, want: plain, problems: []string{"targets[1]: left out: modules.m.http.valid_http_versions"}},
		{in: `[HTTP/1.1, HTTP/2]`, want: plain, problems: []string{"targets[1]"}},
		{in: `[HTTP/2.0]`, want: `targets: ["https://a.test"], http: {version: "2"}`, problems: []string{"targets[0]"}},
		{in: `[HTTP/2.0], enable_http2: false`, problems: []string{"targets[0]", "targets[1]"}},
		{in: `[HTTP/1.0]`, problems: []string{"targets[0]", "targets[1]"}},
	} {
		t.Run(r.in, func(t *testing.T) {
			modules := "modules: {m: {prober: http, http: {valid_http_versions: " + r.in + "}}}"
			r.compare(t, translate(t, "blackbox", modules, probeJob(`a.test, "https://a.test"`)))
		})
	}
}

func TestNameOfAnEndpointBecomesTheDisplayName(t *testing.T) {
	long := strings.Repeat("a", spec.MaxDisplayName)
	for name, want := range map[string]string{"shop": "", "My Shop": "My Shop", "shop, group: apps": "shop", long + "a": long[3:] + "…"} {
		r := translate(t, "gatus", `endpoints: [{name: `+name+`, url: "icmp://a.test", conditions: ["[CONNECTED] == true"]}]`)
		if got := r.checks[0].Annotations[spec.AnnotationDisplayName]; got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestGroupsAndExtraLabelsBecomeValidLabels(t *testing.T) {
	long := strings.Repeat("a", 62)
	for group, want := range map[string]string{
		"home": "home", "Shop_v1.2": "Shop_v1.2", "My Shop": "My-Shop", "🏠 Home / Lab!": "Home-Lab", "商店": "xn--czrs0t", "🏠": "",
		long + " b": long, "xn--0": "xn--0",
	} {
		r := translate(t, "gatus", `endpoints: [{group: "`+group+`", extra-labels: {_tier: 1, empty: ""}, url: "icmp://a.test",
			conditions: ["[CONNECTED] == true"]}]`)
		meta := r.checks[0].Meta
		if diff := cmp.Diff(map[string]string{"group": want, "tier": "1"}, meta.Labels); diff != "" || r.problems != "" {
			t.Errorf("%s (-want +got):\n%s%s", group, diff, r.problems)
		}
		if hasOriginal := meta.Annotations["group"] == group; hasOriginal != (want != group) {
			t.Errorf("%s: got the annotations %v", group, meta.Annotations)
		}
	}
}

func TestTargetsKeepTheirLabelsAfterRelabeling(t *testing.T) {
	r := translate(t, "blackbox", "modules: {http_2xx: {prober: http}}", `scrape_configs:
- job_name: j
  metrics_path: /probe
  static_configs:
  - {targets: ["a.test;AMS", "b.test;FRA", "c.test;AMS"], labels: {team: shop, old: x, other: x, __meta_tier: web}}
  - {targets: ["d.test;"], labels: {instance: router}}
  relabel_configs:
  - {source_labels: [__address__], regex: "(.*);.*", target_label: __param_target}
  - {source_labels: [__address__], regex: ".*;(.*)", target_label: __tmp_site}
  - {source_labels: [__tmp_site], action: lowercase, target_label: site}
  - {source_labels: [__param_target], target_label: url}
  - {source_labels: [team, __address__], regex: "shop;(.*)", target_label: instance}
  - {action: labelmap, regex: "__meta_(.+)"}
  - {action: labeldrop, regex: old}
  - {action: labelkeep, regex: "__.*|instance|old|site|team|tier|url"}
  - {target_label: __address__, replacement: "exporter:9115"}`)
	var got []string
	for _, check := range r.checks {
		got = append(got, fmt.Sprint(check.Spec.Targets, check.Labels))
	}
	want := []string{
		"[http://a.test http://c.test] map[site:ams team:shop tier:web]",
		"[http://b.test] map[site:fra team:shop tier:web]",
		"[http://d.test] map[instance:router]",
	}
	if diff := cmp.Diff(want, got); diff != "" || r.problems != "" {
		t.Errorf("(-want +got):\n%s%s", diff, r.problems)
	}
}

func TestJobsDoNotShareSettings(t *testing.T) {
	r := translate(t, "blackbox", `modules: {http_2xx: {prober: http}, bad: {prober: http, timeout: soon},
		private: {prober: http, http: {bearer_token_file: token, tls_config: {ca_file: tls/ca}}}}`, `scrape_configs:
- {job_name: a, metrics_path: /probe, scrape_interval: 2m, relabel_configs: [{source_labels: [m], target_label: __param_module}],
   static_configs: [{targets: [a.test], labels: {m: bad}}, {targets: [a.test], labels: {m: private}}]}
- {job_name: b, metrics_path: /probe, static_configs: [{targets: [b.test], labels: {m: private}}]}`)
	if !slices.Equal(names(r), []string{"a", "b"}) || len(r.secrets) != 2 || strings.Count(r.problems, "\n") != 2 {
		t.Fatalf("got the problems %q and:\n%s", r.problems, r.text)
	}
	want := check.Probe{Period: time.Minute, Timeout: 10 * time.Second, IPFamily: check.IPv6, IPFamilyFallback: true}
	if diff := cmp.Diff(want, r.checks[1].Spec.Probe); diff != "" {
		t.Errorf("the second job (-want +got):\n%s", diff)
	}
}

func TestBlackboxTargets(t *testing.T) {
	const modules = `modules: {http_2xx: {prober: http}, m: {prober: icmp}, unused: {prober: unix}}`
	job := func(keys string) string { return `scrape_configs: [{job_name: j, metrics_path: /probe, ` + keys + `}]` }
	const static = `static_configs: [{targets: [a.test], labels: {kind: m}}]`
	const probe = `{apiVersion: monitoring.coreos.com/v1, kind: Probe, metadata: {name: p, namespace: n}, spec: {module: m, interval: 20s,
		scrapeTimeout: 7s, prober: {url: "exporter:9115"}, targets: {staticConfig: {static: [a.test], labels: {a: b}}}}}`
	for _, r := range []row{
		{name: "schemes", in: job(`static_configs: [{targets: [a.test/x, "https://a.test", "http://a.test/x"]}]`),
			want: `targets: ["http://a.test/x", "https://a.test"]`},
		{name: "global times", in: job(static) + "\nglobal: {scrape_interval: 8s, evaluation_interval: 1m}\nrule_files: [a]",
			want: `periodSeconds: 8, timeoutSeconds: 8`},
		{name: "the job's times", in: job(static+`, scrape_interval: 2m, scrape_timeout: 20s`) + "\nglobal: {scrape_interval: 8s}",
			want: `periodSeconds: 120, timeoutSeconds: 20`},
		{name: "an invalid target", in: probeJob(`"::1", "a b"`), want: `targets: ["icmp://[::1]"]`, problems: []string{"targets[1]: left out"}},
		{name: "a password", in: job(`static_configs: [{targets: ["me:pw@a.test"]}]`), want: `targets: ["http://a.test"]`,
			secrets: map[string]string{"j-check/Authorization": "Basic bWU6cHc="}},
		{name: "a module from a label", in: job(static + `, relabel_configs: [{source_labels: [kind], target_label: __param_module}]`),
			want: `targets: ["icmp://a.test"]`},
		{name: "a rule that changes targets", want: `targets: ["http://a.test/x"]`,
			in: job(static + `, relabel_configs: [{source_labels: [__address__], target_label: __param_target, replacement: "$1/x"}]`)},
		{name: "a rule that changes the address first", want: `targets: ["http://a.test:81"]`, in: job(static + `, relabel_configs: [
			{source_labels: [__address__], target_label: __address__, replacement: "${1}:81"},
			{source_labels: [__address__], target_label: __param_target}]`)},
		{name: "rules that drop targets", want: `targets: ["http://ab"]`, in: job(`static_configs: [{targets: [a, ab, b]}], relabel_configs: [
			{source_labels: [__address__], regex: a, action: drop}, {source_labels: [__address__], regex: a.*, action: Keep}]`)},
		{name: "an unknown action", in: job(static + `, relabel_configs: [{action: hashmod, modulus: 2}]`), problems: []string{"relabeling"}},
		{name: "an invalid rule", in: job(static + `, relabel_configs: [{regex: "("}]`), problems: []string{"relabeling"}},
		{name: "an unknown key after the targets", in: job(static + `, tomorrow: 1`), problems: []string{"(j).tomorrow"}},
		{name: "the way to the exporter", in: job(static + `, proxy_url: "http://p.test", follow_redirects: false`), want: `http: null`},
		{name: "a target as a parameter", in: job(static + `, params: {target: [b.test]}`), want: `targets: ["http://b.test"]`},
		{name: "times in labels", in: job(`static_configs: [{targets: [a.test], labels: {__scrape_interval__: 2m, __scrape_timeout__: 3s}}]`),
			want: `periodSeconds: 120, timeoutSeconds: 3`},
		{name: "a host name", in: job(`static_configs: [{targets: [192.0.2.1], labels: {__param_hostname: a.test}}]`),
			want: `http: {httpHeaders: [{name: Host, value: a.test}]}`},
		{name: "discovery", in: job(static + `, dns_sd_configs: [{names: [a]}]`), want: `dns: null`, problems: []string{"(j).dns_sd_configs"}},
		{name: "a missing list", in: job(static + `, file_sd_configs: [{files: [a]}]`), want: `dns: null`, problems: []string{"a: no such file"}},
		{name: "a missing module", in: job(static + `, params: {module: [x]}`), problems: []string{"there is no module x"}},
		{name: "only other jobs", in: `scrape_configs: [{job_name: node, ` + static + `}]`, problems: []string{"second.yaml: the file has no"}},
		{name: "a Probe", in: "---\n" + probe + "\n---\n", want: `targets: ["icmp://a.test"], periodSeconds: 20, timeoutSeconds: 7`},
		{name: "a List", in: `{apiVersion: v1, kind: List, items: [` + probe + `]}`, want: `targets: ["icmp://a.test"]`},
		{name: "ingresses", in: `{metadata: {name: p}, spec: {targets: {ingress: {}}}}`, problems: []string{"spec(p).targets.ingress"}},
	} {
		t.Run(r.name, func(t *testing.T) { r.compare(t, translate(t, "blackbox", modules, r.in)) })
	}
}

func TestFilesOfTargetsAreTranslatedWithAHint(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"blackbox.yml": `modules: {web: {prober: http}, ping: {prober: icmp}}`,
		"web.json":     `[{"targets": ["a.test", "b.test"], "labels": {"team": "shop"}}]`,
		"ping.yml":     "- targets: [c.test]\n",
		"prometheus.yml": `scrape_configs: [{job_name: j, metrics_path: /probe,
			file_sd_configs: [{files: ["*.json", ping.yml], refresh_interval: 1m}],
			relabel_configs: [{source_labels: [__meta_filepath], regex: '.*/(\w+)\.\w+', target_label: __param_module}]}]`,
	} {
		if err := os.WriteFile(dir+"/"+name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	text, problems, hint := Files("blackbox", []string{dir + "/blackbox.yml", dir + "/prometheus.yml"}, os.ReadFile, os.Getenv)
	objects, _ := manifest.Decode([]byte(text), "output", manifest.Options{})
	var got string
	for _, o := range objects {
		c := o.Value.(*check.Check)
		got += fmt.Sprintln(c.Labels, c.Spec.Targets)
	}
	want := "map[team:shop] [http://a.test http://b.test]\nmap[] [icmp://c.test]\n"
	if got != want || problems != "" || !strings.Contains(hint, "muster discover file") {
		t.Errorf("got %q, the problems %q and the hint %q", got, problems, hint)
	}
}

func TestBadFilesGetAnError(t *testing.T) {
	for text, want := range map[string]string{
		"":                             "first.yaml: the file has no targets",
		"endpoints: [":                 "first.yaml: yaml: line 1",
		"- a":                          "first.yaml: yaml: unmarshal errors: line 1",
		"endpoints: []\nendpoints: []": `"endpoints" already defined`,
		"endpoints: 3":                 "the value in line 1 has the wrong type",
		"endpoints: &a [*a]":           "contains itself",
		"modules: {}":                  "modules: can't be translated",
	} {
		if r := translate(t, "gatus", text); r.text != "" || !strings.Contains(r.problems, want) {
			t.Errorf("%q: got %q and the problems %q, want %q", text, r.text, r.problems, want)
		}
	}
}

// The cluster tests probe real servers with these files.
func TestExampleFiles(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile("../../test/cluster/testdata/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	r := translate(t, "gatus", read("gatus.yaml"))
	if want := []string{"maps-website", "maps-planet-download", "api-tiles", "api-search", "dns-address"}; !slices.Equal(names(r), want) {
		t.Errorf("got the checks %v, want %v", names(r), want)
	}
	const wantProblems = "endpoints[5](DNS/Domain)" + leftOut +
		"endpoints[5](DNS/Domain): the condition [DOMAIN_EXPIRATION] > 720h can't be translated\n"
	if r.problems != wantProblems {
		t.Errorf("got the problems %q, want %q", r.problems, wantProblems)
	}
	r = translate(t, "blackbox", read("blackbox.yaml"), read("prometheus.yaml"))
	if want := []string{"web", "ssh", "dns", "ping"}; !slices.Equal(names(r), want) || r.problems != "" {
		t.Errorf("got the checks %v and the problems %q, want %v", names(r), r.problems, want)
	}
}

func TestMaintenanceWindowsOfGatusPauseTheSameEndpoints(t *testing.T) {
	r := translate(t, "gatus", `
maintenance: {start: "23:00", duration: 2h, timezone: Europe/Berlin, every: [Monday, Thursday]}
endpoints:
  - {name: a, url: "tcp://a.test:1", conditions: ["[CONNECTED] == true"], maintenance-windows: [&night {start: "04:05", duration: 10m}]}
  - {name: b, url: "tcp://b.test:1", conditions: ["[CONNECTED] == true"], maintenance-windows: [*night]}
  - name: c
    url: tcp://c.test:1
    conditions: ["[CONNECTED] == true"]
    maintenance-windows: [{enabled: false, start: "05:00", duration: 1h}]
`)
	var got []string
	for _, notice := range r.notices {
		start, end, _ := notice.Window(time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC))
		text := start.UTC().Format("Mon 15:04 ") + end.Sub(start).String()
		for _, check := range r.checks {
			if notice.Selects(check) {
				text += " " + check.Name
			}
		}
		got = append(got, text)
	}
	if want := []string{"Wed 04:05 10m0s a b", "Thu 22:00 2h0m0s a b c"}; !slices.Equal(got, want) || r.problems != "" {
		t.Errorf("got %q and the problems %q, want %q", got, r.problems, want)
	}
}

func TestACredentialThatStaysBehindAtARedirectGetsAHint(t *testing.T) {
	const endpoint = `endpoints: [{name: e, url: "https://a.test/", headers: {X-API-Key: k}, conditions: ["[STATUS] == 200"], client: %s}]`
	for client, wantsHint := range map[string]bool{"{}": true, "{ignore-redirect: true}": false} {
		read := func(string) ([]byte, error) { return fmt.Appendf(nil, endpoint, client), nil }
		_, problems, hints := Files("gatus", []string{"config.yaml"}, read, nil)
		if problems != "" || strings.Contains(hints, "does not get the header X-API-Key") != wantsHint {
			t.Errorf("client %s: got the problems %q and the hints %q", client, problems, hints)
		}
	}
}

func TestABodyThatStaysBehindAtARedirectGetsAHint(t *testing.T) {
	const endpoint = `endpoints: [{name: e, url: "http://a.test/", method: POST, conditions: ["[STATUS] == 200"], %s}]`
	for settings, wantsHint := range map[string]bool{
		"body: password=p": true, "body: name=p": false, "body: password=p, client: {ignore-redirect: true}": false,
	} {
		read := func(string) ([]byte, error) { return fmt.Appendf(nil, endpoint, settings), nil }
		_, problems, hints := Files("gatus", []string{"config.yaml"}, read, nil)
		if problems != "" || strings.Contains(hints, "307 or 308") != wantsHint {
			t.Errorf("%s: got the problems %q and the hints %q", settings, problems, hints)
		}
	}
}
