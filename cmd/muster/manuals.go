//go:build manuals

package main

import (
	"errors"
	"log"
	"os"

	"github.com/spf13/cobra/doc"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/version"
)

// main writes the man pages and the shell completions. Its argument is a directory that has the
// subdirectories man and completions. "make release" builds this variant with the tag "manuals", so
// that the real binary does not link the generator of man pages.
func main() {
	root := newRoot(cli.Env{Getenv: func(string) string { return "" }})
	dir := os.Args[1]
	root.DisableAutoGenTag = true
	err := errors.Join(
		doc.GenManTree(root, &doc.GenManHeader{Manual: "muster manual", Source: "muster " + version.Version}, dir+"/man"),
		root.GenBashCompletionFileV2(dir+"/completions/muster.bash", true),
		root.GenZshCompletionFile(dir+"/completions/_muster"),
		root.GenFishCompletionFile(dir+"/completions/muster.fish", true))
	if err != nil {
		log.Fatal(err)
	}
}
