package excerpt

import (
	"strings"
	"testing"
	"unicode/utf8"

	"pgregory.net/rapid"
)

func untrusted(t *rapid.T) string {
	pieces := []string{"a", " ", "é", "世", "\xff", "\x9b", "\r\n", "\x1b", "\u009b", "\u202e", "\u200c"}
	return strings.Join(rapid.SliceOf(rapid.SampledFrom(pieces)).Draw(t, "pieces"), "")
}

func TestExcerptsAreValidAndWithinTheLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := untrusted(t)
		limit := rapid.IntRange(3, 20).Draw(t, "limit")
		for _, got := range []string{Head(text, limit), Truncate(text, limit)} {
			if len(got) > limit || !utf8.ValidString(got) {
				t.Errorf("got %q", got)
			}
		}
	})
}

func TestTruncateMarksOnlyACut(t *testing.T) {
	for limit, want := range map[int]string{7: "aééé", 6: "aé…", 5: "a…"} {
		if got := Truncate("aééé", limit); got != want {
			t.Errorf("limit %d: got %q, want %q", limit, got, want)
		}
	}
}

func TestOneLineKeepsTheTextButNoControlCharacters(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := untrusted(t)
		got := OneLine(text)
		keeps := func(piece string) bool { return strings.Count(got, piece) == strings.Count(text, piece) }
		if !utf8.ValidString(got) || strings.Trim(got, "a é世\u200c\uFFFD") != "" || !keeps("é") || !keeps("\u200c") {
			t.Errorf("got %q", got)
		}
	})
}
