package cluster

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestLinksInTheDocsHaveTargets(t *testing.T) {
	if os.Getenv("MUSTER_ROOT") != "" {
		t.Skip("this copy of the project has no source files")
	}
	link := regexp.MustCompile(`\]\(([^):#]*)#?([^):]*)\)`)
	code := regexp.MustCompile("(?ms)^```go$.*?^```$") // a call of a generic function looks like a link
	punctuation := regexp.MustCompile(`[^\w\n #-]`)
	anchors := map[string]string{} // by file
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "docs/design/decisions/*.md"} {
		pages, _ := filepath.Glob(filepath.Join(root(), pattern))
		if len(pages) == 0 {
			t.Errorf("no page matches %s", pattern)
		}
		for _, page := range pages {
			text, err := os.ReadFile(page)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range link.FindAllStringSubmatch(code.ReplaceAllString(string(text), ""), -1) {
				target, anchor := page, m[2]
				if m[1] != "" {
					target = filepath.Join(filepath.Dir(page), m[1])
				}
				if _, err := os.Stat(target); err != nil {
					t.Errorf("%s: %v", page, err)
				} else if anchor != "" {
					if anchors[target] == "" {
						content, _ := os.ReadFile(target)
						anchors[target] = strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(string(content)), ""), " ", "-")
					}
					if !strings.Contains(anchors[target], "#-"+anchor+"\n") {
						t.Errorf("%s: %s has no heading #%s", page, target, anchor)
					}
				}
			}
		}
	}
}

func TestEveryDecisionIsInTheIndex(t *testing.T) {
	if os.Getenv("MUSTER_ROOT") != "" {
		t.Skip("this copy of the project has no source files")
	}
	dir := filepath.Join(root(), "docs/design/decisions")
	index, err := os.ReadFile(filepath.Join(dir, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	decisions, _ := filepath.Glob(filepath.Join(dir, "*.md"))
	for _, path := range decisions {
		name := filepath.Base(path)
		if name != "README.md" && !strings.Contains(string(index), "]("+name+")") {
			t.Errorf("docs/design/decisions/README.md has no link to %s", name)
		}
	}
}

// docsPages returns the text of each page in the four folders of docs, by its path below docs.
func docsPages(t *testing.T) map[string]string {
	pages := map[string]string{}
	for _, pattern := range []string{"*/*.md", "design/decisions/*.md"} {
		paths, _ := fs.Glob(os.DirFS(filepath.Join(root(), "docs")), pattern)
		if len(paths) == 0 {
			t.Fatalf("no page matches %s", pattern)
		}
		for _, path := range paths {
			pages[path] = repoFile(t, "docs/"+path)
		}
	}
	return pages
}

func TestEveryPageIsInTheIndex(t *testing.T) {
	index := repoFile(t, "docs/README.md")
	for path := range docsPages(t) {
		if !strings.Contains(index, "]("+path+")") && !strings.HasPrefix(path, "design/decisions/") {
			t.Errorf("docs/README.md does not link to %s", path)
		}
	}
}

func TestDocsAreShortAndGuidesBeginWithCommands(t *testing.T) {
	const maxTotal, maxGuide, maxIntroduction = 80000, 1500, 80
	words := func(text string) int { return len(strings.Fields(text)) }
	total := words(repoFile(t, "docs/README.md"))
	for path, text := range docsPages(t) {
		if path != "reference/commands.md" && path != "reference/api-reference.md" {
			total += words(text)
		}
		introduction, _, _ := strings.Cut(text, "```")
		isTooLong := words(text) > maxGuide || words(introduction) > maxIntroduction
		if strings.HasPrefix(path, "guides/") && isTooLong {
			t.Errorf("%s has %d words, and %d before its first command; want at most %d and %d",
				path, words(text), words(introduction), maxGuide, maxIntroduction)
		}
	}
	if total > maxTotal {
		t.Errorf("the hand-written pages have %d words, want at most %d", total, maxTotal)
	}
}
