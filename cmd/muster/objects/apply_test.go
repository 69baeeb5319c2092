package objects

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"pgregory.net/rapid"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestLargeFilesAreReadAndLargeDocumentsRefused(t *testing.T) {
	testenv.Slow(t, "46 MiB of YAML take half a minute under the race detector")
	s := newShell(t, newCluster(t))
	pod := func(name string, size int) string {
		return fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s}\nspec: {containers: [{name: c, command: [x]}]}\n# %s\n",
			name, strings.Repeat("x", size))
	}
	apply := func(text string) result {
		file := filepath.Join(t.TempDir(), "f.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return s.run("apply", "-f", file)
	}
	a := apply(pod("a", manifest.MaxDocument-200) + "---\n" + pod("b", manifest.MaxDocument) + "---\n" + pod("c", manifest.MaxDocument-200))
	if a.status != 1 || a.stdout != "pod/a created\npod/c created\n" || strings.Count(a.stderr, "\n") != 1 ||
		!strings.Contains(a.stderr, "f.yaml:document 2: Too long: ") || !strings.Contains(a.stderr, "at most 2097152 (2 MiB)") {
		t.Errorf("exit %d, %q, %q", a.status, a.stdout, a.stderr)
	}
	comment := "# " + strings.Repeat("x", 4096-7) + "\n---\n"
	if a := apply(strings.Repeat(comment, manifest.MaxFile/4096-1) + pod("d", 0)); a.status != 0 || a.stdout != "pod/d created\n" {
		t.Errorf("file just below the limit: exit %d, %q, %q", a.status, a.stdout, a.stderr)
	}
	a = apply(pod("e", manifest.MaxFile))
	if a.status != 1 || a.stdout != "" || strings.Count(a.stderr, "\n") != 1 || !strings.Contains(a.stderr, "more than 16777216 bytes") {
		t.Errorf("file above the limit: exit %d, %q, %q", a.status, a.stdout, a.stderr)
	}
}

func TestOnlyImmutableFieldErrorsTriggerReplace(t *testing.T) {
	violation := func(field, description, why string) *errdetails.BadRequest_FieldViolation {
		return &errdetails.BadRequest_FieldViolation{Field: field, Description: description, Reason: why}
	}
	image := violation("spec.containers[0].image", "Forbidden: a pod's spec cannot change while it exists", "Immutable")
	all := violation("spec", "Forbidden: a pod's spec cannot change while it exists", "Immutable")
	selector := violation("spec.selector", "Invalid value: field is immutable", "Immutable")
	host := violation("spec.containers[0].livenessProbe.httpGet.host", `Forbidden: "immutable.example.com" is not allowed`, "Forbidden")
	for _, c := range []struct {
		found []*errdetails.BadRequest_FieldViolation
		want  bool
	}{
		{nil, false},
		{[]*errdetails.BadRequest_FieldViolation{image}, true},
		{[]*errdetails.BadRequest_FieldViolation{all}, true},
		{[]*errdetails.BadRequest_FieldViolation{selector}, true},
		{[]*errdetails.BadRequest_FieldViolation{host}, false},
		{[]*errdetails.BadRequest_FieldViolation{image, host}, false},
	} {
		if got := isImmutableError(withReason(codes.InvalidArgument, "invalid", "INVALID", c.found...)); got != c.want {
			t.Errorf("%v: %v", c.found, got)
		}
	}
}

func TestInOrderKeepsOrderAndStopsEarly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n, most := rapid.IntRange(0, 50).Draw(t, "n"), rapid.IntRange(1, 8).Draw(t, "most")
		stop := rapid.IntRange(0, 60).Draw(t, "stop")
		var under, worst, begun atomic.Int64
		taken := 0
		object.InOrder(n, most, func(i int) int {
			worst.Store(max(worst.Load(), under.Add(1)))
			begun.Add(1)
			runtime.Gosched()
			under.Add(-1)
			return 2 * i
		}, func(i, got int) bool {
			if i != taken || got != 2*i {
				t.Fatalf("got result %d at index %d, want index %d", got, i, taken)
			}
			taken++
			return i != stop
		})
		if want := min(n, stop+1); taken != want {
			t.Errorf("got %d results, want %d", taken, want)
		}
		if under.Load() != 0 || worst.Load() > int64(most) || begun.Load() > int64(n) {
			t.Errorf("%d calls still running, %d concurrent, %d started", under.Load(), worst.Load(), begun.Load())
		}
	})
}

func TestBatchEndsAtNewKind(t *testing.T) {
	x := func(k *kind.Kind, name string) object.Manifest {
		return object.Manifest{Kind: k, Namespace: "default", Name: name}
	}
	for _, c := range []struct {
		objects []object.Manifest
		want    int
	}{
		{[]object.Manifest{x(kind.Pod, "a")}, 1},
		{[]object.Manifest{x(kind.Pod, "a"), x(kind.Pod, "b"), x(kind.Check, "a")}, 2},
		{[]object.Manifest{x(kind.Deployment, "a"), x(kind.Pod, "a")}, 1},
	} {
		if got := batchSize(c.objects); got != c.want {
			t.Errorf("%v: %d, want %d", c.objects, got, c.want)
		}
	}
}

func TestOutputOfGetAppliesWithoutWarnings(t *testing.T) {
	testenv.Slow(t, "runs many commands")
	s := newShell(t, aCluster(t))
	for _, what := range []string{"pods", "pod/web", "deployments"} {
		for _, format := range []string{"yaml", "json"} {
			text := s.ok("get", what, "-o", format)
			a := s.runWith(text, "apply", "-f", "-")
			if a.status != 0 || a.stderr != "" || strings.Contains(a.stdout, "created") {
				t.Errorf("%s as %s: exit %d, %q, %q", what, format, a.status, a.stdout, a.stderr)
			}
		}
	}
	text := s.ok("get", "pod", "web", "-o", "yaml")
	a := s.runWith(strings.Replace(text, "phase: Running", "phase: Failed", 1), "apply", "-f", "-")
	if a.status != 0 || a.stderr != "" {
		t.Errorf("after a change of the status: %+v", a)
	}
	a = s.runWith(strings.Replace(text, "nodeName: n1", "nodeName: n2", 1), "apply", "-f", "-")
	if a.status != 1 || a.stdout != "" || !strings.Contains(a.stderr, "--replace") {
		t.Errorf("with another node: %+v", a)
	}
}

func TestAPodOfADeploymentIsNotReplaced(t *testing.T) {
	f := aCluster(t)
	p := webPod("owned", "n1", true)
	p.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
	f.setPod(p)
	s := newShell(t, f)
	text := strings.Replace(s.ok("get", "pod", "owned", "-o", "yaml"), `"8080"`, `"9090"`, 1)
	a := s.runWith(text, "apply", "--replace", "-f", "-")
	if a.status != 1 ||
		a.stderr != "stdin:document 1: pod/owned: it belongs to deployment/site, which would create another pod: change the owner instead\n" {
		t.Errorf("%+v", a)
	}
}

func TestApplyWithoutReplicasKeepsScale(t *testing.T) {
	s := realShell(t)
	site := stored[strings.Index(stored, "---"):]
	for _, step := range []struct{ text, did, replicas string }{
		{site, "created", "1"},
		{site, "unchanged", "3"},
		{strings.Replace(site, "spec: {", "spec: {replicas: 2, ", 1), "configured", "2"},
	} {
		if a := s.runWith(step.text, "apply", "-f", "-"); a.stdout != "deployment/site "+step.did+"\n" {
			t.Errorf("apply: %+v, want %s", a, step.did)
		}
		if got := s.ok("get", "deployment", "site", "-o", "jsonpath={.spec.replicas}"); strings.TrimSpace(got) != step.replicas {
			t.Errorf("%s: %s replicas, want %s", step.did, got, step.replicas)
		}
		s.ok("scale", "deployment/site", "--replicas", "3")
	}
}

// realShell starts an empty cluster, in which deleted pods never stop. It returns a shell whose
// commands connect to it.
func realShell(t *testing.T) *shell {
	return shellWithAlerter(t, fixedAlerter{receivers: working("webhook", "default")})
}

func shellWithAlerter(t *testing.T, alerter fixedAlerter) *shell {
	c := clusterWithAlerter(t, alerter)
	set(c, &c.deleteAfter, -1)
	return newShell(t, c)
}

func TestReplaceChangesEveryImmutableField(t *testing.T) {
	testenv.Slow(t, "runs many commands")
	s := realShell(t)
	for i, c := range []struct{ version, kind, body, from, to string }{
		{"v1", "Pod", "spec: {containers: [{name: c, command: [VALUE]}]}", "a", "b"},
		{"apps/v1", "Deployment", "spec: {selector: {matchLabels: {app: VALUE}}, " +
			"template: {metadata: {labels: {app: VALUE}}, spec: {containers: [{name: c, command: [x]}]}}}", "a", "b"},
		{"v1", "Service", "spec: {clusterIP: VALUE, ports: [{port: 80}]}", `""`, "None"},
		{"v1", "ConfigMap", "immutable: true\ndata: {k: VALUE}", "a", "b"},
		{"v1", "ConfigMap", "immutable: VALUE", "true", "false"},
		{"v1", "Secret", "immutable: true\nstringData: {k: VALUE}", "a", "b"},
		{"v1", "Secret", "type: VALUE", "Opaque", "example.com/other"},
	} {
		text := fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: x%d}\n%s\n", c.version, c.kind, i, c.body)
		type step struct{ value, flag, want string }
		steps := []step{
			{c.from, "", " created\n"},
			{c.to, "", "apply with --replace\n"},
			{c.to, "--replace --dry-run=server", " replaced (server dry run)\n"},
		}
		if c.kind != "Pod" && c.kind != "Deployment" { // deleting a Pod or Deployment needs a leader, and this test runs none
			steps = append(steps, step{c.to, "--replace", " replaced\n"}, step{c.to, "", " unchanged\n"})
		}
		for _, step := range steps {
			a := s.runWith(strings.ReplaceAll(text, "VALUE", step.value), strings.Fields("apply -f - "+step.flag)...)
			if !strings.Contains(a.stdout+a.stderr, step.want) {
				t.Errorf("%s with %s %s: got %+v, want %q", c.kind, step.value, step.flag, a, step.want)
			}
		}
	}
}

func TestReplaceReportsDeletionAfterTimeout(t *testing.T) {
	testenv.Slow(t, "waits for a timeout")
	t.Parallel()
	s := realShell(t)
	s.runWith(stored, "apply", "-f", "-")
	a := s.runWith(strings.Replace(stored, "[serve]", "[other]", 1), "apply", "-f", "-", "--replace", "--timeout", "2s")
	if a.status != 1 || !strings.Contains(a.stderr, "was not recreated") {
		t.Errorf("got %+v, want exit 1 and a report of the deletion", a)
	}
}

func TestManifestsFromAnUntrustedServerAreRefused(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	s := newShell(t, newCluster(t))
	for _, verb := range []string{"apply", "diff", "delete"} {
		if a := s.run(verb, "-f", server.URL+"/app.yaml"); a.status == 0 || !strings.Contains(a.stderr, "certificate") {
			t.Errorf("%s from an untrusted server: exit %d, %q", verb, a.status, a.stderr)
		}
	}
}
