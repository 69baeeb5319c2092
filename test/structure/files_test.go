package structure

import (
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"
)

// maxCommandFiles limits the files of a package in cmd, without its tests. Most commands have a
// file of their own, so these packages grow with every feature.
const maxCommandFiles = 20

// maxInternalFolders keeps the list of the shared packages short enough to read. A new package
// belongs in a group, such as internal/sys.
const maxInternalFolders = 20

func TestInternalHasAtMost20Folders(t *testing.T) {
	entries, err := os.ReadDir(path.Join(root, "internal"))
	if err != nil {
		t.Fatal(err)
	}
	if len(entries) > maxInternalFolders {
		t.Errorf("internal has %d entries, at most %d: group packages with a common subject", len(entries), maxInternalFolders)
	}
}

func TestNoPackageInCmdHasMoreThan20Files(t *testing.T) {
	files := map[string]int{}
	err := fs.WalkDir(os.DirFS(root), "cmd", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") {
			files[path.Dir(name)]++
		}
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d packages: %v", len(files), err)
	}
	for dir, n := range files {
		if n > maxCommandFiles {
			t.Errorf("%s has %d files, at most %d: move commands with a common purpose into a package of their own", dir, n, maxCommandFiles)
		}
	}
}

func TestOnlyOnePackageIsNamedClient(t *testing.T) {
	for name, file := range sources(t) {
		if file.Name.Name == "client" && path.Dir(name) != path.Join(root, "client") {
			t.Errorf("%s: the name client belongs to the Go package of the API", name)
		}
	}
}
