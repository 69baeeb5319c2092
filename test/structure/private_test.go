package structure

import (
	"go/ast"
	"go/parser"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// rawMemoryUsers lists the packages that may give a type to raw memory. They share that memory with
// the kernel or with other processes.
var rawMemoryUsers = []string{root + "/agent/supervisor", root + "/agent/probing/history"}

// Any release of a library may change its private fields, and the compiler does not report that.
// announceOnlySelf then only loses speed.
func TestOnlyAnnounceOnlySelfReachesPrivateFields(t *testing.T) {
	for path, file := range sources(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		mayCast := slices.Contains(rawMemoryUsers, filepath.Dir(path))
		ast.Inspect(file, func(node ast.Node) bool {
			if function, ok := node.(*ast.FuncDecl); ok {
				return file.Name.Name+"."+function.Name.Name != "membership.announceOnlySelf"
			}
			isForbiddenCast := castsPointer(node) && !mayCast
			if reflectsOnField(node) || isForbiddenCast {
				t.Errorf("%s: this can reach a private field: use the library's API", positions.Position(node.Pos()))
			}
			return true
		})
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "//go:linkname") {
			t.Errorf("%s: go:linkname can reach a private name: use the library's API", path)
		}
	}
}

func TestTheWaysToAPrivateFieldAreRecognized(t *testing.T) {
	for code, want := range map[string]bool{
		`v.FieldByName("ticker")`:       true,
		`v.Field(3)`:                    true,
		`v.Field(i).UnsafePointer()`:    true,
		`reflect.NewAt(t, p)`:           true,
		`(*twin)(unsafe.Pointer(list))`: true,
		`(*int)(unsafe.Add(p, 8))`:      true,
		`v.Field(i).Interface()`:        false,
		`uintptr(unsafe.Pointer(p))`:    false,
		`(*string)(&name)`:              false,
	} {
		expression, err := parser.ParseExpr(code)
		if err != nil {
			t.Fatal(err)
		}
		if got := reflectsOnField(expression) || castsPointer(expression); got != want {
			t.Errorf("%s: got %v, want %v", code, got, want)
		}
	}
}

// reflectsOnField reports whether a node selects one certain field by reflection, or bypasses the
// checks of reflection. An exported field needs neither.
func reflectsOnField(node ast.Node) bool {
	function, arguments := selectorCall(node)
	if function == nil {
		return false
	}
	if function.Sel.Name == "Field" && len(arguments) == 1 {
		_, isLiteral := arguments[0].(*ast.BasicLit)
		return isLiteral
	}
	return slices.Contains([]string{"FieldByName", "FieldByNameFunc", "NewAt", "UnsafeAddr", "UnsafePointer"}, function.Sel.Name)
}

// castsPointer reports whether a node has the form (*T)(unsafe.F(…)).
func castsPointer(node ast.Node) bool {
	call, isCall := node.(*ast.CallExpr)
	if !isCall || len(call.Args) != 1 {
		return false
	}
	_, toPointer := ast.Unparen(call.Fun).(*ast.StarExpr)
	source, _ := selectorCall(call.Args[0])
	if !toPointer || source == nil {
		return false
	}
	owner, isName := source.X.(*ast.Ident)
	return isName && owner.Name == "unsafe"
}

// selectorCall returns the parts of a node of the form x.F(…), or nil.
func selectorCall(node ast.Node) (function *ast.SelectorExpr, arguments []ast.Expr) {
	call, isCall := node.(*ast.CallExpr)
	if !isCall {
		return nil, nil
	}
	function, _ = call.Fun.(*ast.SelectorExpr)
	return function, call.Args
}
