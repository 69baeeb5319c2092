// Apidoc is a protoc plugin that writes api-reference.md, the Markdown reference of the package
// muster.v1. "make gen" runs it.
package main

import (
	_ "embed"
	"slices"
	"strings"
	"text/template"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/types/pluginpb"
)

//go:embed reference.tmpl
var reference string

// cell escapes the characters that Markdown would interpret in a table.
var cell = strings.NewReplacer("|", `\|`, "<", `\<`, "*", `\*`, "[", `\[`)

func text(c protogen.CommentSet) string {
	return cell.Replace(strings.Join(strings.Fields(string(c.Leading)), " "))
}

func main() {
	protogen.Options{}.Run(func(p *protogen.Plugin) error {
		p.SupportedFeatures = uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL)
		files := slices.DeleteFunc(slices.Clone(p.Files), func(f *protogen.File) bool { return f.Desc.Package() != "muster.v1" })
		slices.SortFunc(files, func(a, b *protogen.File) int { return strings.Compare(a.Desc.Path(), b.Desc.Path()) })
		page := template.Must(template.New("").Funcs(template.FuncMap{"text": text, "lower": strings.ToLower}).Parse(reference))
		return page.Execute(p.NewGeneratedFile("api-reference.md", ""), files)
	})
}
