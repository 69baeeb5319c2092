package manifest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/validation"
)

const (
	onHTTP      = `targets: ["https://a/"], `
	onTCP       = `targets: ["tcp://a:1"], `
	onWebSocket = `targets: ["wss://a/"], `
	onPlugin    = `targets: ["exec://a"], `
	fromSecret  = `valueFrom: {secretKeyRef: {name: s, key: k}}`
	secretEnv   = `env: [{name: CHECK_P, ` + fromSecret + `}], `
)

// problemsOfCheck returns the warnings and the errors of a check with these fields in its spec. No
// problem may repeat the password.
func problemsOfCheck(t *testing.T, fields string) (warnings []string, errs string) {
	t.Helper()
	objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+fields+"}}"), "f", Options{})
	if err != nil {
		t.Fatal(fields, err)
	}
	all := objects[0].Errors
	if len(all) == 0 {
		all = CheckForm.Check(objects[0].Value, AnyHost)
	}
	if strings.Contains(fmt.Sprint(all), "hunter2") {
		t.Errorf("%s: the problems repeat the password: %v", fields, all)
	}
	warnings, wrong := validation.SplitWarnings(all)
	for _, field := range wrong {
		errs += field.String() + "\n"
	}
	return warnings, errs
}

func TestInvalidVariablesNameTheField(t *testing.T) {
	chain := `{name: V0, value: hunter2}`
	for i := range 31 {
		chain += fmt.Sprintf(`, {name: V%d, value: "$(V%d)$(V%[2]d)$(V%[2]d)"}`, i+1, i)
	}
	const unexpanded = ": Forbidden: $(CHECK_P) does not expand here"
	for _, tc := range [][2]string{
		{onHTTP + `env: [{value: a}]`, "spec.env[0].name: Required"},
		{onHTTP + `env: [{name: "1 a"}]`, "spec.env[0].name: Invalid"},
		{onHTTP + `env: [{name: A}, {name: A}]`, "spec.env[1].name: Duplicate"},
		{onHTTP + `env: [` + strings.Repeat(`{name: A},`, 33) + `]`, "spec.env: Too many"},
		{onHTTP + `env: [{name: A, value: ` + strings.Repeat("x", 4097) + `}]`, "spec.env[0].value: Too long"},
		{onHTTP + `env: [` + chain + `]`, "spec.env: Too long: env V8"},
		{onHTTP + `env: [{name: A, value: "hunter2$(B)"}, {name: B}]`, "spec.env[0].value: Invalid value: the variable $(B)"},
		{onHTTP + `env: [{name: A, value: hunter2, ` + fromSecret + `}]`, "spec.env[0].valueFrom: Invalid"},
		{onHTTP + `env: [{name: A, valueFrom: {secretKeyRef: {name: s}}}]`, "spec.env[0].valueFrom.secretKeyRef.key: Required"},
		{onHTTP + `env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: k, optional: true}}}]`, "secretKeyRef.optional: Forbidden"},
		{onHTTP + `http: {body: {"user": "a"}}`, "put the JSON in single quotes"},
		{`targets: ["postgresql://a:b@c/d?sslmode=disable"]`, "write postgres://USER@HOST"},
		{onHTTP + `env: [{name: A, valueFrom: {configMapKeyRef: {name: s, key: k}}}]`, "valueFrom.configMapKeyRef"},
		{secretEnv + `targets: ["icmp://a"]`, "spec.env: Forbidden"},
		{secretEnv + `targets: ["grpc://a:1"]`, "spec.env: Forbidden"},
		{secretEnv + `targets: ["dns://a"], dns: {queryName: a}`, "spec.env: Forbidden"},
		{secretEnv + `targets: ["push://a"], push: {secretName: a}`, "spec.env: Forbidden"},
		{secretEnv + onTCP + `tcp: {queryResponse: [{send: $(B)}]}`, "spec.tcp.queryResponse[0].send: Invalid value: the variable $(B)"},
		{secretEnv + onWebSocket + `websocket: {queryResponse: [{send: $(B)}]}`, "queryResponse[0].send: Invalid value: the variable $(B)"},
		{secretEnv + onWebSocket + `websocket: {httpHeaders: [{name: A, value: $(B)}]}`, "[0].value: Invalid value: the variable $(B)"},
		{secretEnv + onWebSocket + `websocket: {httpHeaders: [{name: host, value: $(CHECK_P)}]}`, "httpHeaders[0].value: Invalid"},
		{secretEnv + `targets: ["http://a/?a=$(CHECK_P)"]`, "spec.targets[0]" + unexpanded},
		{secretEnv + onTCP + `tcp: {queryResponse: [{expect: $(CHECK_P)}]}`, "spec.tcp.queryResponse[0].expect" + unexpanded},
		{secretEnv + onHTTP + `http: {json: [{path: .a, equals: $(CHECK_P)}]}`, "spec.http.json[0].equals" + unexpanded},
		{secretEnv + onPlugin + `exec: {command: [a, -p$(CHECK_P)]}`, "spec.exec.command[1]" + unexpanded},
		{onPlugin + `exec: {command: [a]}, env: [{name: LD_PRELOAD, value: a}]`, "spec.env[0].name: Invalid"},
		{onPlugin + `exec: {command: [a]}, env: [{name: check_a, value: a}]`, "spec.env[0].name: Invalid"},
	} {
		if _, errs := problemsOfCheck(t, tc[0]); !strings.Contains(errs, tc[1]) {
			t.Errorf("%.150s: got %.300q, want %q", tc[0], errs, tc[1])
		}
	}
}

func TestLiteralPasswordGetsOneWarningAndAVariableGetsNone(t *testing.T) {
	send := func(text string) string { return onTCP + `tcp: {queryResponse: [{send: ` + text + `}]}` }
	body := func(text string) string { return onHTTP + `http: {method: POST, body: '` + text + `'}` }
	const oauth = onHTTP + `http: {oauth2: {tokenURL: "https://a/", clientID: a, `
	for _, tc := range [][2]string{
		{onHTTP + `http: {httpHeaders: [{name: Authorization, value: Bearer %s}]}`, "spec.http.httpHeaders[0].value"},
		{onHTTP + `http: {httpHeaders: [{name: Cookie, value: "a=b; JSESSIONID=%s"}]}`, "spec.http.httpHeaders[0].value"},
		{onHTTP + `http: {basicAuth: {username: a, password: %s}}`, "spec.http.basicAuth.password"},
		{oauth + `clientSecret: %s}}`, "spec.http.oauth2.clientSecret"},
		{oauth + `endpointParams: {audience: a, password: %s}}}`, "spec.http.oauth2.endpointParams[password]"},
		{onHTTP + `http: {steps: [{name: a, url: "/a?b=c&access_token=%s"}]}`, "spec.http.steps[0].url"},
		{onHTTP + `http: {steps: [{name: a, url: /a, httpHeaders: [{name: X-Api-Key, value: %s}]}]}`, "steps[0].httpHeaders[0].value"},
		{body(`user=a&user[password]=%s`), "spec.http.body"},
		{body(`{"user": "a", "clientSecret" : "%s"}`), "spec.http.body"},
		{body(`<user>a</user><Password>%s</Password>`), "spec.http.body"},
		{send(`AUTH monitor %s`), "spec.tcp.queryResponse[0].send"},
		{send(`"*2\r\n$4\r\nAUTH\r\n$9\r\n%s\r"`), "spec.tcp.queryResponse[0].send"},
		{send(`a1 LOGIN monitor %s`), "spec.tcp.queryResponse[0].send"},
		{onTCP + `tcp: {queryResponse: [{expect: "Password:", send: %s}]}`, "spec.tcp.queryResponse[0].send"},
		{onWebSocket + `websocket: {httpHeaders: [{name: X-Token, value: %s}]}`, "spec.websocket.httpHeaders[0].value"},
		{onWebSocket + `websocket: {queryResponse: [{send: '{"token":"%s"}'}]}`, "spec.websocket.queryResponse[0].send"},
	} {
		literal := fmt.Sprintf(tc[0], "hunter2xy")
		variable := fmt.Sprintf(tc[0], "$(CHECK_P)")
		wantOneWarning(t, literal, tc[1]+": looks like a password")
		wantOneWarning(t, `env: [{name: CHECK_P, value: hunter2}], `+variable, "spec.env[0].value: looks like a password")
		wantOneWarning(t, variable, tc[1]+": $(NAME) is sent as it is")
		if warnings, errs := problemsOfCheck(t, secretEnv+variable); len(warnings) > 0 || errs != "" {
			t.Errorf("%s: got %q and %q", variable, warnings, errs)
		}
	}
	for _, name := range []string{"PASSWORD", "PGPASSWORD", "MYSQL_PWD", "REDISCLI_AUTH", "DB_PASS", "API_KEY", "apiToken", "SECRET_2"} {
		wantOneWarning(t, onHTTP+`env: [{name: `+name+`, value: hunter2}]`, "spec.env[0].value: looks like a password")
	}
	for _, command := range []string{
		"check_pgsql, -H, a, -p, hunter2", "check_http, -a, 'me:hunter2'", "a, --password, hunter2", "a, --token=hunter2", "a, 'x://b:hunter2@c'",
	} {
		wantOneWarning(t, onPlugin+`exec: {command: [`+command+`]}`, "spec.exec.command: an argument looks like a password")
	}
	wantOneWarning(t, `targets: ["http://a/", "http://a/?api_key=hunter2"]`, "spec.targets[1]: its query looks like a password")
	wantOneWarning(t, secretEnv+body("password=${CHECK_P}"), "write $(CHECK_P)")
}

func wantOneWarning(t *testing.T, fields, want string) {
	t.Helper()
	if warnings, errs := problemsOfCheck(t, fields); len(warnings) != 1 || !strings.Contains(warnings[0], want) {
		t.Errorf("%s: got %q and %q, want %q", fields, warnings, errs, want)
	}
}

func TestOrdinarySettingsGetNoWarningAboutPasswords(t *testing.T) {
	for _, fields := range []string{
		onHTTP + `env: [{name: TOKEN_URL, value: "https://a/token"}, {name: USER, value: a}, {name: BYPASS, value: a}, {name: TOKEN}]`,
		onHTTP + `env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: k, optional: false}}}, {name: TOKEN, value: "Bearer $(A)"}]`,
		onHTTP + `http: {httpHeaders: [{name: Idempotency-Key, value: a}, {name: Cookie, value: lang=de}, {name: X-Auth-User, value: a}]}`,
		onHTTP + `http: {body: '{"author": "a", "key": "b", "password": "", "auth": {"a": 1}, "token": null, "max_tokens": 5, "a": "$(b)"}'}`,
		onHTTP + `http: {body: "grant_type=password&keyword=token&auth=true"}`,
		`targets: ["https://a/token?author=a&keyword=b"]`,
		onTCP + `tcp: {queryResponse: [{send: AUTH TLS}, {send: AUTH LOGIN}, {send: PASV}, {send: USER a}]}`,
		onPlugin + `exec: {command: [check_disk, -p, /var, --password-file, /etc/a, --no-auth, -w, "5"]}`,
		secretEnv + onPlugin + `exec: {command: [check_tcp, -H, $(TARGET), -p, "25"]}`,
	} {
		if warnings, errs := problemsOfCheck(t, fields); len(warnings) > 0 || errs != "" {
			t.Errorf("%s: got %q and %q", fields, warnings, errs)
		}
	}
}
