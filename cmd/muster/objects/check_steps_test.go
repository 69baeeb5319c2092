package objects

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
)

func TestTrialsShowEachStepWithItsTime(t *testing.T) {
	t.Parallel()
	s, url, status := checkShell(t)
	file := filepath.Join(t.TempDir(), "shop.yaml")
	manifest := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: shop},
		spec: {targets: ["` + url + `"], http: {steps: [{name: form, url: /login}, {name: login, url: /login, method: POST}]}}}`
	if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
		t.Fatal(err)
	}
	s.shows("probe run -f "+file, `(?s)STEP +STATUS +DURATION\n.* form +200 +[\d.]+m?s\n.* login +200 +[\d.]+m?s\n.*exit 0$`)
	s.shows("probe run -o json -f "+file, `"steps":\[{"duration":"[\d.]+s","name":"form","statusCode":200}`)
	s.ok("apply", "-f", file)
	s.shows("describe check shop", `Steps: +form: {"url":"/login"}\n +login: {"method":"POST","url":"/login"}\n`)
	status.Store(http.StatusBadGateway)
	s.shows("probe now check/shop", `(?s)failure .*step "form": got 502.* form +502 .*exit 1$`)
}

func TestProbeRunWarnsOfACheckLikeApply(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	name := file(t, `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: shop},
		spec: {targets: ["`+url+`"], http: {steps: [{name: login, url: /login, method: POST, body: a=b,
		httpHeaders: [{name: Content-Type, value: application/x-www-form-urlencoded}]}]}}}`)
	for _, command := range []string{"probe run", "apply"} {
		s.shows(command+" -f "+name, `check/shop: warning: .*no assertion follows`)
	}
}
