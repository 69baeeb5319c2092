package check

import (
	"strings"
	"testing"
)

func TestGuideHasOnlyAPlainWebLinkAndWarnsOfAnyOther(t *testing.T) {
	for link, isKept := range map[string]bool{
		"https://wiki.example.test/a_b?x=1&y=%20#top":        true,
		"http://10.0.0.1:8080/(a)":                           true,
		"javascript:alert(1)":                                false,
		"//wiki.example.test/":                               false,
		"https:///path":                                      false,
		"https://good.example.test@bad.example.test/":        false,
		"https://a.example.test/|click><!channel>":           false,
		"https://a.example.test/\u202egpj":                   false,
		"https://a.example.test/\nBcc: x":                    false,
		"https://a.example.test/" + strings.Repeat("x", 500): false,
	} {
		annotations := map[string]string{AnnotationRunbookURL: link}
		if got := GuideOf(annotations).RunbookURL; (got == link) != isKept {
			t.Errorf("%q: got %q", link, got)
		}
		if warnings := validateGuide(annotations); (len(warnings) == 0) != isKept || warnings.HasErrors() {
			t.Errorf("%q: got %v", link, warnings)
		}
	}
}

func TestGuideHasOneShortLineOfTheDescription(t *testing.T) {
	annotations := map[string]string{AnnotationDescription: "Takes\n  orders.\x1b " + strings.Repeat("ü", 1000)}
	got := GuideOf(annotations).Description
	if !strings.HasPrefix(got, "Takes orders. ") || len(got) > MaxDescription || len(validateGuide(annotations)) != 1 {
		t.Errorf("got %q, with the warnings %v", got, validateGuide(annotations))
	}
}
