package convert

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const clientSecret = "s3cr+t/=$(X)"

// serveShop is an API with a token endpoint and a login. /me accepts the tokens of both.
func serveShop(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/token":
		id, secret, _ := r.BasicAuth()
		if id != "shop" || secret != url.QueryEscape(clientSecret) || r.FormValue("scope") != "read $(all)" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"access_token":"t0ken","token_type":"bearer"}`)
	case "/login":
		var login struct{ Password string }
		json.NewDecoder(r.Body).Decode(&login)
		if login.Password != `p"w` {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		io.WriteString(w, `{"token":"t0ken","user":{"id":7}}`)
	case "/me", "/users/7":
		if r.Header.Get("Authorization") != "Bearer t0ken" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		io.WriteString(w, `{"price":"19.99"}`)
	default:
		serveSite(w, r)
	}
}

func startShop(t *testing.T) string {
	shop := httptest.NewServer(http.HandlerFunc(serveShop))
	t.Cleanup(shop.Close)
	return shop.URL
}

func TestOAuthSectionsBecomeLoginsOrAreNamed(t *testing.T) {
	const (
		client  = `token_url: "https://id.test/token", client_id: shop, `
		inline  = client + `client_secret: pw, `
		written = `tokenURL: "https://id.test/token", clientID: shop, clientSecret: $(CLIENT_SECRET)`
	)
	secret := map[string]string{"j-check/CLIENT_SECRET": "pw"}
	for _, r := range []row{
		{in: `oauth2: {` + client + `client_secret_file: password, scopes: [a], grant_type: client_credentials}`, secrets: secret,
			want: `http: {oauth2: {` + written + `, scopes: [a]}},
				env: [{name: CLIENT_SECRET, valueFrom: {secretKeyRef: {name: j-check, key: CLIENT_SECRET}}}]`},
		{in: `oauth2: {` + inline + `endpoint_params: {audience: $(a), api_key: k}}`,
			secrets: map[string]string{"j-check/CLIENT_SECRET": "pw", "j-check/api_key": "k"},
			want:    `http: {oauth2: {` + written + `, endpointParams: {audience: $$(a), api_key: $(api_key)}}}`},
		{in: `oauth2: {` + inline + `}, headers: {authorization: old, A: $(b)}, body: $$(c)`, secrets: secret,
			want: `http: {oauth2: {` + written + `}, httpHeaders: [{name: A, value: $$(b)}], body: $$$$(c)}`},
		{in: `oauth2: {` + client + `}, body: $(c)`, want: `http: {oauth2: {tokenURL: "https://id.test/token", clientID: shop}, body: $(c)}`},
		{in: `oauth2: {` + inline + `tls_config: {insecure_skip_verify: true}}, tls_config: {insecure_skip_verify: true}`, secrets: secret,
			want: `tlsConfig: {insecureSkipVerify: true}`},
		{in: `oauth2: {` + inline + `}, tls_config: {server_name: b.test}`, secrets: secret, want: `tlsConfig: {serverName: b.test}`},
		{in: `oauth2: {` + inline + `}, tls_config: {insecure_skip_verify: true}`, problems: []string{"oauth2.tls_config"}},
		{in: `oauth2: {` + inline + `tls_config: {ca_file: tls/ca}}`, problems: []string{"oauth2.tls_config"}},
		{in: `oauth2: {` + inline + `tls_config: {cert: a, key: b}}`, problems: []string{"oauth2.tls_config"}},
		{in: `oauth2: {` + inline + `grant_type: "urn:ietf:params:oauth:grant-type:jwt-bearer"}`, problems: []string{"oauth2.grant_type"}},
		{in: `oauth2: {` + inline + `proxy_url: "http://p.test"}`, problems: []string{"oauth2.proxy_url"}},
		{in: `oauth2: {` + client + `client_secret_file: gone}`, problems: []string{"client_secret_file"}},
		{in: `basic_auth: {username_file: token, password_file: password}`, want: `env: null`,
			secrets: map[string]string{"j-check/Authorization": "Basic YWJjOnB3"}},
	} {
		t.Run(r.in, func(t *testing.T) {
			r.compare(t, translate(t, "blackbox", "modules: {m: {prober: http, http: {"+r.in+"}}}", probeJob(`"https://a.test"`)))
		})
	}
}

func TestGatusUsesOAuthOnlyForHTTP(t *testing.T) {
	const login = `oauth2: {token-url: "https://id.test/", client-id: shop, client-secret: $TOKEN, scopes: [a]}`
	const up = `conditions: ["[CONNECTED] == true"], `
	for _, r := range []row{
		{in: `url: "https://me:pw@a.test", conditions: ["[STATUS] == 200"], client: {` + login + `}`,
			secrets: map[string]string{"e-check/CLIENT_SECRET": "t0ken"}, want: `targets: ["https://a.test"], http: {validStatusCodes: [200],
				oauth2: {tokenURL: "https://id.test/", clientID: shop, clientSecret: $(CLIENT_SECRET), scopes: [a]}}`},
		{in: up + `url: "ws://me.test", client: {` + login + `}`, want: `env: null`},
		{in: up + `url: "https://a.test", client: {oauth2: {client-secret: $GONE}}`, problems: []string{"variable GONE"}},
	} {
		t.Run(r.in, func(t *testing.T) { r.compare(t, translate(t, "gatus", "endpoints: [{name: e, "+r.in+"}]")) })
	}
}

func TestCredentialsInABodyMoveIntoTheSecret(t *testing.T) {
	const isJSON, isForm = "application/json", "application/x-www-form-urlencoded"
	for _, c := range []struct{ contentType, body, want, password string }{
		{isJSON, `{"user":"$(me)","password": "a\"b"}`, `{"user":"$$(me)","password": "$(password)"}`, `a"b`},
		{isForm, `user=me&password=a%26b+c&x=1`, `user=me&password=$(password)&x=1`, "a&b c"},
		{"text/plain", `{"password":"a+b"}`, `{"password":"$(password)"}`, "a+b"},
		{"text/plain", `password=a+b`, `password=$(password)`, "a+b"},
		{"text/plain", `password=grün`, `password=$(password)`, "grün"},
	} {
		r := translate(t, "blackbox",
			fmt.Sprintf("modules: {m: {prober: http, http: {body: %q, headers: {Content-Type: %s}}}}", c.body, c.contentType), probeJob("a.test"))
		body := r.checks[0].Spec.Probe.HTTP.Body
		password := string(r.secrets["j-check/password"])
		if body != c.want || password != c.password || r.problems != "" {
			t.Errorf("%s became %s, with the password %s and the problems %q", c.body, body, password, r.problems)
		}
	}
}

func TestACredentialThatCannotBeAVariableIsNamed(t *testing.T) {
	for _, section := range []string{
		`body: '{"password":"a!b"}'`, `body: '{"password":"a"', headers: {Content-Type: application/json}`, `body: '{"password":1234}'`,
	} {
		modules := "modules: {m: {prober: http, http: {" + section + "}}}"
		text, problems, _ := Files("blackbox", []string{modules, probeJob("a.test")},
			func(name string) ([]byte, error) { return []byte(name), nil }, nil)
		if !strings.Contains(problems, "can't become a Secret") || strings.Contains(text, "env:") {
			t.Errorf("%s: got the problems %q for:\n%s", section, problems, text)
		}
	}
}

func TestACheckWithVariablesSendsTheTextOfTheInput(t *testing.T) {
	p := &check.Probe{Env: []check.EnvVar{{Name: "a"}}}
	parts := rapid.SampledFrom([]string{"$", "$", "(", ")", "a", "$(a)", mark("a")})
	rapid.Check(t, func(t *rapid.T) {
		text := strings.Join(rapid.SliceOf(parts).Draw(t, "parts"), "")
		got, err := p.Expand(withReferences(text), map[string]string{"a": "VALUE"}, check.Verbatim)
		if want := strings.ReplaceAll(text, mark("a"), "VALUE"); got != want || err != nil {
			t.Fatalf("got %q and %v, want %q", got, err, want)
		}
	})
}

func TestATranslatedOAuthLoginReachesItsTarget(t *testing.T) {
	shop := startShop(t)
	for _, c := range []struct {
		path, secret string
		want         spec.Outcome
	}{
		{"/token", clientSecret, spec.OutcomeSuccess}, {"/503", clientSecret, spec.OutcomeFailure}, {"/token", "old", spec.OutcomeFailure},
	} {
		login := fmt.Sprintf(`{token-url: %q, client-id: shop, client-secret: %q, scopes: [read, "$(all)"]}`, shop+c.path, c.secret)
		file := `endpoints: [{url: "` + shop + `/me", conditions: ["[STATUS] == 200"], client: {oauth2: ` + login + `}}]`
		if got := attempt(t, translate(t, "gatus", strings.ReplaceAll(file, "$", "$$"))); got.Outcome != c.want {
			t.Errorf("%+v: got %v (%s)", c, got.Outcome, got.Message)
		}
	}
}
