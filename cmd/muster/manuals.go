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

// main writes the man pages and the shell completions to the directories man and completions in its argument. "make release" builds it
// with the tag "manuals", which keeps the generator of man pages out of muster.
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
