package objects

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRecursionReadsEachManifestOnceAndNoFilesOfOtherPrograms(t *testing.T) {
	r := newRepository(t)
	r.write("a/b/deep.yml", ours("Check", "deep"))
	r.write("docs/README.md", "text")
	r.write(".github/workflows/ci.yaml", "on: push")
	r.write(".git/x.yaml", ours("Check", "git"))
	r.must(os.Symlink("..", filepath.Join(r.dir, "a", "loop")))
	r.must(os.Symlink("a", filepath.Join(r.dir, "alias")))
	if got := r.sync("apply", "-R"); got != (result{stdout: "check/deep created\ncheck/stays created\n"}) {
		t.Errorf("got %+v", got)
	}
	if got := r.sync("diff", "-f", filepath.Join(r.dir, "a", "b")); got != (result{}) {
		t.Errorf("with the subdirectory as a second -f: %+v", got)
	}
}

func TestASkippedSubdirectoryIsNamed(t *testing.T) {
	r := newRepository(t)
	r.write("sub/x.yaml", ours("Check", "x"))
	r.want(r.run("apply", "-f", r.dir), 0, filepath.Join(r.dir, "sub")+": warning: skipped this subdirectory", "-R", "!check/x")
	outside := t.TempDir()
	r.must(os.WriteFile(filepath.Join(outside, "z.yaml"), []byte(ours("Check", "z")), 0o600))
	r.must(os.Symlink(outside, filepath.Join(r.dir, "link")))
	r.want(r.sync("apply", "-R"), 1, "check/x created", "link: warning: skipped this subdirectory", "!check/z", "!-R")
}

func TestAnObjectThatIsGivenTwiceIsAnError(t *testing.T) {
	r := newRepository(t)
	r.write("a.yaml", ours("Check", "x"), ours("Check", "x, namespace: other"), ours("Secret", "x"))
	r.write("b.yaml", "{apiVersion: v1, kind: List, items: ["+ours("Check", "x, namespace: default")+"]}")
	message := "b.yaml:document 1, item 1: check/x: given twice, first in " + filepath.Join(r.dir, "a.yaml") + ":document 1"
	r.want(r.run("diff", "-f", r.dir), 2, message)
	r.want(r.run("apply", "-f", r.dir), 1, message, "check/x created\nsecret/x created\ncheck/stays created\n")
	r.want(r.run("get", "check/x"), 1)
}
