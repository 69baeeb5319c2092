package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"
)

func TestTheSummaryCountsTheResultsOfARealRunAndShowsOnlyFailures(t *testing.T) {
	const header = "package p\nimport \"testing\"\n"
	files := fstest.MapFS{}
	for name, text := range map[string]string{
		"go.mod":           "module m",
		"empty/p.go":       "package p",
		"broken/p_test.go": header + "func TestA(t *testing.T) { missing() }",
		"good/p_test.go":   header + `func TestA(t *testing.T) { t.Run("x", func(*testing.T) {}) }; func TestB(t *testing.T) { t.Skip() }`,
		"bad/p_test.go": header + `func TestA(t *testing.T) { t.Log("noise") }
			func TestB(t *testing.T) { t.Run("x", func(t *testing.T) { t.Error("wrong sum") }) }
			func TestC(t *testing.T) { go panic("crash"); select {} }`,
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	run := exec.CommandContext(t.Context(), "go", "test", "-json", "-vet=off", "./...")
	run.Dir = t.TempDir()
	if err := os.CopyFS(run.Dir, files); err != nil {
		t.Fatal(err)
	}
	events, _ := run.Output()
	var out strings.Builder
	ok, err := summarize(bytes.NewReader(events), &out)
	if ok || err != nil || !strings.HasSuffix(out.String(), "\n2 passed, 3 failed, 1 skipped\n") {
		t.Errorf("got %v, %v:\n%s", ok, err, &out)
	}
	for text, want := range map[string]bool{
		"ok  \tm/good": true, "wrong sum": true, "undefined: missing": true, "FAILED m/bad TestC": true, "FAILED m/broken": true,
		"noise": false, "no test files": false,
	} {
		if strings.Contains(out.String(), text) != want {
			t.Errorf("%q must be shown: %v\n%s", text, want, &out)
		}
	}
}
