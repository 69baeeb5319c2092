package main

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/version"
)

func rootWithoutEnv() *cobra.Command {
	return newRoot(cli.Env{Getenv: func(string) string { return "" }})
}

func TestCommandReferenceIsUpToDate(t *testing.T) {
	var index, sections bytes.Buffer
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Example != "" {
			fmt.Fprintf(&index, "| [`%s`](#%s) | %s |\n", c.CommandPath(), strings.ReplaceAll(c.CommandPath(), " ", "-"), c.Short)
			fmt.Fprintf(&sections, "\n## %s\n\n```text\n%s\n\nUsage:\n  %s\n\nExamples:\n%s\n", c.CommandPath(), cmp.Or(c.Long, c.Short),
				c.UseLine(), c.Example)
			if c.HasAvailableFlags() {
				cli.HideBoolValues(c.Flags())
				fmt.Fprintf(&sections, "\nFlags:\n%s", c.Flags().FlagUsagesWrapped(130))
			}
			sections.WriteString("```\n")
		}
		for _, below := range c.Commands() {
			if !below.Hidden {
				walk(below)
			}
		}
	}
	walk(rootWithoutEnv())
	compareGenerated(t, "../../docs/reference/commands.md", fmt.Appendf(nil, "# Commands\n\n"+
		"This page has the text of `muster COMMAND --help`. `go test ./cmd/muster -update` generates it. The exit status is 0 for\n"+
		"success, 1 for a failure and 2 for a wrong command line.\n\n| command | purpose |\n|---|---|\n%s%s", &index, &sections))
}

func TestComposeFileUsesThisVersionAndExistingFlags(t *testing.T) {
	text, err := os.ReadFile("../../deploy/compose.yaml")
	var file struct {
		Services map[string]struct {
			Image   string
			Command []string
		}
	}
	if err := cmp.Or(err, yaml.Unmarshal(text, &file)); err != nil || len(file.Services) == 0 {
		t.Fatal(err, file)
	}
	for name, s := range file.Services {
		cmd, rest, err := rootWithoutEnv().Find(s.Command)
		if err := cmp.Or(err, cmd.ParseFlags(rest)); err != nil || s.Image != "muster:${MUSTER_VERSION:-"+version.Version+"}" {
			t.Errorf("%s has the image %s, and its command gives %v", name, s.Image, err)
		}
	}
}

func TestREADMEIsShort(t *testing.T) {
	text, err := os.ReadFile("../../README.md")
	if lines, words := bytes.Count(text, []byte("\n")), len(bytes.Fields(text)); err != nil || lines > 150 || words > 800 {
		t.Errorf("%d lines and %d words, %v", lines, words, err)
	}
}
