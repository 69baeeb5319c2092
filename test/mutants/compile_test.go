package mutants

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// A replacement can still fit its file and no longer compile, for example because it removes the
// last use of an import. A type check finds that in seconds, so it does not have to wait for the
// next run of the suite.
func TestEveryMutantCompiles(t *testing.T) {
	testenv.Slow(t, "checks the types of a package for each fault")
	byFolder := map[string][]mutant{}
	for _, m := range mutants {
		byFolder[filepath.Dir(m.file)] = append(byFolder[filepath.Dir(m.file)], m)
	}
	packages := listPackages(t, byFolder)
	positions := token.NewFileSet()
	checker := types.Config{Importer: importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(packages[path].Export)
	})}
	for folder, faults := range byFolder {
		pkg := packages[module+folder]
		for _, m := range faults {
			var files []*ast.File
			for _, name := range pkg.GoFiles {
				files = append(files, m.parse(t, positions, filepath.Join(folder, name)))
			}
			if _, err := checker.Check(pkg.ImportPath, positions, files, nil); err != nil {
				t.Errorf("%q in place of %q: %v", m.replacement, m.original, err)
			}
		}
	}
}

const module = "github.com/musterhq/muster/"

// listedPackage has the fields of "go list -json" that a type check needs.
type listedPackage struct {
	ImportPath string
	GoFiles    []string
	// Export is the file with the compiled package.
	Export string
}

// listPackages compiles the packages in the folders and their dependencies, and returns them by
// their import paths.
func listPackages(t *testing.T, folders map[string][]mutant) map[string]listedPackage {
	args := []string{"list", "-deps", "-export", "-json=ImportPath,GoFiles,Export"}
	for folder := range folders {
		args = append(args, module+folder)
	}
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	packages := map[string]listedPackage{}
	decoder := json.NewDecoder(bytes.NewReader(out))
	for decoder.More() {
		var pkg listedPackage
		if err := decoder.Decode(&pkg); err != nil {
			t.Fatal(err)
		}
		packages[pkg.ImportPath] = pkg
	}
	return packages
}

// parse parses a source file. If it is the mutant's file, the result has the fault.
func (m *mutant) parse(t *testing.T, positions *token.FileSet, path string) *ast.File {
	text, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		t.Fatal(err)
	}
	source := string(text)
	if path == m.file {
		source = strings.Replace(source, m.original, m.replacement, 1)
	}
	file, err := parser.ParseFile(positions, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatalf("%q in place of %q: %v", m.replacement, m.original, err)
	}
	return file
}
