package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
)

func TestOnMacOSEachCommandExistsOrSaysThatItNeedsLinux(t *testing.T) {
	var stderr strings.Builder
	env := cli.Env{Stderr: &stderr, Getenv: func(string) string { return "" }}
	var walk func(*cobra.Command)
	walk = func(onLinux *cobra.Command) {
		if onLinux.Hidden {
			return
		}
		for _, child := range onLinux.Commands() {
			walk(child)
		}
		words := strings.Fields(onLinux.CommandPath())[1:]
		root := rootWith(env, refusingCommands())
		if onMacOS, _, _ := root.Find(words); onMacOS.Short == onLinux.Short {
			return
		}
		stderr.Reset()
		status := cli.Run(t.Context(), root, append(words, "--data-dir", "a", "b"), env)
		if status != cli.ExitFailed || !strings.Contains(stderr.String(), "needs Linux") {
			t.Errorf("%s: exit status %d: %s", onLinux.CommandPath(), status, &stderr)
		}
	}
	walk(newRoot(env))
}
