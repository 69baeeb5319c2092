package mutants

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// documentedRules returns the numbers of the rules that docs/reference/probes.md defines, in list
// items such as "- **5.1.6** Text".
func documentedRules(t *testing.T) (all []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, "docs/reference/probes.md"))
	if err != nil {
		t.Fatal(err)
	}
	definition := regexp.MustCompile(`(?m)^- \*\*([0-9]+(?:\.[0-9]+)*)\*\* `)
	for _, m := range definition.FindAllStringSubmatch(string(text), -1) {
		if slices.Contains(all, m[1]) {
			t.Errorf("docs/reference/probes.md defines rule %s twice", m[1])
		}
		all = append(all, m[1])
	}
	if len(all) < 90 {
		t.Fatalf("found only %d rules in docs/reference/probes.md", len(all))
	}
	return all
}

const root = "../.."

var (
	number        = regexp.MustCompile(`[0-9]+(\.[0-9]+)+|\b13\b`)
	leadingNumber = regexp.MustCompile(`^[0-9]+(\.[0-9]+)*\b`)
)

// citedRules returns the rule numbers that a test file cites. A test can cite a rule in its doc
// comment, on a line that starts with "Rule". A number at the start of a string literal also counts
// as a citation.
func citedRules(t *testing.T, path string) (all []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range file.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		for line := range strings.Lines(f.Doc.Text()) {
			if strings.HasPrefix(line, "Rule") && strings.HasPrefix(f.Name.Name, "Test") {
				all = append(all, number.FindAllString(line, -1)...)
			}
		}
		ast.Inspect(f, func(n ast.Node) bool {
			if l, ok := n.(*ast.BasicLit); ok && l.Kind == token.STRING {
				if text, err := strconv.Unquote(l.Value); err == nil {
					all = append(all, leadingNumber.FindString(text))
				}
			}
			return true
		})
	}
	return all
}

func TestEveryRuleHasATestThatNamesIt(t *testing.T) {
	testsByRule := map[string][]string{}
	for _, dir := range []string{"agent", "internal/model/spec", "internal/event"} {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || !strings.HasSuffix(path, "_test.go") {
				return err
			}
			for _, rule := range citedRules(t, path) {
				testsByRule[rule] = append(testsByRule[rule], path)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, rule := range documentedRules(t) {
		if len(testsByRule[rule]) == 0 {
			t.Errorf("no test names rule %s", rule)
		}
	}
}

// Each row of the table of differences in docs/reference/probes.md must name an existing test.
func TestEveryDifferenceFromTheKubeletHasATest(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "docs/reference/probes.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, table, ok := strings.Cut(string(text), "\n| kubelet | muster | reason | test |\n")
	if !ok {
		t.Fatal("docs/reference/probes.md has no table of differences")
	}
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(strings.TrimSpace(table), "\n")[1:]
	if len(rows) < 20 {
		t.Fatalf("%d differences", len(rows))
	}
	tests := map[string]bool{}
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok {
				tests[f.Name.Name] = true
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range rows {
		name := regexp.MustCompile("`(Test[A-Za-z0-9]+)` \\|$").FindStringSubmatch(row)
		if name == nil || !tests[name[1]] {
			t.Errorf("row names no existing test: %s", row)
		}
	}
}

func TestDocsCiteOnlyKnownRules(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "docs/reference/probes.md"))
	if err != nil {
		t.Fatal(err)
	}
	cited := regexp.MustCompile(`\(([0-9]+\.[0-9]+(?:\.[0-9]+)?)[^)]*\)`).FindAllStringSubmatch(string(text), -1)
	if len(cited) < 20 {
		t.Fatalf("%d rules are cited", len(cited))
	}
	rules := documentedRules(t)
	for _, c := range cited {
		chapter := c[1] + "."
		if !slices.ContainsFunc(rules, func(r string) bool { return r == c[1] || strings.HasPrefix(r, chapter) }) {
			t.Errorf("docs/reference/probes.md cites the unknown rule %s", c[1])
		}
	}
}
