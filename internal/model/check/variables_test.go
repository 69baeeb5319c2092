package check

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// trickyText draws texts from the characters of references.
var trickyText = rapid.StringMatching(`(\$|\$\(A\)|\$\(|\(|\)|A|B\.1| |ü){0,8}`)

// spell returns the spelling of a literal text. Dollar signs before "(" or before a reference are
// doubled.
func spell(literal string, beforeReference bool) string {
	spelling := ""
	isDoubled := beforeReference
	for _, r := range slices.Backward([]rune(literal)) {
		spelling = string(r) + spelling
		if r != '$' {
			isDoubled = r == '('
		} else if isDoubled {
			spelling = "$" + spelling
		}
	}
	return spelling
}

func TestAnyMixOfLiteralsAndVariablesExpandsExactlyOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := map[string]string{"A": trickyText.Draw(t, "A"), "B.1": trickyText.Draw(t, "B.1")}
		names := rapid.SliceOfN(rapid.SampledFrom([]string{"A", "B.1"}), 0, 4).Draw(t, "names")
		var text, want string
		for _, name := range names {
			literal := trickyText.Draw(t, "literal")
			text += spell(literal, true) + "$(" + name + ")"
			want += literal + "<" + values[name] + ">"
		}
		last := trickyText.Draw(t, "last")
		text += spell(last, false)
		want += last
		got, err := withVariables.Expand(text, values, func(value string) (string, error) { return "<" + value + ">", nil })
		if got != want || err != nil || !slices.Equal(withVariables.Variables(text), names) {
			t.Fatalf("%q: got %q, %v and the variables %q, want %q", text, got, err, withVariables.Variables(text), want)
		}
	})
}

func TestCheckWithoutVariablesSendsItsTextsUnchanged(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := trickyText.Draw(t, "text")
		if got, err := new(Probe).Expand(text, map[string]string{"A": "x"}, Verbatim); got != text || err != nil {
			t.Fatalf("got %q, %v", got, err)
		}
	})
}

func TestExpansionIsBoundedAndItsErrorsHaveNoValue(t *testing.T) {
	large := strings.Repeat("hunter2", 8<<10)
	_, err := withVariables.Expand(strings.Repeat("$(A)", 100), map[string]string{"A": large}, Verbatim)
	p := &Probe{Env: []EnvVar{{Name: "A", Secret: &SecretKeyRef{"s", "k"}}, {Name: "B", Value: "$(A)"}}}
	_, envErr := p.EnvValues(map[string][]byte{"s/k": []byte(large)})
	want := "$(A) makes the text longer than 256 KiB; env B: the values of all variables may have at most 65536 bytes"
	if got := fmt.Sprintf("%v; %v", err, envErr); got != want {
		t.Errorf("got %.200s, want %s", got, want)
	}
}

func TestTemplateKeepsEnvOnlyForHandlersThatUseIt(t *testing.T) {
	for _, tc := range []struct {
		handler  spec.CheckHandler
		send     string
		wantsEnv bool
	}{
		{HandlerHTTP, "", true}, {HandlerExec, "", true}, {HandlerTCP, "$(A)", true}, {HandlerTCP, "$$(A)", true},
		{HandlerTCP, "PING", false}, {HandlerWebSocket, "$(A)", false}, {HandlerDatabase, "$(A)", false}, {HandlerICMP, "$(A)", false},
	} {
		p := Probe{
			Env:  []EnvVar{{Name: "A"}, {Name: "B", Value: "$(A)"}},
			HTTP: &HTTP{BasicAuth: &BasicAuth{Username: "$(B)"}},
			TCP:  &TCP{QueryResponse: []QueryResponse{{Send: tc.send}}},
		}
		p.KeepOnly(tc.handler)
		if p.Expands() != tc.wantsEnv {
			t.Errorf("%+v: got %v", tc, p.Env)
		}
	}
}
