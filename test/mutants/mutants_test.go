package mutants

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// mutant is a fault to inject into a source file.
type mutant struct {
	// rule is the number of the violated rule in docs/probes.md. It is "fence" for a fault in the fencing logic.
	rule string
	// The test injects the fault by replacing text in a source file. The original text must occur exactly once in that file.
	file, original, replacement string
}

// suites maps each package to the tests that must detect its mutants.
var suites = map[string]struct {
	// run is a pattern for "go test -run". It excludes slow tests.
	run string
	// rapid is true if the package's tests use the rapid library. They need a flag that stops them from writing failure files.
	rapid bool
}{
	"agent/probing/health": {rapid: true}, "agent/pod": {rapid: true}, "internal/spec": {rapid: true},
	"agent/probing/prober": {}, "internal/event": {},
	"agent/probing/attempt": {
		run: "Judged|Commands|Sent|Redirects|Certificates|HTTP2|Opens|Declared|Connection|Stall|TargetsPod|FinishWriting",
	},
	"agent": {run: "Counted"}, "coordinator": {run: "OnlyAnAnswer"},
	"coordinator/dispatch": {run: "Renewal|OldBinding"}, "coordinator/leader": {run: "Fenced|View"},
	"coordinator/lease": {run: "Deleted"}, "coordinator/election": {run: "Deposed|CutOff"},
}

// mutantTimeout limits the time to build and test one mutant, because a fault may make a test hang.
const mutantTimeout = 2 * time.Minute

// This test is quick, so `make test` tells at once when a change of the code has to be followed in the list of mutants.
func TestEveryMutantFitsTheCode(t *testing.T) {
	for _, m := range mutants {
		source, err := os.ReadFile(filepath.Join(root, m.file))
		if c := strings.Count(string(source), m.original); err != nil || c != 1 {
			t.Errorf("%s (%s): the text to replace occurs %d times, want 1: %s (error: %v)", m.file, m.rule, c, m.original, err)
		}
	}
}

func TestEveryMutantIsDetected(t *testing.T) {
	if os.Getenv("MUSTER_MUTANTS") == "" {
		t.Skip("builds the tests of a faulty package for each fault: make mutants")
	}
	rulesBroken := map[string]bool{}
	// Build and test two faulty versions of the code at a time.
	slots := make(chan struct{}, 2)
	var wg sync.WaitGroup
	began := time.Now()
	for i, m := range mutants {
		rulesBroken[chapter(m.rule)] = true
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			m.run(t, i)
		})
	}
	wg.Wait()
	t.Logf("%d faults in %v", len(mutants), time.Since(began).Round(time.Second))
	if len(mutants) < 40 {
		t.Errorf("%d faults, want 40", len(mutants))
	}
	for _, rule := range documentedRules(t) {
		if !rulesBroken[chapter(rule)] {
			t.Errorf("no fault breaks a rule of group %s", chapter(rule))
		}
	}
}

// chapter returns the group of a rule in docs/probes.md. This is usually the first number: rule 8.5 is in group 8. Chapters 3 and
// 5 are split further: rule 5.2.9 is in group 5.2.
func chapter(rule string) string {
	parts := strings.Split(rule, ".")
	if parts[0] != "3" && parts[0] != "5" || len(parts) < 2 {
		return parts[0]
	}
	return parts[0] + "." + parts[1]
}

func (m *mutant) run(t *testing.T, n int) {
	path, err := filepath.Abs(filepath.Join(root, m.file))
	if err != nil {
		t.Error(err)
		return
	}
	source, err := os.ReadFile(path)
	if err != nil {
		t.Error(err)
		return
	}
	dir := t.TempDir()
	faulty, overlay := filepath.Join(dir, filepath.Base(m.file)), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(faulty, []byte(strings.Replace(string(source), m.original, m.replacement, 1)), 0o600); err != nil {
		t.Error(err)
		return
	}
	list, err := json.Marshal(map[string]map[string]string{"Replace": {path: faulty}})
	if err != nil {
		t.Error(err)
		return
	}
	if err := os.WriteFile(overlay, list, 0o600); err != nil {
		t.Error(err)
		return
	}
	pkg := filepath.Dir(m.file)
	suite, known := suites[pkg]
	if !known {
		t.Errorf("no tests are named for %s", pkg)
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), mutantTimeout)
	defer cancel()
	args := []string{"test", "-short", "-failfast", "-vet=off", "-overlay", overlay, "-timeout", "60s", "-run", suite.run, "./" + pkg}
	if suite.rapid {
		args = append(args, "-rapid.nofailfile")
	}
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir, cmd.WaitDelay = root, 5*time.Second
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	switch {
	case err == nil:
		t.Errorf("fault %d (%s, %s) was not detected: %s", n, m.rule, m.file, m.replacement)
	case !errors.As(err, &exit):
		t.Errorf("fault %d (%s, %s): %v", n, m.rule, m.file, err)
	case strings.Contains(string(out), "[build failed]"), !strings.Contains(string(out), "FAIL"):
		t.Errorf("fault %d (%s, %s) does not compile:\n%s", n, m.rule, m.file, out)
	}
}
