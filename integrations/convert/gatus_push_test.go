package convert

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestExternalEndpointsBecomePushChecksWithTokensOfTheirOwn(t *testing.T) {
	const uuid = "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"
	const own = "0123456789abcdef0123456789"
	const file = `external-endpoints:
- {name: backup, group: core, token: ` + uuid + `, heartbeat: {interval: 48h}, alerts: [{type: slack}]}
- {name: restore, group: core, token: ` + uuid + `, heartbeat: {interval: 30s}}
- {name: deploy, token: $TOKEN}
- {name: own, token: ` + own + `}
- {name: disabled, token: x, enabled: false}
- {name: unset, token: $MISSING}`
	r := translate(t, "gatus", file)
	tokens := map[string]bool{}
	for i, want := range []struct {
		name          string
		period, grace time.Duration
	}{
		{"core-backup", 48 * time.Hour, time.Hour}, {"core-restore", 30 * time.Second, 30 * time.Second}, {"deploy", 366 * spec.Day, time.Hour},
		{"own", 366 * spec.Day, time.Hour},
	} {
		c := r.checks[i]
		p := c.Spec.Probe
		token := string(r.secrets[p.Push.SecretName+"/token"])
		tokens[token] = true
		if c.Name != want.name || c.Spec.Targets[0] != "push://"+want.name || p.Period != want.period || *p.Push.Grace != want.grace ||
			check.HashToken(token) == "" || token == uuid || (token == own) != (want.name == "own") {
			t.Errorf("%s is wrong in:\n%s", want.name, r.text)
		}
	}
	if len(r.checks) != 4 || len(tokens) != 4 || translate(t, "gatus", file).text != r.text {
		t.Errorf("got:\n%s", r.text)
	}
	if !strings.Contains(r.problems, "MISSING") || strings.Contains(r.problems, uuid) {
		t.Errorf("the problems are:\n%s", r.problems)
	}
}

func TestTheNewPushURLIsAdviceAndNoFailure(t *testing.T) {
	read := func(string) ([]byte, error) { return []byte("external-endpoints: [{name: a, token: b}]"), nil }
	if _, problems, hint := Files("gatus", []string{"config.yaml"}, read, nil); problems != "" || !strings.Contains(hint, "/ping/TOKEN") {
		t.Errorf("got the problems %q and the hint %q", problems, hint)
	}
}
