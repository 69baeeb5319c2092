package manifest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/validation"
)

func TestDatabaseChecksAreValidated(t *testing.T) {
	const (
		target = "spec.targets[0]"
		query  = "spec.database.query"
		env    = `, env: [{name: A, valueFrom: {secretKeyRef: {name: a, key: a}}}]`
	)
	at := func(url string) string { return fmt.Sprintf("targets: [%q]", url) }
	asking := func(scheme, text string) string {
		return at(scheme+"://u@a") + fmt.Sprintf(", database: {query: %q}", text)
	}
	for _, tc := range []struct{ fields, want string }{
		{`targets: ["postgres://u%40x@a/my%2Fdb", "mysql://u@[::1]:1/", "redis://a", "redis://u@a/15"]`, ""},
		{at("postgres://u:hunter2@a/b"), target},
		{at("postgres://u:hunter2/@a/b"), target},
		{at("redis://:hunter2@a"), target},
		{at("redis://u:1/hunter2@a"), target},
		{at("postgres://u@a/b?password=hunter2"), target},
		{at("mysql://u@a/b?"), target},
		{at("mysql://u@a/b#c"), target},
		{at("postgres://a/b"), target},
		{at("postgres://u@/run/postgresql"), target},
		{at("postgres://u@%2Frun%2Fpostgresql/b"), target},
		{at("mysql://u@unix(/run/socket)/b"), target},
		{at("postgres://u@a,b/c"), target},
		{at("postgres://u%00options%00x@a"), target},
		{at("postgres://u@a/b%00"), target},
		{at("postgres://u@a/b/c"), target},
		{at("redis://a/b"), target},
		{asking("postgres", "-- a\n/* b */ (select 1);"), ""},
		{asking("postgres", "--a\r\n--\n/*b*/ /**/ /** count(*) of a/b **/ SELECT 1"), ""},
		{asking("mysql", "# a\nSELECT 1"), ""},
		{asking("mysql", "/*M! SET GLOBAL a = */ (SELECT 1)"), query},
		{asking("postgres", "/* a /*/ SELECT */ */ DO ''"), query},
		{asking("postgres", "/* a **/ DO '' /* b */ SELECT"), query},
		{asking("postgres", "COPY (SELECT 1) TO PROGRAM 'a'"), query},
		{asking("postgres", "/* /* */ SELECT */ DO ''"), query},
		{asking("postgres", "-- a\rDO ''\nSELECT"), query},
		{asking("postgres", "SELECT 1\x00"), query},
		{asking("mysql", "SHOW STATUS"), ""},
		{asking("mysql", "/*! SET GLOBAL a = */ (SELECT 1)"), query},
		{asking("mysql", "SELECT 1 INTO OutFile 'a'"), query},
		{asking("redis", `hget "a\x00 b" 'c d'`), ""},
		{asking("redis", "FLUSHALL"), query},
		{asking("redis", "KEYS *"), query},
		{asking("redis", "GET a\nDEL a"), query},
		{asking("redis", `GET "a`), query},
		{asking("redis", " "), query},
		{`targets: ["mysql://u@a", "REDIS://a"], database: {query: SELECT 1}`, query},
		{at("redis://a") + `, database: {password: $(A), tls: true}, tlsConfig: {secretName: a}` + env, ""},
		{at("redis://a") + `, database: {password: $(B)}` + env, "spec.database.password"},
		{at("redis://a") + `, database: {tls: true}, tlsConfig: {insecureSkipVerify: true}`, ""},
		{at("redis://a") + `, tlsConfig: {secretName: a}`, "spec.tlsConfig"},
		{at("redis://a") + `, database: {tls: true}, tlsConfig: {certificateOnly: true}`, ""},
		{at("redis://a") + `, database: {tls: true, query: PING}, tlsConfig: {certificateOnly: true}`, "spec.tlsConfig.certificateOnly"},
		{at("mysql://u@a") + `, database: {equals: 1, json: [{path: .rows, length: {equals: 1}}]}`, ""},
		{at("mysql://u@a") + `, database: {json: [{path: ".rows[]"}]}`, "spec.database.json[0].path"},
		{at("mysql://u@a") + `, database: {password: $(A), json: [{path: .rows, equals: $(A)}]}` + env, "spec.database.json[0].equals"},
		{at("redis://a") + `, database: {json: [{path: .rows}]}`, "spec.database.json"},
		{at("tcp://a:1") + `, database: {}`, "spec.database"},
	} {
		objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+tc.fields+"}}"), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, e := range objects[0].Errors {
			got += e.Path
		}
		if got != tc.want || strings.Contains(fmt.Sprint(objects[0].Errors), "hunter2") {
			t.Errorf("%s: got %v, want the field %q", tc.fields, objects[0].Errors, tc.want)
		}
	}
}

func TestExposedPasswordsAndUnjudgedResultsGetAWarning(t *testing.T) {
	const (
		exposed  = "a false server could read the password"
		unjudged = "any result passes"
		sql      = `targets: ["mysql://u@a", "postgres://u@a"], `
		insecure = `, tlsConfig: {insecureSkipVerify: true, secretName: client}`
		env      = `, env: [{name: A, valueFrom: {secretKeyRef: {name: a, key: a}}}]`
	)
	for _, tc := range []struct{ fields, want string }{
		{sql + `database: {tls: true, password: $(A)}` + env + insecure, exposed},
		{sql + `database: {tls: true, password: $(A)}` + env, ""},
		{sql + `database: {tls: true}` + insecure, ""},
		{`targets: ["redis://a"], database: {tls: true, password: $(A)}` + env + insecure, exposed},
		{`targets: ["https://a"], http: {basicAuth: {username: u, password: $(A)}}` + env + insecure, exposed},
		{`targets: ["tls://a:1"], tcp: {queryResponse: [{send: PASS $(A)}]}` + env + insecure, exposed},
		{sql + `database: {query: SELECT count(*) > 100 FROM orders}`, unjudged},
		{sql + `database: {query: SELECT 1 FROM orders WHERE paid}`, unjudged},
		{sql + `database: {query: SHOW REPLICA STATUS}`, unjudged},
		{sql + `database: {query: SHOW REPLICA STATUS, json: [{path: ".rows[0]"}]}`, ""},
		{sql + `database: {query: SELECT 1 > 2, equals: 1}`, ""},
		{sql + `database: {query: select 1 from orders limit 1;}`, ""},
		{`targets: ["redis://a"], database: {query: EXISTS a}`, unjudged},
		{`targets: ["redis://a"], database: {query: PING}`, ""},
	} {
		objects, err := Decode([]byte("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {"+tc.fields+"}}"), "f", Options{})
		if err != nil {
			t.Fatal(err)
		}
		got, errs := validation.SplitWarnings(CheckForm.Check(objects[0].Value, AnyHost))
		if len(errs) > 0 || len(got) != min(1, len(tc.want)) || !strings.Contains(fmt.Sprint(got), tc.want) {
			t.Errorf("%s: got %q and %v, want %q", tc.fields, got, errs, tc.want)
		}
	}
}
