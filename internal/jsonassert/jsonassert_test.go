package jsonassert_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/util/jsonpath"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
)

// decode reads the fields of an assertion as "muster apply" does.
func decode(fields string) (check.JSONAssertion, error) {
	text := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: c},
  spec: {targets: ["http://a.test"], http: {json: [{` + fields + `}]}}}`
	objects, err := manifest.Decode([]byte(text), "test", manifest.Options{})
	if err != nil {
		return check.JSONAssertion{}, err
	}
	if errs := objects[0].Errors; len(errs) > 0 {
		return check.JSONAssertion{}, errors.New(errs[0].String())
	}
	return objects[0].Value.(*check.Check).Spec.Probe.HTTP.JSON[0], nil
}

func judge(t rapid.TB, assertion check.JSONAssertion, body string) string {
	t.Helper()
	compiled, errs := jsonassert.Compile("", assertion)
	document, valid := jsonassert.Parse(body)
	if errs != nil || !valid {
		t.Fatalf("%s in %s: %v", assertion.Path, body, errs)
	}
	judgment := compiled.Judge(document, unlimited)
	return strings.TrimSuffix(judgment.Violation+": "+judgment.Seen, ": ")
}

func TestAssertionsSeparateGoodBodiesFromBadOnes(t *testing.T) {
	for _, tc := range []struct{ fields, good, bad, firstMessage string }{
		{`path: ., equals: 14`, `14 14.0 1.4e1 "14"`, `15 "14.0" [14] null`, `. is not "14": it is 15`},
		{`path: ., equals: 0`, `0 -0.0 -0`, `"" false 1e-9`, `. is not "0": it is empty`},
		{`path: ., equals: 0.1`, `0.1 0.10000000000000001`, `0.11`, ""},
		{`path: ., equals: "18446744073709551615"`, `18446744073709551615`, `18446744073709551614`, ""},
		{`path: ., equals: 9007199254740993`, `9007199254740993`, `9007199254740992`, ""},
		{`path: ., equals: '[1, {"a": 2}]'`, `[1.0,{"a":2}]`, `[1] [1,{"a":3}] {"a":2}`, ""},
		{`path: e, equals: null`, `{"e":null}`, `{"e":1} {}`, ""},
		{`path: e, notEquals: null`, `{"e":0}`, `{"e":null} {}`, `e must not be "null": it is null`},
		{`path: e, notEquals: bad, allowMissing: true`, `{"e":"good"} {}`, `{"e":"bad"}`, ""},
		{`path: ., in: [green, 2, true]`, `"green" 2.0 true`, `"red" 3`, `. is not "green" or "2" or "true": it is red`},
		{`path: ., notIn: [red, null]`, `"green" 0`, `"red" null`, ""},
		{`path: ., matches: '^2\.|<'`, `"2.1" 2.5 ["<"]`, `"12.1" null`, ". does not match `^2\\.|<`: it is 12.1"},
		{`path: ., notMatches: '(?i)error'`, `"fine"`, `"ERROR" {"error":1}`, ""},
		{`path: ., lessThan: 2`, `1.9 -3 "1" "001"`, `2 "10" "" "low" "NaN" "-Inf" "0x1" null false [] 1e999`, `. is not < 2: it is 2`},
		{`path: ., greaterThan: 0, atMost: 0.5`, `0.5 1e-9`, `0 0.51`, ""},
		{`path: ., atLeast: 7, atMost: 7`, `7 "007"`, `8 6`, ""},
		{`path: ., length: {equals: 2}`, `[0,0] {"a":0,"b":0} "éé"`, `[] "é" 22 null`, `the length of . is not "2": it is 0`},
		{`path: ., length: {notEquals: 0}`, `[0]`, `null 1 []`, `. has no length: it is null`},
		{`path: '[*].tags', length: {atLeast: 1}`, `[{"tags":[0]}]`, `[{"tags":[0]},{"tags":[]}]`, ""},
		{`path: '[?(@.ok==true)]', length: {atLeast: 2}`, `[{"ok":true},{},{"ok":true}]`, `[{"ok":true,"id":1}] []`, ""},
		{`path: 'a[?(@.bad)]', length: {equals: 0}`, `{"a":[]} {"a":[{}]}`, `{"a":[{"bad":1}]} {} {"a":1}`, ""},
		{`path: .error.code, absent: true`, `{} {"error":null}`, `{"error":{"code":null}}`, `.error.code must be absent: it is null`},
		{`path: '[*].error', absent: true`, `[] [{},{}]`, `[{},{"error":1}]`, ""},
		{
			`path: '.nodes[*].state', equals: ok`, `{"nodes":[{"state":"ok"},{"state":"ok"}]}`,
			`{"nodes":[{"state":"ok"},{"error":"unreachable"}]} {"nodes":[{"state":"ok"},null]} {"nodes":[]} {"nodes":"ok"}`,
			`the JSON body has no .nodes[*].state: found only {"error":"unreachable"}`,
		},
		{`path: .*.state`, `{"a":{"state":1}}`, `{"a":{"state":1},"b":{}} "text"`, ""},
		{`path: '[0:2].a'`, `[{"a":1},{"a":1},{}]`, `[{"a":1},{}] [{"a":1}]`, ""},
		{`path: '[?(@.up)].a'`, `[{"up":1,"a":1},{}]`, `[{"up":1,"a":1},{"up":1}]`, ""},
		// kubectl's evaluator stops at the first empty list, and drops all later ones (client-go,
		// util/jsonpath, evalArray).
		{`path: '[*][*]', equals: ok`, `[["ok"],[],["ok"]]`, `[["ok"],[],["bad"]]`, ""},
		{`path: '[?(@.temp<40)]'`, `[{"temp":21.5}] [{"temp":null},{"temp":21}]`, `[{"temp":40.0}] [{"temp":"hot"}]`, ""},
		{`path: '[?(@<40.0)]', length: {equals: 2}`, `[21,21.5,40]`, `[21,41]`, ""},
		{`path: '[?(@.used>@.limit)]', absent: true`, `[{"used":1,"limit":1.5}]`, `[{"used":2,"limit":1.5}]`, ""},
		{`path: '[?(@.e!=null)]', absent: true`, `[{"e":null},{}]`, `[{"e":"x"}]`, ""},
		{`path: '[?(@.name=="f()")].ok'`, `[{"name":1},{"name":"f()","ok":1}]`, `[{"name":"g"}]`, ""},
		// kubectl's parser reads ['a.b'] as .a.b.
		{`path: "['a.b']['$c']"`, `{"a.b":{"$c":1}}`, `{"a":{"b":{"$c":1}}}`, ""},
		{`path: '$.a\.b'`, `{"a.b":1}`, `{"a":{"b":1}}`, ""},
	} {
		assertion, err := decode(tc.fields)
		if err != nil {
			t.Fatalf("%s: %v", tc.fields, err)
		}
		for body := range strings.FieldsSeq(tc.good) {
			if got := judge(t, assertion, body); got != "" {
				t.Errorf("%s fails for %s: %s", tc.fields, body, got)
			}
		}
		for i, body := range strings.Fields(tc.bad) {
			got := judge(t, assertion, body)
			if got == "" || i == 0 && !strings.HasSuffix(got, tc.firstMessage) {
				t.Errorf("%s gives %q for %s", tc.fields, got, body)
			}
		}
	}
}

func TestAssertionThatCannotMeanWhatItSaysIsRefusedWithItsField(t *testing.T) {
	for field, assertions := range map[string][]string{
		".path": {
			`path: 'a['`, `path: a.length()`, `path: 'a[].b'`, `path: a b`, `path: 'a "b"'`, `path: a 1`, `path: a==b`, `path: 'a[2:1]'`,
			`path: 'a[:0]'`, `path: 'a[::0]'`, `path: 'a[?(@.b=1)]'`, `path: 'a[?(@.b==ok)]'`, `path: 'a[?(@.b<$.c)]'`, `path: 'a[?(@.b<1e3)]'`,
			`path: 'a[?(@.b==1 && @.c==2)]'`, `path: 'a[?(@.b=~"c")]'`, `path: a!=b`, `path: a<5`, `path: a>=5`, `path: a|length`,
		},
		".equals":         {`path: a, equals: 0x1F`, `path: a, equals: {b: 1}`},
		".in":             {`path: a, in: []`, `path: a, in: [[1]]`},
		".matches":        {`path: a, matches: "("`, `path: a, matches: ""`},
		".notMatches":     {`path: a, notMatches: ".*"`, `path: a, notMatches: "error|"`, `path: a, matches: b, notMatches: b`},
		".lessThan":       {`path: a, lessThan: 5s`, `path: a, lessThan: ""`, `path: a, lessThan: NaN`, `path: a, lessThan: null`},
		".absent":         {`path: a, absent: true, equals: 1`, `path: ., absent: true`, `path: $, absent: true`},
		".allowMissing":   {`path: a, allowMissing: true`},
		".length":         {`path: a, length: {}`, `path: a, length: {equals: -1}`, `path: a, length: {lessThan: 0}`, `path: a, length: 3`},
		".length.atLeast": {`path: a, length: {atLeast: many}`},
		": Forbidden":     {`path: a, length: {equals: 1}, matches: b`},
		": Invalid": {
			`path: a, greaterThan: 2, atMost: 2`, `path: a, atLeast: 10, lessThan: 9`, `path: a, equals: 1, notEquals: 1`,
			`path: a, in: [1, 2], atLeast: 3`, `path: a, equals: up, matches: down`,
		},
	} {
		for _, fields := range assertions {
			if _, err := decode(fields); !strings.Contains(fmt.Sprint(err), "spec.http.json[0]"+field) {
				t.Errorf("%s: got %v, want an error in %s", fields, err, field)
			}
		}
	}
}

func TestBoundsAgreeWithExactArithmetic(t *testing.T) {
	small := rapid.StringMatching(`-?[0-3](\.[05]{1,2})?(e-?[01])?`)
	numbers := rapid.OneOf(small, rapid.StringMatching(`-?1844674407370955161[4-7]`))
	rapid.Check(t, func(t *rapid.T) {
		value, bound := numbers.Draw(t, "value"), numbers.Draw(t, "bound")
		exactValue, _ := new(big.Rat).SetString(value)
		exactBound, _ := new(big.Rat).SetString(bound)
		order := exactValue.Cmp(exactBound)
		for assertion, want := range map[*check.JSONAssertion]bool{
			{LessThan: &bound}: order < 0, {AtMost: &bound}: order <= 0, {Equals: &bound}: order == 0,
			{GreaterThan: &bound}: order > 0, {AtLeast: &bound}: order >= 0, {NotEquals: &bound}: order != 0,
		} {
			if got := judge(t, *assertion, value); want != (got == "") {
				t.Errorf("got %q, want a pass: %v", got, want)
			}
		}
	})
}

func TestPathsSelectTheValuesThatKubectlSelects(t *testing.T) {
	const body = `{"a":[{"n":0},{"n":1},{"n":2},{"n":3}]}`
	var document any
	if err := json.Unmarshal([]byte(body), &document); err != nil {
		t.Fatal(err)
	}
	paths := rapid.StringMatching(`\.a\[(\*|-?[0-5]|(-?[1-5])?:(-?[1-5])?(:[1-3])?|\?\(@\.n(<|<=|==|!=|>=|>)[0-3]\.0\))\]\.(n|\*)`)
	rapid.Check(t, func(t *rapid.T) {
		path := paths.Draw(t, "path")
		reference := jsonpath.New("")
		var selected strings.Builder
		if err := reference.Parse("{" + path + "}"); err != nil {
			t.Fatal(err)
		}
		_ = reference.Execute(&selected, document) // an index beyond the list selects nothing
		for n := range strings.FieldsSeq("0 1 2 3") {
			assertion := check.JSONAssertion{Path: path, NotEquals: &n, AllowMissing: true}
			_, errs := jsonassert.Compile("", assertion)
			if got := errs == nil && judge(t, assertion, body) != ""; got != strings.Contains(selected.String(), n) {
				t.Errorf("selects %s: %v, but kubectl selects %q", n, got, selected.String())
			}
		}
	})
}

// A Budget can't stop a filter, so its work must not grow with the square of the body.
func TestFilterComparesManyValuesWithLargeOneQuickly(t *testing.T) {
	list := "[" + strings.Repeat("1,", 20_000) + "1]"
	for _, large := range []string{list, strings.Repeat("1", 500_000)} {
		start := time.Now()
		judge(t, check.JSONAssertion{Path: "[?(@.used[*]>@.limit)]"}, `[{"used":`+list+`,"limit":`+large+`}]`)
		if took := time.Since(start); took > 5*time.Second {
			t.Fatalf("took %v", took)
		}
	}
}
