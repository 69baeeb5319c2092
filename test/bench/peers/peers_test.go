package peers

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/loadtest/probes"
)

func init() {
	runtime.LockOSThread() // Children must run on the main thread
}

// TestMain runs the tests. The tests also start this binary in place of muster, this command and
// blackbox_exporter.
func TestMain(m *testing.M) {
	ctx, args := context.Background(), strings.Join(os.Args[1:], " ")
	var err error
	switch {
	case args == "loadtest engine":
		err = probes.RunEngine(ctx, os.Stdin, os.Stdout)
	case strings.HasPrefix(args, "agent "):
		agent := server.AgentCommand(cli.ProcessEnv())
		agent.SetArgs(os.Args[2:])
		err = agent.ExecuteContext(ctx)
	case strings.HasPrefix(args, "loadtest target --kind "):
		err = probes.RunTargets(ctx, []probes.Target{{Kind: os.Args[4], CAFile: os.Args[6]}}, os.Stdin, os.Stdout)
	case Children[args] != nil:
		err = Children[args](ctx, os.Stdin, os.Stdout)
	case args == "--version" || strings.HasPrefix(args, "--config.file"):
		err = fakeExporter(os.Args[1:])
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func TestCommandOmitsLocalPaths(t *testing.T) {
	for want, args := range map[string]string{
		"make bench NAME=peers": "--write docs/reference/performance.md",
		"make bench NAME=peers ARGS='--loads http:10:1s --rounds 2'": "--write=x --loads http:10:1s --blackbox /opt/b --rounds 2 " +
			"--muster m --kubelet=k",
		"make bench NAME=peers ARGS='--quick'": "--write x --quick",
		"make bench NAME=checks":               "--checks --blackbox-current b --write x",
	} {
		if got := command(strings.Fields(args)); got != want {
			t.Errorf("%s: %s, want %s", args, got, want)
		}
	}
}

func TestRejectsInvalidArgumentsBeforeMeasuring(t *testing.T) {
	document := filepath.Join(t.TempDir(), "performance.md")
	if err := os.WriteFile(document, []byte("no place\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, args := range map[string]string{
		"only flags": "quick", "be combined": "--quick --rounds 3", "load \"x\"": "--loads x",
		"rounds 0": "--rounds 0", "nowhere": "--muster /nowhere",
		"want one line": "--write " + document, "no such file": "--write " + document + ".not", "unknown flag": "--fast",
	} {
		if err := Run(t.Context(), strings.Fields(args), io.Discard, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want it to say %q", args, err, want)
		}
	}
}
