package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

func TestNoConditionMixesAndWithOr(t *testing.T) {
	for path, file := range sources(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, condition := range mixedConditions(file) {
			t.Errorf("%s: this condition mixes && and ||: give its parts names", positions.Position(condition.Pos()))
		}
	}
}

func TestParenthesesOrANameSeparateAndFromOr(t *testing.T) {
	for code, want := range map[string]int{
		"a && b && c":         0,
		"a || b || c":         0,
		"(a && b) || c":       0,
		"a && (b || c)":       0,
		"f(a && b) || c":      0,
		"a && b || c":         1,
		"a || b && c":         1,
		"a || b && c || d":    1,
		"!(a && b || c)":      1,
		"f(a && b || c && d)": 1,
	} {
		expression, err := parser.ParseExpr(code)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(mixedConditions(expression)); got != want {
			t.Errorf("%s: got %d mixed conditions, want %d", code, got, want)
		}
	}
}

// mixedConditions returns the conditions whose meaning depends on the precedence of && over ||.
func mixedConditions(tree ast.Node) (mixed []ast.Expr) {
	for node := range ast.Preorder(tree) {
		or, isBinary := node.(*ast.BinaryExpr)
		if !isBinary || or.Op != token.LOR {
			continue
		}
		if isAnd(or.X) || isAnd(or.Y) {
			mixed = append(mixed, or)
		}
	}
	return mixed
}

func isAnd(e ast.Expr) bool {
	binary, isBinary := e.(*ast.BinaryExpr)
	return isBinary && binary.Op == token.LAND
}
