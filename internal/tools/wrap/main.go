// Wrap breaks the comments of the hand-written Go and .proto files below the current directory at
// 100 columns. With -check, it only names the files that it would change, and fails if there are
// any.
//
// It changes no word, and keeps each line break that follows a sentence. List items keep their
// indentation. It leaves out indented examples, tables, headings, directives, and comments that
// follow code on their line.
package main

import (
	"flag"
	"go/parser"
	"go/token"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const maxColumns, tabColumns = 100, 4

var (
	// firstLine matches the start of a paragraph or a list item, in the form that gofmt gives them.
	firstLine = regexp.MustCompile(`^(\s*//)( {1,3}(?:-|\d+\.) | | {5})(\S.*)$`)
	// verbatim matches the text of a heading, a table, a link definition or a directive.
	verbatim = regexp.MustCompile(`^(# |\||\[.*\]: |goverter:)|\S {2,}\S`)
	// marker matches a word that would have a meaning at the start of a line.
	marker        = regexp.MustCompile(`^([-+*#|]|\d+[.)]|Deprecated:|Output:)$|^(go:|goverter:|nolint|\+build)`)
	generated     = regexp.MustCompile(`(?m)^// Code generated .* DO NOT EDIT\.$`)
	generatedPart = regexp.MustCompile(`(?s)// \+generate.*?// \+end`)
	sentenceEnd   = regexp.MustCompile(`[.?]["')]?$`)
)

func main() {
	check := flag.Bool("check", false, "change nothing, and fail if a comment is too wide")
	flag.Parse()
	log.SetFlags(0)
	var changed []string
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		isIgnored := strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata"
		if d.IsDir() && isIgnored {
			return fs.SkipDir
		}
		if ext := filepath.Ext(path); ext != ".go" && ext != ".proto" {
			return nil
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		wrapped, err := wrapFile(path, string(source))
		if err != nil || wrapped == string(source) {
			return err
		}
		changed = append(changed, path)
		if *check {
			return nil
		}
		return os.WriteFile(path, []byte(wrapped), 0o644)
	})
	if err != nil {
		log.Fatal(err)
	}
	if *check && len(changed) > 0 {
		log.Fatalf("these files have comments of more than %d columns: run \"make fmt\"\n%s", maxColumns, strings.Join(changed, "\n"))
	}
}

func wrapFile(path, source string) (string, error) {
	if generated.MatchString(source) {
		return source, nil
	}
	if filepath.Ext(path) == ".proto" {
		return wrapProto(source), nil
	}
	lines := strings.Split(source, "\n")
	// A raw string of Go may have lines that look like comments.
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, path, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return "", err
	}
	for _, group := range slices.Backward(file.Comments) {
		if strings.HasPrefix(group.Text(), "Output:") {
			continue
		}
		from := positions.Position(group.Pos()).Line - 1
		to := positions.Position(group.End()).Line
		lines = slices.Replace(lines, from, to, wrapComment(lines[from:to])...)
	}
	return strings.Join(lines, "\n"), nil
}

// wrapProto leaves out the parts of a file that protogen writes.
func wrapProto(source string) string {
	if part := generatedPart.FindStringIndex(source); part != nil {
		from, to := part[0], part[1]
		return wrapProto(source[:from]) + source[from:to] + wrapProto(source[to:])
	}
	return strings.Join(wrapComment(strings.Split(source, "\n")), "\n")
}

// wrapComment fills each run of lines that has one that is too wide. A run ends where a sentence
// ends at the end of a line.
func wrapComment(lines []string) (wrapped []string) {
	for len(lines) > 0 {
		prefix, hanging, text := splitLine(lines[0])
		length := 1
		for text != "" && length < len(lines) && !sentenceEnd.MatchString(text) {
			nextPrefix, _, nextText := splitLine(lines[length])
			if nextPrefix != hanging {
				break
			}
			text += " " + nextText
			length++
		}
		run := lines[:length]
		if text != "" && slices.ContainsFunc(run, isTooWide) {
			run = fill(prefix, hanging, text)
		}
		wrapped = append(wrapped, run...)
		lines = lines[length:]
	}
	return wrapped
}

// splitLine returns the prefix of a line, the prefix of a line that continues it, and its text. All
// are empty if the line is not prose.
func splitLine(line string) (prefix, hanging, text string) {
	match := firstLine.FindStringSubmatch(line)
	if match == nil || verbatim.MatchString(match[3]) {
		return "", "", ""
	}
	slashes, indent := match[1], match[2]
	return slashes + indent, slashes + strings.Repeat(" ", len(indent)), match[3]
}

func fill(prefix, hanging, text string) []string {
	var words []string
	for word := range strings.FieldsSeq(text) {
		if len(words) > 0 && marker.MatchString(word) {
			words[len(words)-1] += " " + word
		} else {
			words = append(words, word)
		}
	}
	var lines []string
	line := prefix + words[0]
	for _, word := range words[1:] {
		if isTooWide(line + " " + word) {
			lines = append(lines, line)
			line = hanging + word
		} else {
			line += " " + word
		}
	}
	return append(lines, line)
}

func isTooWide(line string) bool {
	return utf8.RuneCountInString(line)+(tabColumns-1)*strings.Count(line, "\t") > maxColumns
}
