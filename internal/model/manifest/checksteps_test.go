package manifest

import (
	"strings"
	"testing"
)

func TestStepsThatCannotWorkAreRefusedByField(t *testing.T) {
	const first = `{name: a, url: /a, extract: [{name: T, json: .t}]}`
	second := func(fields string) string { return `http: {steps: [` + first + `, {name: b, ` + fields + `}]}` }
	extracting := func(fields string) string { return second(`url: /b, extract: [{` + fields + `}]`) }
	const asJSON = `httpHeaders: [{name: Content-Type, value: application/json}]`
	for settings, field := range map[string]string{
		second(`url: "https://b.test:8443/$(T)?q=$(T)", body: '[$(T), "$(T)"]', ` + asJSON): "",
		second(`url: "b-$(T)", extract: [{name: T, regexp: 'a(b)'}, {name: U, header: X}]`): "",
		`http: {steps: [{name: a, url: "/$(X)", body: "$(X)"}]}`:                            "",
		`http: {steps: [` + strings.Repeat(first+",", 8) + first + `]}`:                     "http.steps",
		`http: {steps: [` + first + `, {name: a, url: /}]}`:                                 "http.steps[1].name",
		`http: {steps: [{url: /}]}`:                                                         "http.steps[0].name",
		`http: {steps: [{name: "a\nb", url: /}]}`:                                           "http.steps[0].name",
		`http: {steps: [{name: a, url: "/$(T)", extract: [{name: T, json: .t}]}]}`:          "http.steps[0].url",
		`http: {body: "$(U)", steps: [` + first + `]}`:                                      "http.body",
		`http: {steps: [` + first + `]}, tlsConfig: {certificateOnly: true}`:                "tlsConfig.certificateOnly",
		`env: [{name: T, value: a}], http: {steps: [` + first + `]}`:                        "http.steps[0].extract[0].name",

		second(`method: GET`):                                             "http.steps[1].url",
		second(`url: "$(T)"`):                                             "http.steps[1].url",
		second(`url: "http$(T)://b.test/"`):                               "http.steps[1].url",
		second(`url: "https://b.test$(T)/"`):                              "http.steps[1].url",
		second(`url: "https://b.test:$(T)/"`):                             "http.steps[1].url",
		second(`url: "//$(T)/"`):                                          "http.steps[1].url",
		second(`url: "https://u:p@b.test/"`):                              "http.steps[1].url",
		second(`url: "ws://b.test/"`):                                     "http.steps[1].url",
		second(`url: "b.test:8080/login"`):                                "http.steps[1].url",
		second(`url: "https:///login"`):                                   "http.steps[1].url",
		second(`url: "/?a b"`):                                            "http.steps[1].url",
		second(`url: "http://b.test/", version: "2"`):                     "http.steps[1].version",
		second(`url: /, method: GO`):                                      "http.steps[1].method",
		second(`url: /, json: [{path: .a, lessThan: 1, greaterThan: 2}]`): "http.steps[1].json[0]",
		second(`url: /, httpHeaders: [{name: Host, value: "$(T)"}]`):      "http.steps[1].httpHeaders[0].value",
		second(`url: /, httpHeaders: [{name: X, value: "$(U)"}]`):         "http.steps[1].httpHeaders[0].value",
		second(`url: /, body: '"\$(T)"', ` + asJSON):                      "http.steps[1].body",
		second(`url: /, method: HEAD, extract: [{name: U, json: .u}]`):    "http.steps[1].extract",

		extracting(`name: U`):                                             "http.steps[1].extract[0]",
		extracting(`name: U, json: .u, header: X`):                        "http.steps[1].extract[0]",
		extracting(`name: U, cookie: "a[b]"`):                             "",
		extracting(`name: U, header: X, regexp: a`):                       "",
		extracting(`name: U, header: X, regexp: "("`):                     "http.steps[1].extract[0].regexp",
		extracting(`name: U, cookie: a, regexp: a`):                       "http.steps[1].extract[0]",
		extracting(`name: U, cookie: a=b`):                                "http.steps[1].extract[0].cookie",
		extracting(`name: 1U, json: .u`):                                  "http.steps[1].extract[0].name",
		extracting(`name: U, json: ..u`):                                  "http.steps[1].extract[0].json",
		extracting(`name: U, json: ".u[" `):                               "http.steps[1].extract[0].json",
		extracting(`name: U, header: "X:"`):                               "http.steps[1].extract[0].header",
		extracting(`name: U, regexp: "("`):                                "http.steps[1].extract[0].regexp",
		extracting(`name: U, regexp: "` + strings.Repeat("(a)", 9) + `"`): "http.steps[1].extract[0].regexp",
	} {
		text := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["https://a/"], ` + settings + `}}`
		objects, err := Decode([]byte(text), "f", Options{})
		if err != nil {
			t.Fatal(settings, err)
		}
		errs := objects[0].Errors
		isAccepted := field == "" && len(errs) == 0
		isRefused := objects[0].Failed() && len(errs) == 1 && errs[0].Path == "spec."+field
		if !isAccepted && !isRefused {
			t.Errorf("%s: got %v, want the field %q", settings, errs, field)
		}
	}
}
