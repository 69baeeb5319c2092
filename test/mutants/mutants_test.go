package mutants

import (
	"cmp"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// mutant is a fault to inject into a source file.
type mutant struct {
	// rule is the number of the violated rule in docs/reference/probes.md, or an area such as
	// "fence" or "alerts".
	rule string
	// The test injects the fault by replacing text in a source file. The original text must occur
	// exactly once in that file.
	file, original, replacement string
}

var mutants = slices.Concat(
	handlerMutants,
	probeAndFenceMutants,
	coordinatorMutants,
	checkMutants,
	promiseMutants,
	workloadMutants,
	receiverMutants,
	clusterAlertMutants,
	partitionMutants,
	renewalMutants,
	deadlineMutants,
	ephemeralMutants,
)

// selections has a pattern for "go test -run" for the packages with slow tests. Other packages run
// all their tests.
var selections = map[string]string{
	"agent": "Counted",
	"agent/probing/attempt": "Judged|Commands|Sent|Redirects|Certificates|HTTP2|Opens|Declared|" +
		"Connection|Stall|TargetsPod|FinishWriting|OnlyFrom",
	"coordinator":          "Outpost",
	"coordinator/agentapi": "Outpost|Surplus|Renewal|OldBinding|Verdict",
	"test/promise":         "Random",
	"coordinator/lease":    "Deleted|Forwarded",
}

// This test is quick, so `make test` tells at once when a change of the code has to be followed in
// the list of mutants.
func TestEveryMutantFitsTheCode(t *testing.T) {
	for _, m := range mutants {
		source, err := os.ReadFile(filepath.Join(root, m.file))
		if c := strings.Count(string(source), m.original); err != nil || c != 1 {
			t.Errorf("%s (%s): the text to replace occurs %d times, want 1: %s (error: %v)", m.file, m.rule, c, m.original, err)
		}
	}
}

func TestEveryGroupOfProbeRulesHasAMutant(t *testing.T) {
	broken := map[string]bool{}
	for _, m := range mutants {
		broken[chapter(m.rule)] = true
	}
	for _, rule := range documentedRules(t) {
		if !broken[chapter(rule)] {
			t.Errorf("no fault breaks a rule of group %s", chapter(rule))
		}
	}
}

// chapter returns the group of a rule in docs/reference/probes.md. This is usually the first
// number: rule 8.5 is in group 8. Chapters 3 and 5 are split further: rule 5.2.9 is in group 5.2.
func chapter(rule string) string {
	parts := strings.Split(rule, ".")
	if parts[0] != "3" && parts[0] != "5" || len(parts) < 2 {
		return parts[0]
	}
	return parts[0] + "." + parts[1]
}

func TestEveryMutantIsDetected(t *testing.T) {
	if os.Getenv("MUSTER_MUTANTS") == "" {
		t.Skip("builds the tests of a faulty package for each fault: make soak SUITE=mutants")
	}
	// Tests that fail without a fault would seem to detect every fault.
	baselines := map[testRun]func() (string, error){}
	for _, m := range mutants {
		for _, run := range m.testRuns() {
			baselines[run] = sync.OnceValues(func() (string, error) { return run.start(t) })
		}
	}
	for _, m := range mutants {
		t.Run(m.rule, func(t *testing.T) {
			t.Parallel()
			overlay := m.writeOverlay(t)
			for _, run := range m.testRuns() {
				if out, err := baselines[run](); err != nil {
					t.Fatalf("the tests of %s fail without a fault: %v\n%s", run.pkg, err, out)
				}
				out, err := run.start(t, "-overlay", overlay)
				if err == nil {
					continue
				}
				if strings.Contains(out, " failed]") || !strings.Contains(out, "FAIL") {
					t.Fatalf("%s: the fault does not compile: %v\n%s", m.file, err, out)
				}
				t.Logf("%s: %s", m.file, firstFailure.FindString(out))
				return
			}
			t.Errorf("%s: no test detects %q in place of %q", m.file, m.replacement, m.original)
		})
	}
}

// testRun selects the tests of one package.
type testRun struct {
	pkg   string
	short bool
}

// testRuns returns the runs that may detect the fault. The short tests come first, because they
// detect most faults in less time.
func (m *mutant) testRuns() []testRun {
	return []testRun{{pkg: m.testedBy(), short: true}, {pkg: m.testedBy(), short: false}}
}

// testedBy returns the package whose tests must detect the fault.
func (m *mutant) testedBy() string {
	if m.rule == "promise" {
		return "test/promise"
	}
	if m.rule == "reports" {
		return "coordinator/checks"
	}
	if m.rule == "partition" {
		return "test/partition"
	}
	if slices.Contains(workloadMutants, *m) {
		return "test/workloads"
	}
	// The tests that run these rules together with a table of verdicts are in the parent package.
	if filepath.Dir(m.file) == "coordinator/alert/rules" && m.rule != "cover" {
		return "coordinator/alert"
	}
	return filepath.Dir(m.file)
}

var firstFailure = regexp.MustCompile(`(?m)^(--- FAIL|panic|fatal error): .*`)

// start runs the tests until one fails, and returns their output. The time is limited, because a
// fault may make a test hang.
func (r testRun) start(t *testing.T, flags ...string) (string, error) {
	short := "-short=" + strconv.FormatBool(r.short)
	timeout := "3m"
	// The histories of this package need two minutes of CPU time, and other mutants share the
	// cores.
	if r.pkg == "test/promise" {
		timeout = "10m"
	}
	args := []string{"test", "./" + r.pkg, short, "-failfast", "-vet=off", "-timeout", timeout, "-run", cmp.Or(selections[r.pkg], ".")}
	cmd := exec.CommandContext(t.Context(), "go", append(args, flags...)...)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=0s", "MUSTER_ALERT_HISTORIES=200",
		"MUSTER_WORKLOAD_HISTORIES=3000")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// writeOverlay writes the faulty source file, and returns the file for "go test -overlay" that puts
// it in place.
func (m *mutant) writeOverlay(t *testing.T) string {
	source, err := os.ReadFile(filepath.Join(root, m.file))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	faulty := filepath.Join(dir, filepath.Base(m.file))
	if err := os.WriteFile(faulty, []byte(strings.Replace(string(source), m.original, m.replacement, 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	replacements, err := json.Marshal(map[string]map[string]string{"Replace": {m.file: faulty}})
	if err != nil {
		t.Fatal(err)
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, replacements, 0o600); err != nil {
		t.Fatal(err)
	}
	return overlay
}
