package objects

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/wire"
)

const badPractices = "../../../deploy/examples/bad-practices"

// onlyLive lists the lint rules that can only be checked on a running pod.
var onlyLive = map[string]bool{"needs-credentials": true, "expensive-probe": true}

func TestEachBadExampleTriggersItsRule(t *testing.T) {
	s := newShell(t, nil)
	files, err := filepath.Glob(badPractices + "/*.yaml")
	if err != nil || len(files) < 13 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		name := strings.TrimSuffix(filepath.Base(f), ".yaml")
		got := s.run("probe", "lint", "-f", f, "-o", "json")
		if onlyLive[name] {
			if got.status != 0 || got.stdout != "" || got.stderr != "no problems found in 1 pod or workload\n" {
				t.Errorf("%s: exit %d, %q %q", f, got.status, got.stdout, got.stderr)
			}
			continue
		}
		var u struct{ Object, Path, Container, Rule string }
		if err := json.Unmarshal([]byte(got.stdout), &u); err != nil || got.status != 1 {
			t.Errorf("%s: exit %d, %q, %q: %v", f, got.status, got.stdout, got.stderr, err)
			continue
		}
		if u.Rule != name || u.Object != "pod/"+name || u.Container != "main" || !strings.HasPrefix(u.Path, "spec.containers[0]") {
			t.Errorf("%s: %+v", f, u)
		}
	}
}

func TestGoodExamplesHaveNoWarnings(t *testing.T) {
	s := newShell(t, nil)
	files, err := filepath.Glob("../../../deploy/examples/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, f := range append(files, "../../../deploy/examples/database") {
		got := s.run("probe", "lint", "-f", f)
		for line := range strings.Lines(got.stdout) {
			if strings.HasPrefix(line, " ") || strings.Contains(line, ": no-liveness") || strings.Contains(f, "bad-liveness") {
				continue
			}
			t.Errorf("%s: %s", f, line)
		}
	}
}

func TestLintTextOutput(t *testing.T) {
	s := newShell(t, nil)
	got := s.run("probe", "lint", "-f", badPractices+"/liveness-equals-readiness.yaml")
	readme, err := os.ReadFile(badPractices + "/README.md")
	if err != nil {
		t.Fatal(err)
	}
	if got.status != 1 || got.stderr != "1 problem found\n" ||
		!strings.Contains(string(readme), "liveness-equals-readiness.yaml\n"+got.stdout+"```") {
		t.Errorf("exit %d, %q, stderr %q", got.status, got.stdout, got.stderr)
	}
	for args, want := range map[string]string{
		"probe lint":             "want -f FILE",
		"probe lint -f x.yaml y": "not both",
	} {
		if got := s.run(strings.Fields(args)...); got.status != 2 || !strings.Contains(got.stderr, want) {
			t.Errorf("%s: exit %d, %q", args, got.status, got.stderr)
		}
	}
}

func TestApplyWarnsAboutProbesOnceAndStoresPod(t *testing.T) {
	s := newShell(t, newCluster(t))
	manifest := badPractices + "/exec-of-a-client.yaml"
	got := s.run("apply", "-f", manifest)
	if got.status != 0 || !strings.Contains(got.stdout, "pod/exec-of-a-client created") ||
		!strings.Contains(got.stderr, "warning: spec.containers[0].livenessProbe.exec.command: curl must be installed") {
		t.Errorf("exit %d, %q, stderr %q", got.status, got.stdout, got.stderr)
	}
	if got := s.run("apply", "-f", badPractices+"/no-liveness.yaml"); got.status != 0 || got.stderr != "" {
		t.Errorf("exit %d, stderr %q", got.status, got.stderr)
	}
	if got := s.run("apply", "-f", manifest); !strings.Contains(got.stdout, "unchanged") || got.stderr != "" {
		t.Errorf("again: %q, stderr %q", got.stdout, got.stderr)
	}
}

func TestLintOfRunningPodUsesMeasurements(t *testing.T) {
	f := newCluster(t)
	s := newShell(t, f)
	if got := s.run("apply", "-f", badPractices+"/needs-credentials.yaml"); got.status != 0 {
		t.Fatal(got.stderr)
	}
	f.setNode(readyNode())
	running := webPod("needs-credentials", "n1", true)
	running.Spec = wire.PodToProto(f.pod("default", "needs-credentials").Pod).GetSpec()
	f.setPod(running)
	f.setProbes([]*musterv1.ProbeState{{
		Pod:       &musterv1.ObjectReference{Namespace: "default", Name: "needs-credentials"},
		Container: "main", Kind: musterv1.ProbeKind_PROBE_KIND_LIVENESS,
		Last: &musterv1.ProbeAttempt{}, // only the agent's history has the output
	}})
	set(f, &f.results, []*musterv1.ProbeAttempt{{HttpStatus: 401}})
	f.setProbeUsages([]*musterv1.ProbeUsage{{
		Pod:       &musterv1.ObjectReference{Namespace: "default", Name: "needs-credentials"},
		Container: "main", Kind: musterv1.ProbeKind_PROBE_KIND_LIVENESS,
		LimitShare: new(0.5),
	}})
	got := s.run("probe", "lint", "needs-credentials")
	if got.status != 1 || !strings.Contains(got.stdout, "needs-credentials\n") || !strings.Contains(got.stdout, "HTTP status 401") ||
		!strings.Contains(got.stdout, "uses 50% of the container's CPU limit") {
		t.Errorf("exit %d, %q, stderr %q", got.status, got.stdout, got.stderr)
	}
	if got := s.run("probe", "lint", "nope"); got.status != 1 || !strings.Contains(got.stderr, "nope") {
		t.Errorf("exit %d, %q", got.status, got.stderr)
	}
}
