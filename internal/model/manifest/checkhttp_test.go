package manifest

import "testing"

func TestHTTPAssertionsThatCannotWorkAreRefused(t *testing.T) {
	const forbidden, required = "failIfBodyMatchesRegexp", "failIfBodyNotMatchesRegexp"
	for _, tc := range []struct{ scheme, settings, field string }{
		{"http", forbidden + `: ['^$', '^\s*$', '.', '\B', '(?m)a$\n^b', '\$5', 'a$\s*', 'a|^b', '(a|$)b']`, ""},
		{"http", forbidden + `: ['gr\xf6\xdfer', '[\x80-\xff]', '\\x89', '\x{85}']`, ""},
		{"http", forbidden + `: ['']`, forbidden + "[0]"},
		{"http", forbidden + `: [a, 'error|']`, forbidden + "[1]"},
		{"http", forbidden + `: ['^.*']`, forbidden + "[0]"},
		{"http", forbidden + `: [a], ` + required + `: [a]`, forbidden + "[0]"},
		{"http", forbidden + `: ['caf\xC3\xA9']`, forbidden + "[0]"},
		{"http", required + `: ['^\x89PNG']`, required + "[0]"},
		{"http", required + `: ['']`, required + "[0]"},
		{"http", required + `: ['costs $\d+']`, required + "[0]"},
		{"http", required + `: ['a\n^b']`, required + "[0]"},
		{"http", required + `: [a], validStatusCodes: [204, 304]`, "validStatusCodes"},
		{"http", required + `: [a], validStatusCodes: [100, 200, 204]`, ""},
		{"http", `validStatusCodes: [100, 103]`, "validStatusCodes"},
		{"http", `validStatusCodes: [101]`, ""},
		{"http", `failIfHeaderMatches: [{header: a_b, allowMissing: true}], failIfHeaderNotMatches: [{header: c}]`, ""},
		{"http", `failIfHeaderMatches: [{header: a, regexp: '.*'}]`, "failIfHeaderMatches[0].regexp"},
		{"http", `failIfHeaderMatches: [{header: a, regexp: '('}]`, "failIfHeaderMatches[0].regexp"},
		{"http", `failIfHeaderMatches: [&m {header: a, regexp: b}], failIfHeaderNotMatches: [*m]`, "failIfHeaderMatches[0]"},
		{"http", `failIfHeaderNotMatches: [{header: a, allowMissing: true}]`, "failIfHeaderNotMatches[0].regexp"},
		{"http", `failIfHeaderNotMatches: [{header: 'a:'}]`, "failIfHeaderNotMatches[0].header"},
		{"http", `failIfNotSSL: true, version: "1.1"`, ""},
		{"http", `failIfNotSSL: true, followRedirects: false`, "failIfNotSSL"},
		{"http", `version: "2"`, "version"},
		{"https", `version: "2", failIfNotSSL: true, followRedirects: false`, ""},
		{"https", `version: "3"`, "version"},
		{"https", `version: 2`, "version"},
		{"https", `version: "2", httpHeaders: [{name: Upgrade, value: a}]`, "httpHeaders[0].name"},
	} {
		fields := `targets: ["` + tc.scheme + `://a/"], http: {` + tc.settings + `}`
		objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+fields+"}}"), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		errs := objects[0].Errors
		isAccepted := tc.field == "" && len(errs) == 0
		isRefused := objects[0].Failed() && len(errs) == 1 && errs[0].Path == "spec.http."+tc.field
		if !isAccepted && !isRefused {
			t.Errorf("%s: got %v, want the field %q", fields, errs, tc.field)
		}
	}
}
