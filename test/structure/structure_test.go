// Package structure checks rules about the shape of the whole source tree that the linter cannot check.
package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

const root = "../.."

// maxMethods limits the methods of one type. A larger type has several jobs, and a reader can't tell which state belongs to which.
const maxMethods = 60

// positions belongs to the files of sources.
var positions = token.NewFileSet()

// sources returns the Go files by their paths, including tests and files for other platforms. Only generated files are exempt.
func sources(t *testing.T) map[string]*ast.File {
	t.Helper()
	files, err := parseSources()
	if err != nil || len(files) < 100 {
		t.Fatalf("found %d files: %v", len(files), err)
	}
	return files
}

var parseSources = sync.OnceValues(func() (map[string]*ast.File, error) {
	files := map[string]*ast.File{}
	return files, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isIgnored := strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata"
		switch {
		case d.IsDir() && path != root && isIgnored:
			return fs.SkipDir
		case d.IsDir() || filepath.Ext(path) != ".go":
			return nil
		}
		file, err := parser.ParseFile(positions, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err == nil && !ast.IsGenerated(file) {
			files[path] = file
		}
		return err
	})
})

func TestNoTypeHasMoreThan60Methods(t *testing.T) {
	methods := map[string]int{}
	for path, file := range sources(t) {
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv != nil {
				methods[filepath.Dir(path)+": "+file.Name.Name+"."+typeName(f.Recv.List[0].Type)]++
			}
		}
	}
	if len(methods) < 100 {
		t.Fatalf("found %d types with methods", len(methods))
	}
	for name, n := range methods {
		if n > maxMethods {
			t.Errorf("%s has %d methods, at most %d: move a part with its state into a type of its own", name, n, maxMethods)
		}
	}
}

// typeName returns the name in a receiver's type, such as "T" for *T[K].
func typeName(receiver ast.Expr) string {
	for n := range ast.Preorder(receiver) {
		if name, ok := n.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}
