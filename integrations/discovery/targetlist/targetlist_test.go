package targetlist

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The rows are what Prometheus 3.16.0 does, except that it takes a YAML file without content for an
// empty list.
func TestFilesAreValidAsInPrometheus(t *testing.T) {
	const bad = -1
	for _, tc := range []struct {
		text       string
		json, yaml int
	}{
		{`[{"targets": ["a:1", "b:1"], "labels": {"a.b/c": "d"}}]`, 2, 2},
		{`[]`, 0, 0},
		{`null`, 0, 0},
		{`[{}]`, 0, 0},
		{``, bad, bad},
		{"# only a comment\n", bad, bad},
		{`[{"targets": ["a:1"`, bad, bad},
		{`[null]`, bad, bad},
		{`{}`, bad, bad},
		{`[{"targets": ["a:1"], "label": {}}]`, bad, bad},
		{`[{"targets": ["a:1"], "labels": {"a": 1}}]`, bad, 1},
		{"\ufeff" + `[{"targets": ["a:1"]}]`, bad, 1},
		{"[{\"targets\": [\"a:1\"]}]\n---\n[{\"targets\": [\"b:1\"]}]", bad, 1},
	} {
		for name, want := range map[string]int{"a.json": tc.json, "a.yml": tc.yaml} {
			lists, err := ReadFiles(write(t, t.TempDir(), name, tc.text))
			got := bad
			if err == nil {
				got = 0
				for _, group := range lists[0].Groups {
					got += len(group.Targets)
				}
			}
			if got != want || err != nil && !strings.Contains(err.Error(), name) {
				t.Errorf("%s with %q: got %d targets and %v, want %d", name, tc.text, got, err, want)
			}
		}
	}
}

func TestYAMLThatEndsInALineIsUnfinished(t *testing.T) {
	for text, want := range map[string]bool{
		"- targets:\n  - 127.0": true, "- targets:": true, "- targets:\n  - a:1\n": false,
		"- targets: [a]": false, `- targets:` + "\n  - 'a'": false,
	} {
		if lists, err := ReadFiles(write(t, t.TempDir(), "a.yml", text)); err != nil || lists[0].Unfinished != want {
			t.Errorf("%q: got %v, %v", text, lists, err)
		}
	}
}

func TestOneBadFileFailsAll(t *testing.T) {
	dir := t.TempDir()
	good := write(t, dir, "good.yml", "- targets: [a]\n")
	large := write(t, dir, "large.txt", "")
	if err := syscall.Mkfifo(filepath.Join(dir, "pipe"), 0o600); err != nil || os.Truncate(large, maxBytes) != nil {
		t.Fatal(err)
	}
	write(t, dir, "many.yml", strings.Repeat("- a: b\n", 1000))
	for pattern, want := range map[string]string{
		"missing.yml": "no such file", "*.json": "no such file", "[": "syntax error", "pipe": "not a regular file", "*.yml": "many.yml",
		"large.txt": "larger than 64 MiB",
	} {
		lists, err := ReadFiles(good, filepath.Join(dir, pattern))
		if lists != nil || err == nil || !strings.Contains(err.Error(), want) || len(err.Error()) > 1000 {
			t.Errorf("%s: got %v and %v, want %q", pattern, lists, err, want)
		}
	}
}

func TestOnlyTheLastCharacterOfYAMLDecidesWhetherItIsFinished(t *testing.T) {
	for _, pair := range [][2]string{
		{"- targets:\n  - a\n", "- targets:\n  - a"},
		{"- targets: [a]", "- targets: [a] "},
		{"- {targets: [a]}", "- {targets: [a]} "},
		{"- targets:\n  - 'a'", "- targets:\n  - 'a' "},
		{"- targets:\n  - \"a\"", "- targets:\n  - \"a\" "},
	} {
		for i, text := range pair {
			if lists, err := ReadFiles(write(t, t.TempDir(), "a.yml", text)); err != nil || lists[0].Unfinished != (i == 1) {
				t.Errorf("%q: got %v, %v", text, lists, err)
			}
		}
	}
	if lists, err := ReadFiles(write(t, t.TempDir(), "a.json", "[] ")); err != nil || lists[0].Unfinished {
		t.Errorf("JSON: got %v, %v", lists, err)
	}
}

func TestOnlyTheLastExtensionMakesAFileJSON(t *testing.T) {
	for name, isJSON := range map[string]bool{"a.json": true, "a.JSON": true, "a.json.yml": false, "json": false} {
		if _, err := ReadFiles(write(t, t.TempDir(), name, "- targets: [a]\n")); (err != nil) != isJSON {
			t.Errorf("%s with YAML: got %v", name, err)
		}
	}
}

func TestAListMayHaveExactlyTheLimit(t *testing.T) {
	for text, fits := range map[string]bool{"[] ": true, "[]  ": false} {
		if _, err := read("a", strings.NewReader(text), 3, true); (err == nil) != fits {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestOnlyABareIPv6AddressGetsBrackets(t *testing.T) {
	for address, want := range map[string]string{"::1": "[::1]", "[::1]": "[::1]", "[::1]:1": "[::1]:1", "192.0.2.1": "192.0.2.1", "a": "a"} {
		if got := URL("tcp", address); got != "tcp://"+want {
			t.Errorf("%s: got %s", address, got)
		}
	}
}
