package validation_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

func TestAnErrorNamesItsFieldKindAndValue(t *testing.T) {
	for want, f := range map[string]validation.FieldError{
		`a: Required value`:          {Path: "a", Kind: validation.Required},
		`a: Invalid value: "x": why`: {Path: "a", Kind: validation.Invalid, Value: "x", Message: "why"},
		`a: Too many: 3`:             {Path: "a", Kind: validation.TooMany, Value: 3},
		`a: Warning: why`:            {Path: "a", Message: "why", Warning: true},
		`Too long: why`:              {Kind: validation.TooLong, Message: "why"},
	} {
		if got := f.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTheRemedyDoesNotDependOnTheMessage(t *testing.T) {
	const replace = "; delete it first, or apply with --replace"
	for want, f := range map[string]validation.FieldError{
		"Forbidden: why":                 {Message: "why"},
		"Forbidden: why" + replace:       {Message: "why", Immutable: true},
		"Forbidden: --replace" + replace: {Message: "--replace", Immutable: true},
		"Forbidden: why; raise the size": {Message: "why", Immutable: true, Remedy: "raise the size"},
	} {
		f.Kind = validation.Forbidden
		if got := f.Detail(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if got := f.Reason(); (got == validation.ReasonImmutable) != f.Immutable {
			t.Errorf("%q has the reason %s", want, got)
		}
	}
}

func TestAWarningIsNoError(t *testing.T) {
	var list validation.List
	list.Warn("a", "why")
	if list.HasErrors() {
		t.Error("a warning counts as an error")
	}
	list.Add("b", validation.Required, nil, "")
	warnings, errs := validation.SplitWarnings(list)
	if !list.HasErrors() || !slices.Equal(warnings, []string{"a: why"}) || len(errs) != 1 || errs[0].Path != "b" {
		t.Errorf("HasErrors is %t, the warnings are %q, and the errors %v", list.HasErrors(), warnings, errs)
	}
}

func TestRulesRejectOnlyValuesBeyondTheirBounds(t *testing.T) {
	var list validation.List
	list.Syntax("ok", "a", validation.CheckDNSLabel)
	list.Syntax("syntax", "A", validation.CheckDNSLabel)
	list.RequiredSyntax("ok", "a", validation.CheckDNSLabel)
	list.RequiredSyntax("empty", "", validation.CheckDNSLabel)
	list.RequiredSyntax("set", "A", validation.CheckDNSLabel)
	list.OneOf("ok", "b", "a", "b")
	list.OneOf("empty", "", "a", "b")
	list.OneOfIfSet("ok", "", "a", "b")
	list.OneOfIfSet("other", "c", "a", "b")
	list.NonNegative("ok", 0)
	list.NonNegative("negative", -1)
	list.AtMost("ok", 2, 2)
	list.AtMost("items", 3, 2)
	list.Between("ok", 1, 1, 1)
	list.Between("low", 0, 1, 1)
	list.Between("high", 2, 1, 1)
	list.WholeSeconds("ok", time.Second, time.Second, time.Second)
	list.WholeSeconds("fraction", 1500*time.Millisecond, time.Second, time.Minute)
	list.WholeSeconds("long", time.Hour, time.Second, time.Minute)

	var got []string
	for _, f := range list {
		got = append(got, f.Path+" "+string(f.Kind))
	}
	want := []string{
		"syntax Invalid", "empty Required", "set Invalid", "empty NotSupported", "other NotSupported", "negative Invalid",
		"items TooMany", "low Invalid", "high Invalid", "fraction Invalid", "long Invalid",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSyntaxOfNames(t *testing.T) {
	long := func(n int) string { return strings.Repeat("a", n) }
	for name, c := range map[string]struct {
		check          func(string) string
		valid, invalid []string
	}{
		"DNS label":   {validation.CheckDNSLabel, []string{"a", "0-z", long(63)}, []string{"", "-a", "a-", "aAa", "a.b", long(64)}},
		"subdomain":   {validation.CheckSubdomain, []string{"a.b", long(253)}, []string{"", "a.", "a..b", "a_b", long(254)}},
		"node name":   {validation.CheckNodeName, []string{"n1.example"}, []string{"N1"}},
		"label key":   {validation.CheckLabelKey, []string{"A_b.c", "a.b/C"}, []string{"", "/a", "a/", "A/b", "a/b/c", "_a", long(64)}},
		"label value": {validation.CheckLabelValue, []string{"", "Z-9", long(63)}, []string{"a b", "a.", long(64)}},
		"port name":   {validation.CheckPortName, []string{"a-1", long(15)}, []string{"", "80", "a--b", "-a", "a-", "aA", long(16)}},
		"variable":    {validation.CheckEnvName, []string{"1 a~"}, []string{"a=b", "a\n", "é"}},
	} {
		for _, s := range c.valid {
			if why := c.check(s); why != "" {
				t.Errorf("the %s %q is rejected: %s", name, s, why)
			}
		}
		for _, s := range c.invalid {
			if c.check(s) == "" {
				t.Errorf("the %s %q is accepted", name, s)
			}
		}
	}
	for s, want := range map[string]bool{"X-Token-2": true, "": false, "a_b": false, "a b": false} {
		if validation.IsHeaderName(s) != want {
			t.Errorf("IsHeaderName(%q) is not %t", s, want)
		}
	}
}
