package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

func TestEveryStatementHasItsOwnLine(t *testing.T) {
	for _, file := range sources(t) {
		for _, statement := range hiddenStatements(file) {
			t.Errorf("%s: move this statement to a line of its own", positions.Position(statement.Pos()))
		}
	}
}

func TestHeaderMayOnlyDeclareOrAssignAnError(t *testing.T) {
	for code, want := range map[string]int{
		"if a, b := f(), g(); a {}":              0,
		"if n, readErr = f(); readErr != nil {}": 0,
		"switch v := f(); v.(type) {}":           0,
		"for i = 0; i < n; i++ { f() }":          0,
		"if n++; a {}":                           1,
		"if f(); a {}":                           1,
		"if c <- 1; a {}":                        1,
		"if n, ok = f(); ok {}":                  1,
		"if n, err = 0, f(); err != nil {}":      1,
		"if a {} else if s.done = true; b {}":    1,
		"switch n = f(); {}":                     1,
		"switch f(); v.(type) {}":                1,
		"defer func() { f(); g() }()":            1,
	} {
		file, err := parser.ParseFile(positions, "", "package p; func _() {"+code+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(hiddenStatements(file)); got != want {
			t.Errorf("%s: got %d hidden statements, want %d", code, got, want)
		}
	}
}

// hiddenStatements returns the statements that a reader may overlook: in the header of an if or a
// switch, or after a semicolon.
func hiddenStatements(file *ast.File) (hidden []ast.Stmt) {
	for node := range ast.Preorder(file) {
		var header ast.Stmt
		switch node := node.(type) {
		case *ast.IfStmt:
			header = node.Init
		case *ast.SwitchStmt:
			header = node.Init
		case *ast.TypeSwitchStmt:
			header = node.Init
		case *ast.BlockStmt: // gofmt keeps semicolons only in a function of one line
			if len(node.List) > 1 && positions.Position(node.Lbrace).Line == positions.Position(node.Rbrace).Line {
				hidden = append(hidden, node.List[1:]...)
			}
		}
		if header != nil && !belongsInHeader(header) {
			hidden = append(hidden, header)
		}
	}
	return hidden
}

// belongsInHeader reports whether a statement declares variables, or assigns the results of one
// call that end in an error.
func belongsInHeader(statement ast.Stmt) bool {
	assignment, isAssignment := statement.(*ast.AssignStmt)
	if !isAssignment {
		return false
	}
	last, isVariable := assignment.Lhs[len(assignment.Lhs)-1].(*ast.Ident)
	assignsError := isVariable && len(assignment.Rhs) == 1 && strings.HasSuffix(strings.ToLower(last.Name), "err")
	return assignment.Tok == token.DEFINE || assignsError
}
