package structure

import (
	"errors"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/types"
	"iter"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/musterhq/muster/"

// jsonDeclarations has the part of encoding/json whose calls the tests look for.
const jsonDeclarations = `package json
type Encoder struct{}
func (*Encoder) Encode(any) error
type Decoder struct{}
func (*Decoder) Decode(any) error
func NewEncoder(any) *Encoder
func NewDecoder(any) *Decoder
func Marshal(any) ([]byte, error)
func MarshalIndent(any, string, string) ([]byte, error)
func Unmarshal([]byte, any) error`

// typedCode has the types in the code of the servers, and in its files stored_test.go. Loading
// libraries and generated code would need a whole build, so their types are invalid.
type typedCode struct {
	types.Info
	// files and packages have import paths as keys.
	files    map[string][]*ast.File
	packages map[string]*types.Package
}

func typedSources(t *testing.T) *typedCode {
	t.Helper()
	code, err := checkTypes()
	if err != nil {
		t.Fatal(err)
	}
	return code
}

var checkTypes = sync.OnceValues(func() (*typedCode, error) {
	files, err := parseSources()
	json, jsonErr := parser.ParseFile(positions, "", jsonDeclarations, 0)
	c := &typedCode{
		Info: types.Info{
			Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}, Instances: map[*ast.Ident]types.Instance{},
		},
		files: map[string][]*ast.File{"encoding/json": {json}}, packages: map[string]*types.Package{},
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		dir := path.Dir(strings.TrimPrefix(name, root+"/"))
		top, _, _ := strings.Cut(dir, "/")
		inServer := slices.Contains([]string{"agent", "coordinator", "internal"}, top) && !strings.HasPrefix(dir, "internal/tools")
		isOtherTest := strings.HasSuffix(name, "_test.go") && path.Base(name) != "stored_test.go"
		if inServer && !isOtherTest {
			c.files[module+dir] = append(c.files[module+dir], files[name])
		}
	}
	for importPath := range c.files {
		_, _ = c.Import(importPath)
	}
	return c, errors.Join(err, jsonErr)
})

// Import implements types.Importer.
func (c *typedCode) Import(importPath string) (*types.Package, error) {
	if c.files[importPath] == nil {
		return nil, errors.New("not loaded")
	}
	if c.packages[importPath] == nil {
		config := types.Config{Importer: c, Error: func(error) {}} // each missing import gives an error
		c.packages[importPath], _ = config.Check(importPath, positions, c.files[importPath], &c.Info)
	}
	return c.packages[importPath], nil
}

// nodes yields each node with the path of its file. It leaves out tests, and the packages that
// serve them.
func (c *typedCode) nodes() iter.Seq2[string, ast.Node] {
	return func(yield func(string, ast.Node) bool) {
		for _, file := range slices.Concat(slices.Collect(maps.Values(c.files))...) {
			name := strings.TrimPrefix(positions.File(file.Pos()).Name(), root+"/")
			if strings.HasSuffix(name, "_test.go") || strings.HasSuffix(file.Name.Name, "test") {
				continue
			}
			for node := range ast.Preorder(file) {
				if !yield(name, node) {
					return
				}
			}
		}
	}
}

// constantTexts returns the constant strings in an expression, with quotes.
func (c *typedCode) constantTexts(tree ast.Expr) (texts []string) {
	ast.Inspect(tree, func(node ast.Node) bool {
		expression, _ := node.(ast.Expr)
		value := c.Types[expression].Value
		if value != nil && value.Kind() == constant.String {
			texts = append(texts, value.ExactString())
		}
		return value == nil
	})
	return texts
}

// constantsOf returns the constants that the package of a type declares for it.
func constantsOf(t *types.Named) (all []*types.Const) {
	scope := t.Obj().Parent()
	for _, name := range scope.Names() {
		if c, ok := scope.Lookup(name).(*types.Const); ok && c.Type() == t {
			all = append(all, c)
		}
	}
	return all
}

// withoutPointers returns T for T, *T and **T. It returns the invalid type for nil.
func withoutPointers(t types.Type) types.Type {
	switch t := t.(type) {
	case nil:
		return types.Typ[types.Invalid]
	case *types.Pointer:
		return withoutPointers(t.Elem())
	}
	return t
}

func shortName(t types.Type) string { return types.TypeString(t, (*types.Package).Name) }
