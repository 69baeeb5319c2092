// Package structure checks rules about the shape of the whole source tree that the linter cannot
// check.
package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

const root = "../.."

// positions belongs to the files of sources.
var positions = token.NewFileSet()

// sources returns the Go files by their paths, including tests and files for other platforms. Only
// generated files are exempt.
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
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		// Generated files are large, and their header is enough to recognize them.
		header, err := parser.ParseFile(token.NewFileSet(), path, text, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil || ast.IsGenerated(header) {
			return err
		}
		files[path], err = parser.ParseFile(positions, path, text, parser.SkipObjectResolution)
		return err
	})
})
