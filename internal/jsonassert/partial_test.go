package jsonassert_test

import (
	"regexp"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/jsonassert"
)

var unlimited = jsonassert.Budget{Remains: func() bool { return true }, Match: (*regexp.Regexp).MatchString}

func compile(t rapid.TB, path, conditions string) *jsonassert.Assertion {
	assertion, err := decode("path: '" + path + "', " + conditions)
	if err != nil {
		t.Fatal(err)
	}
	compiled, _ := jsonassert.Compile("", assertion)
	return compiled
}

func judgeRows(assertion *jsonassert.Assertion, rows any) string {
	switch judgment := assertion.Judge(map[string]any{"rows": rows}, unlimited); {
	case judgment.Undecided:
		return "undecided"
	case judgment.Violation != "":
		return "fails"
	}
	return "holds"
}

func TestBeginningOfAListDecidesIfTheRestCannotMatter(t *testing.T) {
	rows := jsonassert.Partial{map[string]any{"a": "1"}, map[string]any{"a": "2"}}
	for _, tc := range []struct{ path, conditions, want string }{
		{".rows", "", "holds"},
		{".rows[1].a", "equals: 2", "holds"},
		{".rows[0].b", "", "fails"},
		{".rows[2].a", "equals: 2", "undecided"},
		{".rows[-1].a", "equals: 2", "undecided"},
		{".rows[*].a", "equals: 1", "fails"},
		{".rows[1:].a", "equals: 1", "fails"},
		{".rows[*].a", "atLeast: 1", "undecided"},
		{".rows[?(@.a==2)]", "", "holds"},
		{".rows[?(@.a==3)]", "", "undecided"},
		{".rows[?(@.a==2)]", "absent: true", "fails"},
		{".rows[?(@.a==3)]", "absent: true", "undecided"},
		{".rows[?(@.a==2)]", "length: {atLeast: 1}", "holds"},
		{".rows[?(@.a==2)]", "length: {equals: 1}", "undecided"},
		{".rows", "length: {atLeast: 2}", "holds"},
		{".rows", "length: {equals: 0}", "fails"},
		{".rows", "length: {atMost: 2}", "undecided"},
		{".rows", "length: {greaterThan: 5000}", "undecided"},
	} {
		if got := judgeRows(compile(t, tc.path, tc.conditions), rows); got != tc.want {
			t.Errorf("%s, %s: got %q, want %q", tc.path, tc.conditions, got, tc.want)
		}
	}
}

func TestDecisionAboutTheBeginningOfAListHoldsForAnyRest(t *testing.T) {
	assertions := map[string]*jsonassert.Assertion{}
	for _, path := range []string{
		".*", ".rows", ".rows.a", ".rows[1]", ".rows[-1].a", ".rows[*]", ".rows[*].a", ".rows[*].a[*]", ".rows[1:]", ".rows[0:3].a",
		".rows[::2].a", ".rows[:-1]", ".rows[?(@.a==1)]", ".rows[?(@.a==1)].a", "[?(@[2].a==1)]",
	} {
		for _, conditions := range []string{
			"", "absent: true", "equals: 1", "equals: 1, allowMissing: true", "notMatches: '2'", "length: {equals: 2}",
			"length: {atLeast: 1}", "length: {lessThan: 2.5}", "length: {notIn: [0, 3]}, allowMissing: true",
			"length: {atMost: 1}, allowMissing: true",
		} {
			assertions[path+", "+conditions] = compile(t, path, conditions)
		}
	}
	assertions["root"] = compile(t, ".", "notMatches: '2'")
	items := []any{map[string]any{}, map[string]any{"a": "1"}, map[string]any{"a": "2"}, map[string]any{"a": []any{"1"}}}
	rapid.Check(t, func(t *rapid.T) {
		rows := append([]any{}, rapid.SliceOfN(rapid.SampledFrom(items), 0, 5).Draw(t, "rows")...)
		for name, assertion := range assertions {
			want := judgeRows(assertion, rows)
			for known := range len(rows) + 1 {
				if got := judgeRows(assertion, jsonassert.Partial(rows[:known])); got != "undecided" && got != want {
					t.Fatalf("%s: it %s for %d rows, but %s for all", name, got, known, want)
				}
			}
		}
	})
}
