package cluster

import (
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

func TestEveryDecisionIsLinkedFromAPage(t *testing.T) {
	if os.Getenv("MUSTER_ROOT") != "" {
		t.Skip("this copy of the project has no source files")
	}
	var docs strings.Builder
	pages, _ := filepath.Glob(filepath.Join(root(), "docs/*/*.md"))
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		docs.Write(text)
	}
	decisions, _ := filepath.Glob(filepath.Join(root(), "docs/design/decisions/*.md"))
	for _, path := range decisions {
		if name := filepath.Base(path); !strings.Contains(docs.String(), "decisions/"+name) {
			t.Errorf("no page links to %s", name)
		}
	}
}
