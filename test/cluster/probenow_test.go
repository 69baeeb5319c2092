package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestProbeNowNeedsTheRoleEditor(t *testing.T) {
	t.Parallel()
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.startFirst()
	g.StartAgent("node-1")
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	g.Muster("create", "check", "shop", site.URL)
	editor, viewer := g.exportUser("editor", "ada")+"/client.yaml", g.exportUser("viewer", "bob")+"/client.yaml"
	for _, what := range []string{"check/shop", site.URL} {
		g.Eventually(time.Minute, "an editor probes "+what, func() bool {
			out, err := g.Try("probe", "now", what, "--config", editor)
			return err == nil && strings.Contains(out, "node-1")
		})
		if out, err := g.Try("probe", "now", what, "--config", viewer); !strings.Contains(fmt.Sprint(err), "denied to user/bob") {
			t.Errorf("a viewer probes %s: %s, %v", what, out, err)
		}
	}
}
