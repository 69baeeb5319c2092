package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/config"
)

var update = flag.Bool("update", false, "rewrite the config files in deploy/, and docs/reference/commands.md")

// A configFile describes an example file in deploy/. The file sets the name-value pairs in
// configFile.given. All other settings are commented out.
type configFile struct {
	command string
	head    string
	given   [][2]string
}

var configFiles = []configFile{
	{
		"coordinator",
		"Settings for \"muster coordinator --config-file\". The keys are flag names. Commented-out lines show the defaults.\n" +
			"Environment variables (MUSTER_COORDINATOR_LISTEN for listen) override this file, and flags override both. " +
			"Unknown keys are errors. Add --print-config to see the effective settings and their sources.\n" +
			"Files in coordinator.yaml.d override this file too. \"muster join\" sets join there.\n" +
			"To get alerts, set notify and heartbeat, restart the coordinator, and run \"muster notify test\". " +
			"Their URLs are secrets, so put them into a file there that only the user muster can read. See docs/guides/alerts.md.",
		[][2]string{{"data-dir", "/var/lib/muster/coordinator"}},
	},
	{
		"agent",
		"Settings for \"muster agent --config-file\". The keys are flag names. Commented-out lines show the defaults.\n" +
			"Environment variables (MUSTER_AGENT_NODE for node) override this file, and flags override both. " +
			"Unknown keys are errors. Add --print-config to see the effective settings and their sources.\n" +
			"Files in agent.yaml.d override this file too. \"muster init\" and \"muster join\" set node and join there.",
		[][2]string{{"data-dir", "/var/lib/muster/agent"}},
	},
	{
		"ui",
		"Settings for \"muster ui --config-file\". The keys are flag names. Commented-out lines show the defaults.\n" +
			"For a public status page, set public and selector, and remove token-file. See docs/guides/status-page.md.",
		[][2]string{{"config", "/var/lib/muster/ui/client.yaml"}, {"token-file", "/var/lib/muster/ui/token"}},
	},
}

func (f configFile) path() string {
	return filepath.Join("..", "..", "deploy", f.command+".yaml")
}

// settings returns a fresh set of the command's flags.
func (f configFile) settings() (*pflag.FlagSet, *config.Settings) {
	flags := pflag.NewFlagSet(f.command, pflag.ContinueOnError)
	cmd, _, _ := newRoot(cli.ProcessEnv()).Find([]string{f.command})
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "config-file" && flag.Name != "print-config" && !flag.Hidden { // config.Add below declares these two flags again
			flags.AddFlag(flag)
		}
	})
	return flags, config.Add(f.command, flags)
}

func TestConfigFilesAreUpToDate(t *testing.T) {
	for _, f := range configFiles {
		var want bytes.Buffer
		f.write(&want)
		compareGenerated(t, f.path(), want.Bytes())
	}
}

// compareGenerated fails if a generated file has another content. With -update, it rewrites the
// file instead.
func compareGenerated(t *testing.T, path string, want []byte) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, want, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is stale: run go test ./cmd/muster -update (%v)", path, err)
	}
}

var commentedOut = regexp.MustCompile(`(?m)^#([a-z][a-z0-9-]*: )`)

func TestConfigFilesAreValidWithDefaultsUncommented(t *testing.T) {
	for _, f := range configFiles {
		text, err := os.ReadFile(f.path())
		if err != nil {
			t.Fatal(err)
		}
		full := commentedOut.ReplaceAll(text, []byte("$1"))
		given := map[string]bool{}
		for _, g := range f.given {
			given[g[0]] = true
		}
		for name, content := range map[string][]byte{"as it is": text, "all in force": full} {
			path := filepath.Join(t.TempDir(), "config.yaml")
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
			flags, settings := f.settings()
			if err := flags.Parse([]string{"--config-file", path}); err != nil {
				t.Fatal(err)
			}
			if err := settings.Resolve(nil); err != nil {
				t.Errorf("%s, %s: %v", f.command, name, err)
				continue
			}
			flags.VisitAll(func(flag *pflag.Flag) {
				if flag.Name == "config-file" || flag.Name == "print-config" {
					return
				}
				fromFile := strings.HasPrefix(settings.Source(flag.Name), "file ")
				if want := given[flag.Name] || name == "all in force"; fromFile != want {
					t.Errorf("%s, %s: %s is from %s", f.command, name, flag.Name, settings.Source(flag.Name))
				}
				if !given[flag.Name] && flag.Value.String() != flag.DefValue {
					t.Errorf("%s, %s: %s is %q, its default %q", f.command, name, flag.Name, flag.Value, flag.DefValue)
				}
			})
		}
	}
}

func TestServersAcceptConfigFiles(t *testing.T) {
	for _, f := range configFiles {
		var out, problems bytes.Buffer
		w := cli.Env{Stdout: &out, Stderr: &problems, Getenv: func(string) string { return "" }, Environ: func() []string { return nil }}
		if status := cli.Run(t.Context(), newRoot(w), []string{f.command, "--config-file", f.path(), "--print-config"}, w); status != 0 {
			t.Errorf("%s: status %d: %s", f.command, status, &problems)
		}
		want := map[string]bool{}
		for _, g := range f.given {
			want[g[0]] = false
		}
		for line := range strings.Lines(out.String()) {
			if fields := strings.Fields(line); slices.Contains(fields, "file") {
				want[fields[0]] = true
			}
		}
		for _, name := range slices.Sorted(maps.Keys(want)) {
			if !want[name] {
				t.Errorf("%s: %s is not from the file:\n%s", f.command, name, &out)
			}
		}
	}
}

// write generates the example file from the flags and their help texts. The settings in f.given
// come first. All other settings follow as comments.
func (f configFile) write(w io.Writer) {
	flags, _ := f.settings()
	comment(w, f.head)
	done := map[string]bool{"config-file": true, "print-config": true}
	for _, g := range f.given {
		done[g[0]] = true
		fmt.Fprintln(w)
		comment(w, flags.Lookup(g[0]).Usage)
		fmt.Fprintf(w, "%s: %s\n", g[0], g[1])
	}
	flags.VisitAll(func(flag *pflag.Flag) {
		if !done[flag.Name] {
			fmt.Fprintln(w)
			comment(w, flag.Usage)
			fmt.Fprintf(w, "#%s: %s\n", flag.Name, exampleValue(flag))
		}
	})
}

// comment writes text as a YAML comment, wrapped at 100 columns.
func comment(w io.Writer, text string) {
	for paragraph := range strings.SplitSeq(text, "\n") {
		line := "#"
		for word := range strings.FieldsSeq(paragraph) {
			if len(line)+1+len(word) > 100 {
				fmt.Fprintln(w, line)
				line = "#"
			}
			line += " " + word
		}
		fmt.Fprintln(w, line)
	}
}

// exampleValue returns a flag's default as YAML.
func exampleValue(f *pflag.Flag) string {
	if many, ok := f.Value.(pflag.SliceValue); ok {
		var quoted []string
		for _, v := range many.GetSlice() {
			quoted = append(quoted, strconv.Quote(v))
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	}
	switch kind := f.Value.Type(); {
	case kind == "string":
		return strconv.Quote(f.DefValue)
	default:
		return f.DefValue
	}
}
