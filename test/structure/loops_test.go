package structure

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"strings"
	"testing"
)

// waitingName matches the names of the functions and methods that are known to wait or to do I/O.
// The test has no type information, so it can only go by names. Next is missing, because most
// methods with that name only compute a value.
var waitingName = regexp.MustCompile(
	`^(?i:sleep|wait|await|recv|receive|send|accept|dial|scan|poll|acquire)([A-Z]\w*)?$|^(Read|Write)([A-Z]\w*)?$|^(Lock|RLock|Stat|Lstat)$`)

func TestNoLoopHeaderWaits(t *testing.T) {
	for path, file := range sources(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, wait := range waitsInLoopHeaders(file) {
			t.Errorf("%s: this may wait or do I/O, so move it into the body of the loop", positions.Position(wait.Pos()))
		}
	}
}

func TestLoopHeaderMayOnlyCompute(t *testing.T) {
	for code, want := range map[string]int{
		"for ctx.Err() == nil { wake.Sleep(ctx, d) }":        0,
		"for i := 0; i < len(a); i++ { <-c }":                0,
		"for v := range c {}":                                0,
		"for at := s.Next(now); ok(at); at = s.Next(at) {}":  0,
		"for n.Ready() && s.Accepts(ip) && waiting() {}":     0,
		"for s := bufio.NewScanner(r); ; {}":                 0,
		"for f := func() { <-c }; ; {}":                      0,
		"for wake.Sleep(ctx, d) {}":                          1,
		"for ; ; wake.Clear(c) {}":                           1,
		"for ; ; time.Sleep(d) {}":                           1,
		"for a && !s.awaitTurn() {}":                         1,
		"for sleep(d) {}":                                    1,
		"for lines.Scan() {}":                                1,
		"for ok(l.Accept()) {}":                              1,
		"for _, err := io.ReadFull(r, b); err == nil; {}":    1,
		"for m, _ := s.Recv(); m != nil; m, _ = s.Recv() {}": 2,
		"for <-c {}":                       1,
		"for ; ; <-ticker.C {}":            1,
		"for ; ; c <- 1 {}":                1,
		"for { for wake.Wait(ctx, c) {} }": 1,
	} {
		file, err := parser.ParseFile(positions, "", "package p; func _() {"+code+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(waitsInLoopHeaders(file)); got != want {
			t.Errorf("%s: got %d waits, want %d", code, got, want)
		}
	}
}

// waitsInLoopHeaders returns the operations that may wait in the init statement, the condition or
// the post statement of a for loop.
// Loops with a range clause are not checked.
func waitsInLoopHeaders(file *ast.File) (waits []ast.Node) {
	collect := func(node ast.Node) bool {
		if mayWait(node) {
			waits = append(waits, node)
		}
		// The body of a function literal does not run where it is written.
		_, isLiteral := node.(*ast.FuncLit)
		return !isLiteral
	}
	for node := range ast.Preorder(file) {
		loop, isLoop := node.(*ast.ForStmt)
		if !isLoop {
			continue
		}
		for _, part := range []ast.Node{loop.Init, loop.Cond, loop.Post} {
			if part != nil {
				ast.Inspect(part, collect)
			}
		}
	}
	return waits
}

// mayWait reports whether a node is a channel operation, a call into package wake, or a call of a
// function with a waitingName.
func mayWait(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.SendStmt:
		return true
	case *ast.UnaryExpr:
		return node.Op == token.ARROW
	case *ast.CallExpr:
		switch function := node.Fun.(type) {
		case *ast.Ident:
			return waitingName.MatchString(function.Name)
		case *ast.SelectorExpr:
			qualifier, isName := function.X.(*ast.Ident)
			inWake := isName && qualifier.Name == "wake"
			return inWake || waitingName.MatchString(function.Sel.Name)
		}
	}
	return false
}
