package structure

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// listedPackage is a package in the output of "go list".
type listedPackage struct {
	ImportPath, Dir string
	Standard        bool
	GoFiles         []string
	// ImportMap has the real paths of the packages that the standard library vendors.
	ImportMap map[string]string
}

type importerFunc func(path string) *types.Package

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path), nil }

// A build for another system shares nothing with the build cache, and takes minutes. A check of the
// types finds the same mistakes in seconds, such as a system call that only Linux has.
func TestTheCommandHasNoTypeErrorsOnMacOS(t *testing.T) {
	testenv.Slow(t, "reads all dependencies: make ci STAGE=unit-untimed")
	t.Parallel()
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-json=ImportPath,Dir,Standard,GoFiles,ImportMap", root+"/cmd/muster")
	list.Env = append(os.Environ(), "GOOS=darwin", "GOARCH=arm64", "CGO_ENABLED=0")
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	fileSet := token.NewFileSet()
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	// Each package comes after its dependencies.
	packages := json.NewDecoder(bytes.NewReader(out))
	for packages.More() {
		var p listedPackage
		if err := packages.Decode(&p); err != nil {
			t.Fatal(err)
		}
		if p.ImportPath == "unsafe" {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(fileSet, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
		config := types.Config{
			IgnoreFuncBodies: p.Standard,
			Importer:         importerFunc(func(path string) *types.Package { return checked[cmp.Or(p.ImportMap[path], path)] }),
		}
		if checked[p.ImportPath], err = config.Check(p.ImportPath, fileSet, files, nil); err != nil {
			t.Fatalf("%v: only cmd/muster/platform_linux.go may lead to a package that needs Linux", err)
		}
	}
}
