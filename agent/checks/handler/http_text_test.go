package handler

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

// inWindows1251 is "Ошибка".
const inWindows1251 = "\xce\xf8\xe8\xe1\xea\xe0"

func typed(contentType, body string) string {
	return okHeader + "Content-Type: " + contentType + "\r\n\r\n" + body
}

// charset.NewReader of x/net 0.64 reads UTF-8 as windows-1252 after 1,024 bytes of ASCII, obeys
// <meta> in any type, ignores an XML declaration, and keeps the byte order mark
// (html/charset/charset.go).
func TestPatternsSeeDecodedText(t *testing.T) {
	t.Parallel()
	const meta = "<meta charset='windows-1251'>"
	for _, tc := range []struct{ contentType, body, pattern string }{
		{"text/html; charset=windows-1251", inWindows1251, "^Ошибка$"},
		{`text/plain; odd; Charset="ISO-8859-1"`, "caf\xe9 \x80", "^café €$"},
		{"text/plain;charset=Shift_JIS", "\x93\xfa\x96\x7b", "^日本$"},
		{"text/html", meta + inWindows1251, "Ошибка"},
		{"", "<html>" + meta + inWindows1251, "Ошибка"},
		{"text/html", `<META HTTP-EQUIV="Content-Type" CONTENT="text/html; charset=latin1">` + "caf\xe9", "café"},
		{"text/html; charset=utf-8", meta + "café", "café"},
		{"text/html", "<!--" + meta + "-->café", "café"},
		{"text/plain", meta + "café", "café"},
		{"text/html", "café", "café"},
		{"text/html", "", "^$"},
		{"text/html", strings.Repeat("x", 2000) + "café", "café"},
		{"application/json", `"` + meta + `café"`, "café"},
		{"application/json; charset=latin1", `"café"`, "café"},
		{"application/json; charset=latin1", "\"caf\xe9\"", "café"},
		{"application/json; charset=utf-16le", "{\x00}\x00", "^{}$"},
		{"text/xml", `<?xml version="1.0" encoding="windows-1251"?>` + inWindows1251, "Ошибка"},
		{"text/xml", `<?xml version="1.0" encoding="UTF-16"?>café`, "café"},
		{"text/plain; charset=latin1", "\ufeffcafé", "^café$"},
		{"text/plain", "\xfe\xff\x00o\x00k", "^ok$"},
		{"text/plain; charset=utf8mb4", "café", "café"},
	} {
		t.Run(tc.contentType, func(t *testing.T) {
			answered(t, typed(tc.contentType, tc.body), requiring(tc.pattern)).want(t, status200)
			answered(t, typed(tc.contentType, tc.body), forbidding(tc.pattern)).want(t, "Content: the body matches…")
		})
	}
}

func TestAssertionThatUndecodableTextMayHideIsErrored(t *testing.T) {
	t.Parallel()
	const undecided = "errored: … is undecided: muster can't decode the body's charset"
	for _, tc := range []struct {
		contentType, body string
		check.HTTP
		want string
	}{
		{"text/html", inWindows1251, forbidding("Ошибка"), undecided},
		{"text/html", inWindows1251, requiring(`\p{Cyrillic}`), undecided},
		{"text/html; charset=utf-8", "caf\xe9", forbidding(`caf\xe9`), undecided},
		{"text/html", inWindows1251, forbidding("error"), status200},
		{"text/html", "a valid \ufffd", forbidding("Ошибка"), status200},
		{"text/plain; charset=utf-7", "caf+AOk-", forbidding("café"), undecided},
		{"text/plain; charset=iso-2022-kr", "fine", requiring("fine"), status200},
		{"text/plain; charset=ibm037", "\x85\x99\x99", forbidding("err"), undecided},
		{"text/plain", "n\x00o\x00", forbidding("no"), undecided},
		{"application/json", "\"\x00n\x00o\x00\"\x00", forbidding("no"), undecided},
		{"application/json", "{\"a\":\"\xe9\"}", check.HTTP{JSON: []check.JSONAssertion{{Path: ".a", NotEquals: new("é")}}}, undecided},
	} {
		answered(t, typed(tc.contentType, tc.body), tc.HTTP).want(t, tc.want)
	}
}
