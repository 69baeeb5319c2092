package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestProbeNowNeedsTheRoleResponderAndPrintsTheNodesPaths(t *testing.T) {
	t.Parallel()
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.startFirst()
	g.StartAgent("node-1")
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	g.Muster("create", "check", "shop", site.URL)
	responder, viewer := g.exportUser("responder", "ada")+"/client.yaml", g.exportUser("viewer", "bob")+"/client.yaml"
	for _, what := range []string{"check/shop", site.URL} {
		g.Eventually(time.Minute, "a responder probes "+what, func() bool {
			out, err := g.Try("probe", "now", what, "--config", responder)
			return err == nil && strings.Contains(out, "node-1")
		})
		if out, err := g.Try("probe", "now", what, "--config", viewer); !strings.Contains(fmt.Sprint(err), "denied to user/bob") {
			t.Errorf("a viewer probes %s: %s, %v", what, out, err)
		}
	}

	var result musterv1.CheckResult
	out := g.Muster("probe", "now", "check/shop", "--all-nodes", "--trace", "-o", "json")
	if err := protojson.Unmarshal([]byte(out), &result); err != nil || hopsOf(result.GetPath()) != "127.0.0.1" {
		t.Errorf("got %s, %v", out, err)
	}
	for url, want := range map[string]string{
		site.URL:                  "127.0.0.1 (127.0.0.1 reached)",
		"tcp://127.0.0.1:1":       "127.0.0.1 (127.0.0.1 reached)",
		"tcp://169.254.169.254:1": "no trace: 169.254.169.254 is denied",
	} {
		out, err := g.Try("probe", "now", url, "--trace")
		if !strings.Contains(out, want) || (err == nil) != (url == site.URL) {
			t.Errorf("%s: want the path %q, got %v:\n%s", url, want, err, out)
		}
	}
}
