// Apidoc writes the Markdown reference of the package muster.v1. It reads a descriptor set with comments. "make gen" runs it as
//
//	buf build -o - | apidoc > docs/api-reference.md
package main

import (
	_ "embed"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"text/template"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

//go:embed reference.tmpl
var reference string

// cell escapes the characters that Markdown would interpret in a table.
var cell = strings.NewReplacer("|", `\|`, "<", `\<`, "*", `\*`, "[", `\[`)

func main() {
	var set descriptorpb.FileDescriptorSet
	in, err := io.ReadAll(os.Stdin)
	check(err)
	check(proto.Unmarshal(in, &set))
	plugin, err := protogen.Options{}.New(&pluginpb.CodeGeneratorRequest{ProtoFile: set.File})
	check(err)
	files := slices.DeleteFunc(plugin.Files, func(f *protogen.File) bool { return f.Desc.Package() != "muster.v1" })
	slices.SortFunc(files, func(a, b *protogen.File) int { return strings.Compare(a.Desc.Path(), b.Desc.Path()) })
	check(template.Must(template.New("").Funcs(template.FuncMap{
		"text": func(c protogen.CommentSet) string {
			return cell.Replace(strings.Join(strings.Fields(string(c.Leading)), " "))
		},
		"lower": strings.ToLower,
	}).Parse(reference)).Execute(os.Stdout, files))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
