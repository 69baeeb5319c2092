// Protogen writes the standard methods of a kind, and their messages, into the kind's .proto file.
// It replaces the text between each line "+generate" and the next line "+end", and leaves the rest
// as it is:
//
//	service KINDService {
//	  // +generate methods KIND PLURAL
//	  // +end
//	}
//
//	// +generate messages KIND PLURAL FILTER
//	// +end
//
// FILTER is the name of the message that filters the objects in List and Watch. Several kinds in
// one file may share this message.
// Protogen generates it unless the file defines it further up.
//
// The services get no files of their own, because languages such as Python name their modules after
// the files. A service can also have further methods this way, and protobuf can't spread a service
// over two files.
//
// "make gen" runs protogen as
//
//	protogen FILE...
package main

import (
	_ "embed"
	"errors"
	"fmt"
	"log"
	"os"
	"regexp"
	"strings"
	"text/template"
)

//go:embed service.tmpl
var serviceTemplate string

var (
	templates = template.Must(template.New("").Funcs(template.FuncMap{"snake": snakeCase}).Parse(serviceTemplate))
	directive = regexp.MustCompile(`^// \+generate (methods|messages) (\w+) (\w+) ?(\w*)$`)
	wordStart = regexp.MustCompile(`([a-z0-9])([A-Z])`)
)

func snakeCase(name string) string {
	return strings.ToLower(wordStart.ReplaceAllString(name, "${1}_$2"))
}

func main() {
	for _, file := range os.Args[1:] {
		if err := generate(file); err != nil {
			log.Fatalf("%s: %v", file, err)
		}
	}
}

func generate(file string) error {
	source, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var out strings.Builder
	isGenerated := false
	for line := range strings.Lines(string(source)) {
		text := strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(text, "// +generate"):
			m := directive.FindStringSubmatch(text)
			if m == nil || isGenerated {
				return fmt.Errorf(`%q is invalid, or "// +end" is missing before it`, text)
			}
			isGenerated = true
			out.WriteString(line)
			indent, _, _ := strings.Cut(line, "//")
			fmt.Fprintln(&out, indent+`// "make gen" overwrites the lines up to +end. Their source is internal/tools/protogen.`)
			hasFilter := strings.Contains(out.String(), "message "+m[4]+" ")
			values := map[string]any{"Name": m[2], "Plural": m[3], "Filter": m[4], "DefineFilter": !hasFilter}
			if err := templates.ExecuteTemplate(&out, m[1], values); err != nil {
				return err
			}
			out.WriteString("\n")
		case text == "// +end":
			isGenerated = false
			out.WriteString(line)
		case !isGenerated:
			out.WriteString(line)
		}
	}
	if isGenerated {
		return errors.New(`the last "// +end" is missing`)
	}
	return os.WriteFile(file, []byte(out.String()), 0o644)
}
