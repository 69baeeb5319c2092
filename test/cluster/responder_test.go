package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestResponderUsesTheCommandsAndKeepsItsChecksAfterARestore(t *testing.T) {
	t.Parallel()
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.startFirst()
	g.StartAgent("node-1")
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	config := g.exportUser("responder", "rita") + "/client.yaml"
	// want runs a command as the responder. Its output or its error must have the text.
	want := func(text, command string) {
		t.Helper()
		out, err := g.Try(append(strings.Fields(command), "--config", config)...)
		if !strings.Contains(fmt.Sprint(out, err), text) {
			t.Errorf("muster %s: got %q, %v, want %q", command, out, err, text)
		}
	}
	g.Muster("create", "check", "editors", site.URL)
	g.Eventually(time.Minute, "the node probes", func() bool {
		_, err := g.Try("probe", "now", "check/editors")
		return err == nil
	})

	want("node-1", "create check shop --try "+site.URL)
	want("check/shop created", "create check shop --label group=apps --display-name Shop "+site.URL)
	want("spec.from.eachNode: denied to a responder", "create check each --each-node "+site.URL)
	want("a pause needs the role editor", "pause check/shop --for 1h")
	want("no responder has created", "delete check editors")

	manifest := filepath.Join(g.Dir, "blog.yaml")
	const blog = "{apiVersion: muster.dev/v1, kind: Check, metadata: {name: %s, labels: {group: blog}}, spec: {targets: ['%s']}}"
	g.noError(os.WriteFile(manifest, fmt.Appendf(nil, blog, "old", site.URL), 0o600))
	want("check/old created", "apply -f "+manifest)
	want("check/old unchanged", "apply -f "+manifest)
	g.noError(os.WriteFile(manifest, fmt.Appendf(nil, blog, "new", site.URL), 0o600))
	want("+  name: new", "diff --prune -l group=blog -f "+manifest)
	want("check/old pruned", "apply --prune -l group=blog -f "+manifest)

	want("notice/cards created", "create notice cards -l group=apps --type Incident --public --message Slow")
	want("notice/cards", "resume notice/cards")
	want("a Maintenance needs the role editor", "create notice upgrade -l group=apps --for 1h")

	snapshot := filepath.Join(g.Dir, "snapshot")
	g.Muster("snapshot", "save", snapshot)
	g.listen[0] = g.address(0)
	g.kill(0)
	old := g.coordinatorDir(0) + "-old"
	g.noError(os.Rename(g.coordinatorDir(0), old))
	g.Muster("snapshot", "restore", snapshot, "--data-dir", g.coordinatorDir(0), "--secrets-key", filepath.Join(old, "secrets.key"))
	g.launchCoordinator(0)
	g.awaitVoters(0)
	want("rita", "describe check shop")
	want("responder: rita", "get check shop -o yaml")
	want("deleted", "delete check shop")
}
