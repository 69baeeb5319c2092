package manifest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func TestInvalidChecksNameTheField(t *testing.T) {
	const web = `targets: ["http://a/"], `
	const plugin = `targets: ["exec://a"], exec: {command: [b]}, `
	const socket = `targets: ["wss://a/b?c"], websocket: `
	for fields, want := range map[string]string{
		``:                                                              "spec.targets: Required",
		`targets: [shop.example.test]`:                                  "spec.targets[0]: Invalid value: must be a valid URL with http://",
		`targets: ["http://user:hunter2@a/"]`:                           "spec.targets[0]: Invalid value: must not contain a user or password",
		`targets: ["tcp://a"]`:                                          "spec.targets[0]: Invalid value: must have a port",
		`targets: ["tcp://a:65536"]`:                                    "spec.targets[0]: Invalid value: must have a port",
		`targets: ["icmp://a:1"]`:                                       "spec.targets[0]: Invalid value: must not have a port",
		`targets: ["tls://a:1/path"]`:                                   "spec.targets[0]: Invalid value: must not have a path",
		`targets: ["http:///"]`:                                         "spec.targets[0]: Invalid value: its host must be",
		`targets: ["exec://-H"]`:                                        "spec.targets[0]: Invalid value: its host must be",
		`targets: ["http://bücher／a.test/"]`:                            "spec.targets[0]: Invalid value: its host must be",
		`targets: ["http://bücher：81/"]`:                                "spec.targets[0]: Invalid value: its host must be",
		`targets: ["http://b%FCcher.test/"]`:                            "spec.targets[0]: Invalid value: its host must be",
		`targets: ["exec://－H"]`:                                        "spec.targets[0]: Invalid value: its host must be",
		web + `addresses: all`:                                          "spec.addresses: Unsupported",
		web + `ipFamilyFallback: true`:                                  "spec.ipFamilyFallback: Forbidden",
		web + `dnsConfig: {nameservers: [ns.test]}`:                     "spec.dnsConfig.nameservers[0]: Invalid",
		web + `dnsConfig: {nameservers: ["::1", "192.0.2.1:0"]}`:        "spec.dnsConfig.nameservers[1]: Invalid",
		web + `dnsConfig: {nameservers: ["fe80::1%eth0"]}`:              "spec.dnsConfig.nameservers[0]: Invalid",
		web + `dnsConfig: {nameservers: [a, b, c, d]}`:                  "spec.dnsConfig.nameservers: Too many",
		`targets: ["exec://a"], exec: {command: [b], exitCodes: Shell}`: "spec.exec.exitCodes: Unsupported value",
		plugin + `addresses: All`:                                       "spec.addresses: Forbidden",
		plugin + `dnsConfig: {nameservers: [192.0.2.1]}`:                "spec.dnsConfig: Forbidden",
		`targets: ["icmp://a"], icmp: {count: 21}`:                      "spec.icmp.count: Invalid",
		`targets: ["icmp://a"], icmp: {count: 11}, periodSeconds: 1`:    "spec.icmp.count: Invalid",
		`targets: ["http://a/?q=a b"]`:                                  "spec.targets[0]: Invalid value: must not contain spaces",
		`targets: ["http://a/", "http://a/"]`:                           "spec.targets[1]: Duplicate",
		`targets: ["http://a/", "icmp://a"]`:                            `spec.targets[1]: Invalid value: "icmp://a": must use the handler http`,
		`targets: ["dns://a"]`:                                          "spec.dns: Required",
		`targets: ["exec://a"]`:                                         "spec.exec: Required",
		`targets: ["icmp://a"], tlsConfig: {}`:                          "spec.tlsConfig: Forbidden",
		`targets: ["dns://a"], dns: {queryName: b, queryType: AAA}`:     "spec.dns.queryType: Unsupported",
		`targets: ["dns://a"], dns: {queryName: b, validRcodes: [OK]}`:  "spec.dns.validRcodes[0]: Unsupported",
		`targets: ["exec://a"], exec: {command: [../sh]}`:               "spec.exec.command[0]: Invalid",
		`targets: ["tcp://a:1"], tcp: {queryResponse: [{}]}`:            "spec.tcp.queryResponse[0]: Required",
		`targets: ["tcp://a:1"], tcp: {queryResponse: [{expect: "("}]}`: "spec.tcp.queryResponse[0].expect: Invalid",
		socket + `{}, http: {}`:                                         "spec.http: Forbidden",
		socket + `{queryResponse: [{}]}`:                                "spec.websocket.queryResponse[0]: Required",
		socket + `{queryResponse: [{expect: "("}]}`:                     "spec.websocket.queryResponse[0].expect: Invalid",
		socket + `{queryResponse: [{send: a, starttls: true}]}`:         "spec.websocket.queryResponse[0].starttls: Invalid",
		socket + `{httpHeaders: [{name: Upgrade, value: h2c}]}`:         "spec.websocket.httpHeaders[0].name: Forbidden",
		socket + `{httpHeaders: [{name: Sec-WebSocket-Extensions}]}`:    "spec.websocket.httpHeaders[0].name: Forbidden",
		socket + `{httpHeaders: [{name: A, value: "1\nB: 2"}]}`:         "spec.websocket.httpHeaders[0].value: Invalid",
		socket + `{headers: []}`:                                        "unknown field; did you mean httpHeaders?",
		web + `websocket: {}`:                                           "spec.websocket: Forbidden",
		web + `tcp: {}`:                                                 "spec.tcp: Forbidden",
		web + `period: 5`:                                               "spec.period: Invalid value: unknown field; did you mean periodSeconds?",
		web + `periodSeconds: -1`:                                       "spec.periodSeconds: Invalid",
		web + `periodSeconds: 86401`:                                    "spec.periodSeconds: Invalid",
		web + `periodSeconds: 2, timeoutSeconds: 3`:                     "spec.timeoutSeconds: Invalid",
		web + `periodSeconds: 99, timeoutSeconds: 61`:                   "spec.timeoutSeconds: Invalid",
		web + `warnAfter: 5s`:                                           "spec.warnAfter: Invalid",
		web + `warnAfter: soon`:                                         "spec.warnAfter: Invalid",
		web + `alertAfterSeconds: -1`:                                   "spec.alertAfterSeconds: Invalid",
		web + `ipFamily: ipv4`:                                          "spec.ipFamily: Unsupported",
		web + `from: {nodes: 10}`:                                       "spec.from.nodes: Invalid",
		web + `from: {quorum: 4}`:                                       "spec.from.quorum: Invalid",
		web + `receivers: [ops, "ntfy://host/topic"]`:                   "spec.receivers[1]: Invalid",
		web + `receivers: [a, b, c, d, e, f, g, h, i]`:                  "spec.receivers: Too many",
		web + `dependsOn: Uplink`:                                       "spec.dependsOn: Invalid",
		web + `http: {method: get}`:                                     "spec.http.method: Unsupported",
		web + `http: {validStatusCodes: [200, 20]}`:                     "spec.http.validStatusCodes[1]: Invalid",
		web + `http: {method: HEAD, json: [{path: .a}]}`:                "spec.http.method: Invalid",
		web + `http: {failIfBodyMatchesRegexp: ["a(?=b)"]}`:             "spec.http.failIfBodyMatchesRegexp[0]: Invalid",
		web + `http: {json: [{path: "..a"}]}`:                           "spec.http.json[0].path: Invalid",
		web + `http: {json: [{path: ".a[0"}]}`:                          "spec.http.json[0].path: Invalid",
		web + `http: {json: [{path: .a, equals: [1]}]}`:                 "spec.http.json[0].equals: Invalid",
		web + `http: {httpHeaders: [{name: A, value: "1\nB: 2"}]}`:      "spec.http.httpHeaders[0].value: Invalid",
		web + `http: {httpHeaders: [{name: Content-Length}]}`:           "spec.http.httpHeaders[0].name: Forbidden",
		web + `http: {httpHeaders: [{name: A, valueFrom: {}}]}`:         "spec.http.httpHeaders[0].valueFrom.secretKeyRef.name: Required",
		web + `http: {body: ` + strings.Repeat("x", 64<<10+1) + `}`:     "spec.http.body: Too long",
		`targets: [` + strings.Repeat(`"http://a/",`, 1001) + `]`:       "spec.targets: Too many",
	} {
		objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+fields+"}}"), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := objects[0].Errors; !objects[0].Failed() || !strings.Contains(got[0].String(), want) ||
			strings.Contains(fmt.Sprint(got), "hunter2") {
			t.Errorf("%.80s: got %.300v, want %q", fields, got, want)
		}
	}
}

func TestDialoguesAndHandshakesThatCannotWorkAreRefused(t *testing.T) {
	const only, onlyField = `tlsConfig: {certificateOnly: true}, `, "spec.tlsConfig.certificateOnly"
	const first = "spec.tcp.queryResponse[0]"
	dialogue := func(steps string) string { return `targets: ["tcp://a:1"], tcp: {queryResponse: [` + steps + `]}` }
	for _, tc := range []struct{ fields, want string }{
		{dialogue(`{expectHex: "0a FF", send: a, newline: false}`), ""},
		{dialogue(`{expectHex: "abc"}`), first + ".expectHex"},
		{dialogue(`{expectHex: " "}`), first + ".expectHex"},
		{dialogue(`{expectHex: "00", expect: a}`), first + ".expectHex"},
		{dialogue(`{sendHex: "0x00"}`), first + ".sendHex"},
		{dialogue(`{sendHex: "00", send: a}`), first + ".sendHex"},
		{dialogue(`{newline: false}`), first},
		{dialogue(`{expect: "PONG\r\n"}`), first + ".expect"},
		{dialogue(`{expect: '^\+PONG\r\n$'}`), first + ".expect"},
		{dialogue(`{expect: 'a|\n'}, {expect: 'C:\\n'}, {expect: 'a\n?'}`), ""},
		{only + `targets: ["https://a/"]`, ""},
		{only + dialogue(`{expect: a}, {starttls: true}`), ""},
		{only + dialogue(`{starttls: true}, {expect: a}`), onlyField},
		{only + `targets: ["https://a/", "http://a/"]`, onlyField},
		{only + `targets: ["https://a/"], http: {validStatusCodes: [200]}`, onlyField},
		{only + `targets: ["grpcs://a:1"], grpc: {service: a}`, onlyField},
		{only + `targets: ["tls://a:1"], tcp: {queryResponse: [{expect: a}]}`, onlyField},
	} {
		objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+tc.fields+"}}"), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, e := range objects[0].Errors {
			got += e.Path
		}
		if got != tc.want {
			t.Errorf("%s: got %v, want the field %q", tc.fields, objects[0].Errors, tc.want)
		}
	}
}

func TestMappingDefinesFieldsAndTypesOfOwnKind(t *testing.T) {
	for fields, want := range map[string]string{
		`alert: "no"`:                     `spec.alert: Invalid value: "no": must be a boolean`,
		`warnAfter: 5`:                    "spec.warnAfter: Invalid value: 5: must be a string",
		`periodSeconds: 5s`:               `spec.periodSeconds: Invalid value: "5s": must be a whole number`,
		`periodSeconds: 4294967301`:       "spec.periodSeconds: Invalid value: 4294967301",
		`from: {nodes: 4294967297}`:       "spec.from.nodes: Invalid value: 4294967297: must be within 32 bits",
		`from: []`:                        "spec.from: Invalid value: must be an object",
		`from: {nodeSelector: {a: 1}}`:    "spec.from.nodeSelector[a]: Invalid value: 1: must be a string",
		`http: {httpHeaders: {a: b}}`:     "spec.http.httpHeaders: Invalid value: must be a list",
		`http: {httpHeaders: [{nam: a}]}`: "spec.http.httpHeaders[0].nam: Invalid value: unknown field; did you mean name?",
	} {
		text := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["http://a/"], ` + fields + "}}"
		objects, err := Decode([]byte(text), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := objects[0].Errors; !objects[0].Failed() || !strings.Contains(got[0].String(), want) {
			t.Errorf("%s: got %v, want %q", fields, got, want)
		}
	}
}

func TestJSONAssertionsNeedNoQuotesAndZeroIsNotTheDefault(t *testing.T) {
	objects, _ := Decode([]byte(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["http://[::1]/"],
  alertAfterSeconds: 0, certificateWarningDays: 0, http: {json: [{path: a, equals: 14}, {path: b, equals: false},
  {path: c, equals: ""}]}}}`),
		"f", Options{})
	c, ok := objects[0].Value.(*check.Check)
	if !ok {
		t.Fatal(objects[0].Errors)
	}
	check.Default(c)
	values := c.Spec.Probe.HTTP.JSON
	got := fmt.Sprintf("%v %d %q", *c.Spec.AlertAfter, *c.Spec.Probe.CertificateWarningDays,
		[]string{*values[0].Equals, *values[1].Equals, *values[2].Equals})
	if want := `0s 0 ["14" "false" ""]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRiskyChecksGetAWarning(t *testing.T) {
	for want, s := range map[string]check.Spec{
		"MariaDB": {Targets: []string{"tcp://db:3306"}},
		"OpenSSH": {Targets: []string{"tcp://a:22", "tcp://a:80"}, Probe: check.Probe{Period: time.Second}},
		"set POST": {Targets: []string{"http://a/"},
			Probe: check.Probe{HTTPSteps: []check.Step{{Name: "login", URL: "/", HTTP: check.HTTP{Body: "a=b"}}}}},
		"viewers": {Targets: []string{"http://a/"},
			Probe: check.Probe{HTTP: &check.HTTP{Headers: []check.Header{{Name: "Authorization", Value: "x"}}}}},
	} {
		warnings, errs := validation.SplitWarnings(CheckForm.Check(&check.Check{Meta: spec.Meta{Name: "a"}, Spec: s}, AnyHost))
		if len(errs) > 0 || !strings.Contains(fmt.Sprint(warnings), want) {
			t.Errorf("got %q and %v, want a warning about %s", warnings, errs, want)
		}
	}
}

func TestManifestsInTheDocumentationOfChecksAreValid(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/checks.md")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(text, -1)
	if len(blocks) < 2 {
		t.Fatalf("%d examples: %v", len(blocks), err)
	}
	for _, block := range blocks {
		objects, err := Decode(block[1], "checks.md", Options{})
		for _, o := range objects {
			if o.Value == nil || len(o.Errors) > 0 {
				t.Errorf("%s: %v", o.Name, o.Errors)
			}
		}
		if err != nil {
			t.Error(err)
		}
	}
}
