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

func TestHelpListsEachCommandUnderAJob(t *testing.T) {
	for _, cmd := range rootWithoutEnv().Commands() {
		// cobra lists "version" with its own commands "help" and "completion".
		if cmd.GroupID == "" && cmd.Name() != "version" {
			t.Errorf("add %q to helpSections", cmd.Name())
		}
	}
}

// pflag 1.1.0 prints a bool flag as --name[=true|false]; see its FlagUsagesWrapped.
func TestHelpShowsBoolFlagsWithoutValues(t *testing.T) {
	root := rootWithoutEnv()
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		cmd.InitDefaultHelpFlag()
		if text := cmd.UsageString(); strings.Contains(text, "true|false") || strings.Contains(text, "(default false)") {
			t.Errorf("%s:\n%s", cmd.CommandPath(), text)
		}
		for _, child := range cmd.Commands() {
			walk(child)
		}
	}
	walk(root)
}
