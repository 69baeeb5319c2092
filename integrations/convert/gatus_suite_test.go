package convert

import (
	"fmt"
	"strings"
	"testing"
)

// suiteOf returns a file with one suite. Each endpoint gets a name. If it has no URL or no
// conditions, it gets those too.
func suiteOf(settings string, endpoints ...string) string {
	text := "suites: [{name: s, " + settings + "endpoints: ["
	for i, endpoint := range endpoints {
		if !strings.Contains(endpoint, "url: 'h") && !strings.Contains(endpoint, "url: 't") {
			endpoint = "url: 'https://a.test/', " + endpoint
		}
		if !strings.Contains(endpoint, "conditions:") {
			endpoint = "conditions: ['[STATUS] == 200'], " + endpoint
		}
		text += fmt.Sprintf("{name: e%d, %s},", i, endpoint)
	}
	return text + "]}]"
}

const (
	storesToken = `store: {token: '[BODY].token'}`
	sendsToken  = `headers: {Authorization: 'Bearer [CONTEXT].token'}`
	withOAuth   = `client: {oauth2: {token-url: "https://id.test/", client-id: a, client-secret: pw, scopes: [b]}}`
)

func TestSuitesBecomeSteps(t *testing.T) {
	const ok, first = `validStatusCodes: [200], `, `name: e0, url: "https://a.test/", validStatusCodes: [200], `
	for _, r := range []row{
		{name: "only a used value is extracted", in: suiteOf("", `store: {token: '[BODY].token', unused: '[STATUS]'}`, sendsToken),
			want: `targets: ["https://a.test/"], periodSeconds: 600, timeoutSeconds: 20, warnAfter: 10s, env: null, http: {` + ok + `
				httpHeaders: [{name: Authorization, value: Bearer $(token)}], steps: [{` + first + `extract: [{name: token, json: .token}]}]}`},
		{name: "constants become text", in: suiteOf(`context: {a: {b: 1.50}, c: '[CONTEXT].a'}, `, `body: '$$([CONTEXT].a.b) [CONTEXT].c'`, ``),
			want: `http: {` + ok + `steps: [{` + first + `body: '$(1.5) [CONTEXT].a'}]}`},
		{name: "a constant in a condition", in: suiteOf(`context: {code: 204}, `, `conditions: ['[STATUS] == [CONTEXT].code']`),
			want: `http: {validStatusCodes: [204]}, timeoutSeconds: 10, warnAfter: null`},
		{name: "credentials", in: suiteOf(`context: {api_key: $TOKEN}, `,
			`url: 'https://me:pw@a.test/[CONTEXT].api_key?token=a%2Bb', `+storesToken,
			`headers: {Authorization: own, Cookie: 'a=b; c=[CONTEXT].token'}`),
			secrets: map[string]string{"s-check/api_key": "t0ken", "s-check/token_2": "a+b", "s-check/Authorization": "Basic bWU6cHc=",
				"s-check/Authorization_2": "own", "s-check/Cookie": "b"},
			want: `http: {` + ok + `httpHeaders: [{name: Authorization, valueFrom: {secretKeyRef: {name: s-check, key: Authorization_2}}},
				{name: Cookie, value: "a=$(Cookie); c=$(token)"}], steps: [{name: e0, url: "https://a.test/$(api_key)?token=$(token_2)", ` + ok + `
				httpHeaders: [{name: Authorization, valueFrom: {secretKeyRef: {name: s-check, key: Authorization}}}],
				extract: [{name: token, json: .token}]}]}`},
		{name: "one login for all", in: suiteOf("", withOAuth, withOAuth), want: `dns: null`,
			secrets: map[string]string{"s-check/CLIENT_SECRET": "pw"}},
		{name: "the most requests", in: suiteOf("interval: 2m, ", make([]string, 9)...), want: `periodSeconds: 120, timeoutSeconds: 60`},
		{name: "the strictest limits", want: `timeoutSeconds: 13, warnAfter: 300ms, certificateWarningDays: 2`,
			in: suiteOf("timeout: 3s, ", `conditions: ['[RESPONSE_TIME] < 300', '[CERTIFICATE_EXPIRATION] > 48h']`, ``)},
		{name: "always-run without an effect", in: suiteOf("", `method: PUT, always-run: true`, `always-run: true`), want: `dns: null`},
		{name: "a maintenance keeps the check", in: suiteOf("", `maintenance-windows: [{start: "01:00", duration: 1h}]`), want: `dns: null`,
			problems: []string{"(e0).maintenance-windows[0]"}},
	} {
		t.Run(r.name, func(t *testing.T) { r.compare(t, translate(t, "gatus", r.in)) })
	}
}

func TestSuitesWhoseVerdictCouldChangeAreNamed(t *testing.T) {
	const certificate = `client: {tls: {certificate-file: conf/tls/cert, private-key-file: conf/tls/key}}`
	for problem, file := range map[string]string{
		"no endpoints":                  suiteOf(""),
		"no targets":                    suiteOf("enabled: false, ", ``),
		"spec.http.steps":               suiteOf("", make([]string, 10)...),
		"another protocol":              suiteOf("", `url: 'tcp://a.test:1', conditions: ['[CONNECTED] == true']`, ``),
		"a fixed URL":                   suiteOf("", storesToken, `url: 'https://a.test/[CONTEXT].token'`),
		"before the path":               suiteOf("", storesToken, `url: 'https://[CONTEXT].token/'`, ``),
		"token is not set here":         suiteOf("", sendsToken+", "+storesToken),
		"token is set twice":            suiteOf("", storesToken, storesToken, sendsToken),
		"[CONTEXT].token is set twice":  suiteOf("context: {token: a}, ", storesToken, sendsToken),
		"the source of":                 suiteOf("", `store: {token: 'len([BODY].a)'}`, sendsToken),
		"a key with a dot":              suiteOf("", `store: {a.b: '[BODY]'}`, ``),
		"== [CONTEXT].token can't":      suiteOf("", storesToken, `conditions: ['[BODY] == [CONTEXT].token']`),
		"== [CONTEXT].password can't":   suiteOf("context: {password: a}, ", `conditions: ['[BODY] == [CONTEXT].password']`),
		"can't send unchanged":          suiteOf("context: {key: a%20b}, ", `url: 'https://a.test/?k=[CONTEXT].key'`, ``),
		"variable GONE":                 suiteOf("context: {a: $GONE}, ", `body: '[CONTEXT].a'`),
		"always-run":                    suiteOf("", ``, `method: DELETE, always-run: true`),
		"(e0).enabled":                  suiteOf("", `enabled: false`, ``),
		"expects a refusal":             suiteOf("", ``, `conditions: ['[STATUS] == 401']`),
		"add up to more than 60s":       suiteOf("", `client: {timeout: 40s}`, `client: {timeout: 30s}`),
		"the same for all":              suiteOf("", `client: {insecure: true}`, ``),
		"would get the certificate":     suiteOf("", `url: 'https://b.test', `+certificate, certificate),
		"with a header Host":            suiteOf("", ``, `headers: {Host: b.test}`),
		"the last endpoint's token":     suiteOf("", ``, withOAuth),
		"Accept-Encoding with a":        suiteOf("", `headers: {Accept-Encoding: gzip}, conditions: ['[BODY] == a']`, ``),
		"suites[0](s).endpoints[0](e0)": suiteOf("", `colour: red`, ``),
	} {
		t.Run(problem, func(t *testing.T) { row{problems: []string{problem}}.compare(t, translate(t, "gatus", file)) })
	}
}

// The verdicts are those of Gatus 5.36.0.
func TestTranslatedSuitesGiveTheVerdictsOfGatus(t *testing.T) {
	shop := startShop(t)
	at := func(path string) string { return "url: '" + shop + path + "', " }
	const sendsJSON = `method: POST, headers: {Content-Type: application/json}, `
	login := at("/login") + sendsJSON + `body: '{"password":"p\"w"}', `
	storesAll := login + `store: {token: '[BODY].token', id: '[BODY].user.id', user: '[BODY].user', gone: '[BODY].gone'}`
	echoes := func(body string) string { return `conditions: ['[BODY] == pat(*` + body + `)']` }
	for _, c := range []struct {
		file   string
		passes bool
	}{
		{suiteOf("", storesAll, at("/users/[CONTEXT].id")+sendsToken, at("/me")+sendsToken), true},
		{suiteOf("", storesAll, at("/users/[CONTEXT].token/x")+`conditions: ['[BODY] == pat(*t0ken*)']`, at("/me")), false},
		{suiteOf("", strings.Replace(storesAll, `p\"w`, "old", 1), at("/")), false},
		{suiteOf("", storesAll, at("/")+`headers: {A: '[CONTEXT].gone'}`), false},
		{suiteOf("", at("/503"), at("/")+`always-run: true`), false},
		{suiteOf("", at("/302")+`client: {ignore-redirect: true}, conditions: ['[STATUS] == 302']`, at("/302")), true},
		{suiteOf(`context: {price: "19.99"}, `, storesAll, at("/me")+sendsToken+`, conditions: ['[BODY].price == [CONTEXT].price']`), true},
		{suiteOf(`context: {price: "20"}, `, storesAll, at("/me")+sendsToken+`, conditions: ['[BODY].price == [CONTEXT].price']`), false},
		{suiteOf("", storesAll, at("/")+sendsJSON+`body: '{"a":[CONTEXT].id,"b":[CONTEXT].user}', `+echoes(`{"a":7,"b":{"id":7}}`)), true},
		{suiteOf("", storesAll, at("/")+`body: '$$(id) $$[CONTEXT].id', `+echoes(`$$(id) $$7`)), true},
		{suiteOf("", storesAll, at("/")+`graphql: true, body: '{a(b: "[CONTEXT].token")}', `+echoes(`"t0ken?")}"}`)), true},
		{suiteOf("", at("/echo?body=+t0ken%0A")+`store: {token: '[BODY]'}`, at("/me")+sendsToken), true},
	} {
		if got := attempt(t, translate(t, "gatus", c.file)); got.Outcome != outcomes[c.passes] {
			t.Errorf("%s: got %v (%s)", c.file, got.Outcome, got.Message)
		}
	}
}
