package checks

import (
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	recording     = "testdata/verdicts.txt"
	documentation = "../../../docs/reference/comparison.md"
	// maxRetries is the largest number of surprising verdicts that a busy machine may explain.
	maxRetries = 20
)

// verdicts is a line of the recording. client is curl or dig.
type verdicts struct{ muster, client, exporter string }

func TestProbersGiveTheRecordedVerdicts(t *testing.T) {
	if os.Getenv(inNamespace) == "" {
		t.Skip("run this as root, through make soak SUITE=verdicts or make ci STAGE=verdicts")
	}
	w := newWorld(t)
	recorded := readRecording()
	current := map[string]verdicts{}
	for _, c := range w.cases {
		current[c.name] = recorded[c.name]
	}
	if len(current) != len(w.cases) {
		t.Fatal("two cases have the same name")
	}
	selected := regexp.MustCompile(os.Getenv("MUSTER_CASES"))
	w.cases = slices.DeleteFunc(w.cases, func(c *testCase) bool { return !selected.MatchString(c.name) })
	w.update(current, "muster", w.startMuster(), func(v *verdicts) *string { return &v.muster })
	if os.Getenv("MUSTER_REFERENCES") != "recorded" {
		w.update(current, "curl or dig", w.probeWithClient, func(v *verdicts) *string { return &v.client })
		w.update(current, "blackbox_exporter", w.startExporters(), func(v *verdicts) *string { return &v.exporter })
	}
	t.Logf("probed %d cases", len(w.cases))
	if os.Getenv("UPDATE_GOLDEN") != "" {
		w.must(writeRecording(current))
	} else if !maps.Equal(current, recorded) {
		t.Errorf("the cases or their verdicts differ from %s. If they are right, run UPDATE_GOLDEN=1 make soak SUITE=verdicts", recording)
	}
}

// update probes all cases with one prober, and replaces its column of the verdicts.
func (w *world) update(all map[string]verdicts, prober string, probe func(*testCase) result, column func(*verdicts) *string) {
	results := probeAll(w.cases, probe)
	isRecorded := func(c *testCase) bool { return results[c.name].verdict == *column(new(all[c.name])) }
	if surprises := slices.DeleteFunc(slices.Clone(w.cases), isRecorded); len(surprises) <= maxRetries {
		for _, c := range surprises {
			w.Logf("%s: retrying %s after %v", c.name, prober, results[c.name])
		}
		maps.Copy(results, probeAll(surprises, probe))
	}
	for _, c := range w.cases {
		v := all[c.name]
		if !isRecorded(c) || os.Getenv("MUSTER_CASES") != "" {
			w.Logf("%s: %s says %v, recorded %+v", c.name, prober, results[c.name], v)
		}
		*column(&v) = results[c.name].verdict
		all[c.name] = v
	}
}

func readRecording() map[string]verdicts {
	all := map[string]verdicts{}
	for line := range strings.Lines(string(must(os.ReadFile(recording)))) {
		if f := strings.Fields(line); f[0] != "#" {
			all[f[0]] = verdicts{f[1], f[2], f[3]}
		}
	}
	return all
}

func writeRecording(all map[string]verdicts) error {
	text := []byte("# The case, and the verdicts of muster, of curl or dig, and of blackbox_exporter.\n")
	for _, name := range slices.Sorted(maps.Keys(all)) {
		v := all[name]
		if v.exporter == "" {
			return fmt.Errorf("the references have not probed the new case %s", name)
		}
		text = fmt.Appendln(text, name, v.muster, v.client, v.exporter)
	}
	return os.WriteFile(recording, text, 0o644)
}

// This test runs second, so that it sees a new recording. It needs neither root nor the references.
func TestDocumentationListsExactlyTheRecordedDifferences(t *testing.T) {
	listed := readDifferences()
	occurs := map[difference]bool{}
	recorded := readRecording()
	for _, name := range slices.Sorted(maps.Keys(recorded)) {
		v := recorded[name]
		for _, reference := range v.dissenters(name) {
			isListed := false
			for _, d := range listed {
				if d.covers(name, v.muster, reference) {
					isListed = true
					occurs[d] = true
				}
			}
			if !isListed {
				t.Errorf("%s: muster differs from %s, and docs/reference/comparison.md gives no reason: %+v", name, reference, v)
			}
		}
	}
	for _, d := range listed {
		if !occurs[d] {
			t.Errorf("docs/reference/comparison.md lists a difference that does not occur: %+v", d)
		}
	}
}

// dissenters returns the references that disagree with muster about a case. A warning is a pass.
func (v verdicts) dissenters(name string) (references []string) {
	if v.muster == leftOut {
		return nil
	}
	own := strings.Replace(v.muster, warning, up, 1)
	client := "curl"
	if strings.HasPrefix(name, "dns/") {
		client = "dig"
	}
	if strings.HasPrefix(name, "getent/") {
		client = "getent"
	}
	if v.client != none && v.client != own {
		references = append(references, client)
	}
	if v.exporter != none && v.exporter != own {
		references = append(references, "exporter")
	}
	return references
}

// difference is one pattern in a row of the documentation's table, with the next two cells.
type difference struct{ pattern, verdict, references string }

func readDifferences() (listed []difference) {
	_, table, _ := strings.Cut(string(must(os.ReadFile(documentation))), "| cases | muster | differs from | reason |\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for _, cells := range regexp.MustCompile(`\| (.+) \| (.+) \| (.+) \| .+ \|`).FindAllStringSubmatch(table, -1) {
		for pattern := range strings.SplitSeq(cells[1], ", ") {
			listed = append(listed, difference{strings.Trim(pattern, "`"), cells[2], cells[3]})
		}
	}
	return listed
}

// covers reports whether the difference explains a verdict. Each part of its pattern must match a
// part of the case's name.
// A converted module must keep its verdict, so only a pattern that begins with "convert/" can cover
// it.
func (d difference) covers(name, verdict, reference string) bool {
	if strings.HasPrefix(name, "convert/") != strings.HasPrefix(d.pattern, "convert/") {
		return false
	}
	parts := strings.Split(name, "/")
	for glob := range strings.SplitSeq(d.pattern, "/") {
		if !slices.ContainsFunc(parts, func(part string) bool { return must(path.Match(glob, part)) }) {
			return false
		}
	}
	want := d.verdict
	switch forbids := slices.Contains(parts, forbidden); want {
	case "reads it":
		want = upIf(!forbids)
	case "misses it":
		want = upIf(forbids)
	}
	return verdict == want && strings.Contains(d.references, reference)
}

func TestDifferenceCoversOnlyItsCasesVerdictAndReferences(t *testing.T) {
	d := difference{"http/gzip*", "reads it", "exporter"}
	for _, c := range []struct {
		name, verdict, reference string
		want                     bool
	}{
		{"http/chunked/gzip-twice/required", up, "exporter", true},
		{"http/gzip/forbidden", down, "exporter", true},
		{"http/gzip/forbidden", up, "exporter", false},
		{"http/gzip/required", unknown, "exporter", false},
		{"http/gzip/required", up, "curl", false},
		{"http/bad-gzip/required", up, "exporter", false},
		{"convert/http/gzip/required", up, "exporter", false},
	} {
		if d.covers(c.name, c.verdict, c.reference) != c.want {
			t.Errorf("wrong result for %+v", c)
		}
	}
}
