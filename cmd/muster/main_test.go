package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
)

func TestMain(m *testing.M) { testscript.Main(m, map[string]func(){"muster": main}) }

// shell runs muster in-process with its own environment variables.
type shell struct {
	t   *testing.T
	env map[string]string
}

func newShell(t *testing.T) *shell { return &shell{t, map[string]string{"HOME": t.TempDir()}} }

func (s *shell) environ() []string {
	var all []string
	for k, v := range s.env {
		all = append(all, k+"="+v)
	}
	return all
}

type result struct {
	status         int
	stdout, stderr string
}

func (s *shell) run(args ...string) result {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	var stdout, stderr bytes.Buffer
	env := cli.Env{Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr,
		Getenv: func(k string) string { return s.env[k] }, Environ: s.environ}
	status := cli.Run(ctx, newRoot(env), args, env)
	if ctx.Err() != nil {
		s.t.Fatalf("muster %s did not return", strings.Join(args, " "))
	}
	return result{status, stdout.String(), stderr.String()}
}

// ok runs a command that must succeed.
func (s *shell) ok(args ...string) string {
	s.t.Helper()
	a := s.run(args...)
	if a.status != 0 {
		s.t.Fatalf("muster %s: exit %d: %s", strings.Join(args, " "), a.status, a.stderr)
	}
	return a.stdout
}

func TestUsageErrorsExitWith2AndPointToHelp(t *testing.T) {
	s := newShell(t)
	for line, want := range map[string]string{
		"":            "a command is missing",
		"create -f x": `use "muster apply -f FILE"`,
		"--nope":      "unknown flag: --nope",
		"gett":        `did you mean "agent" or "get"?`,
		"coordinator": "--data-dir is required",
		"coordinator --data-dir d --lease-ttl 1s":                           "3s",
		"coordinator --data-dir d --metrics-auth no":                        "want required, except-health or none",
		"coordinator --data-dir d --pod-network host-gw":                    "want vxlan or direct",
		"coordinator --data-dir d --pod-access-from 10.0.0.1":               "want a network",
		"coordinator --data-dir d --pod-access-from fd00::/8":               "want an IPv4 network",
		"coordinator --data-dir d --allow-probe-host x":                     "want a network",
		"coordinator --data-dir d --pod-cidr 10.77.0.0":                     "want a network",
		"coordinator --data-dir d --pod-cidr 10.77.0.0/25":                  "must be a /8 to /24",
		"coordinator --data-dir d --log-level loud":                         "want debug",
		"coordinator --data-dir d --log-format xml":                         "want text or json",
		"agent --data-dir d --node n":                                       "--join is required",
		"agent --data-dir d --join h:1":                                     "--node is required",
		"agent --data-dir d --node n --join h:1 --images maybe":             "want run, ignore or refuse",
		"agent --data-dir d --node n --join h:1 --labels a":                 "want k=v",
		"agent --data-dir d --node n --join h:1 --system-reserved a=1":      "--system-reserved a=1: want cpu, memory or pid",
		"agent --data-dir d --node n --join h:1 --probe-cpu-warning 101":    "must be 0 to 100",
		"agent --data-dir d --node n --join h:1 --shutdown-grace-period 1h": "must be 0 to 20m",
		"agent --data-dir d --node n --join h:1 --probe-history-mib 3":      "must be 0 or 4 to 4096",
		"dev --nodes 0":                              "--nodes 0: want 1 to",
		"loadtest":                                   "a command is missing",
		"loadtest probe":                             `did you mean "probes"?`,
		"loadtest probes --kind udp":                 `kind "udp": want http, https, tcp, grpc, exec`,
		"loadtest probes --targets -1":               "targets -1: must be 1 to 200000",
		"loadtest probes --period 99ms":              "period 99ms: must be 100ms to 1h0m0s, or 0 for a closed loop",
		"loadtest probes --duration 1s --warmup 25h": "warm-up 25h0m0s: must be 0s to 24h0m0s",
		"loadtest probes --cores 4096":               "cores 4096: must be 0 to",
		"loadtest probes --runs 101":                 "runs 101: must be 1 to 100",
		"loadtest probes --address host:80":          "want an IP address with a port",
		"loadtest probes --kind tcp --failing 5":     "require kind http",
		"loadtest probes -o yaml":                    "-o yaml: unknown format",
		"loadtest fleet --agents 10001":              "agents 10001: must be 1 to 10000",
		"loadtest fleet --agents 10000 --pods 100":   "must be at most 1000000 probes",
		"loadtest fleet --duration 1ms":              "duration 1ms: must be 1s to 24h0m0s",
		"loadtest fleet --lost-percent 51":           "lost-percent 51: must be 0 to 50",
		"loadtest fleet --lost-percent -1":           "lost-percent -1: must be 0 to 50",
		"loadtest checks --agents 101":               "agents 101: must be 1 to 100",
		"loadtest checks --per-check 0":              "per-check 0: must be 1 to 1000",
		"loadtest checks --period 0":                 "period 0s: must be 1s to 1h",
		"loadtest target --kind exec":                "--kind exec: want",
		"loadtest target --kind tcp,tcp":             "without duplicates",
		"loadtest target --port 80":                  "--port requires a single --kind",
		"loadtest target --kind tcp --port 65536":    "--port 65536: must be 0 to 65535",
		"loadtest target --kind slow --delay 2m":     "--delay 2m0s: must be 0 to 1m",
		"dev --images never":                         "want run, ignore or refuse",
		"dev --ports 7":                              "want default or free",
		"dev cleanup":                                "--data-dir is required",
		"dev kill":                                   "accepts 1 arg(s)",
	} {
		a := s.run(strings.Fields(line)...)
		if a.status != 2 || !strings.Contains(a.stderr, want) || !strings.Contains(a.stderr, "--help") || a.stdout != "" {
			t.Errorf("%q: exit %d, %q, want 2 and %q", line, a.status, a.stderr, want)
		}
	}
}

func TestHelpAndCompletionPrintOutput(t *testing.T) {
	s := newShell(t)
	for _, line := range []string{
		"--help", "get -h", "exec --help", "probe history --help", "dev kill --help", "completion bash",
		"coordinator --help", "agent --help", "loadtest probes --help",
	} {
		if out := s.ok(strings.Fields(line)...); len(out) < 40 {
			t.Errorf("%s printed only %q", line, out)
		}
	}
}

func TestVersionFlagNeedsNoCluster(t *testing.T) {
	if got := newShell(t).ok("--version"); !strings.HasPrefix(got, "muster version ") {
		t.Errorf("got %q", got)
	}
}

func TestEveryCommandHasAnExample(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, below := range c.Commands() {
			walk(below)
		}
		if c.HasSubCommands() && c.Name() != "dev" || !c.Runnable() || c.Hidden {
			return
		}
		if c.Example == "" {
			t.Errorf("%s --help has no Example", c.CommandPath())
		}
		for line := range strings.Lines(c.Example) {
			if !strings.HasPrefix(line, "  ") {
				t.Errorf("%s: the example %q is not indented by two spaces", c.CommandPath(), line)
			}
		}
		if !strings.Contains(c.Example, c.CommandPath()+" ") && !strings.HasSuffix(c.Example, c.CommandPath()) &&
			!strings.Contains(c.Example, c.CommandPath()+"\n") {
			t.Errorf("%s: the example does not use the command:\n%s", c.CommandPath(), c.Example)
		}
	}
	walk(newRoot(cli.Env{Getenv: func(string) string { return "" }}))
}

// The examples are parsed but not run.
func TestExamplesUseExistingFlags(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, below := range c.Commands() {
			walk(below)
		}
		for line := range strings.Lines(c.Example) {
			line, _, _ = strings.Cut(strings.TrimSpace(line), " #")
			for part := range strings.SplitSeq(line, "|") {
				words := strings.Fields(part)
				for len(words) > 0 && strings.Contains(words[0], "=") {
					words = words[1:]
				}
				if len(words) == 0 || words[0] != "muster" {
					continue
				}
				root := newRoot(cli.Env{Getenv: func(string) string { return "" }})
				found, rest, err := root.Find(words[1:])
				if err != nil {
					t.Errorf("%s: %v", line, err)
					continue
				}
				if err := found.ParseFlags(rest); err != nil {
					t.Errorf("%s: %v", line, err)
				}
			}
		}
	}
	walk(newRoot(cli.Env{Getenv: func(string) string { return "" }}))
}

func TestServerSettingsPrecedence(t *testing.T) {
	s := newShell(t)
	file := filepath.Join(t.TempDir(), "c.yaml")
	if err := os.WriteFile(file, []byte("lease-ttl: 7s\nagent-grace: 8s\nname: from-file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.env["MUSTER_COORDINATOR_AGENT_GRACE"] = "9s"
	out := s.ok("coordinator", "--name", "from-flag", "--config-file", file, "--print-config")
	for _, want := range []string{
		"lease-ttl 7s file " + file, "agent-grace 9s environment MUSTER_COORDINATOR_AGENT_GRACE", "name from-flag flag", "listen :7700 default",
	} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("--print-config lacks %q:\n%s", want, out)
		}
	}
	s.env = map[string]string{"MUSTER_AGENT_TOKEN": "muster:v1:secret"}
	if out := s.ok("agent", "--print-config"); strings.Contains(out, "muster:v1") {
		t.Errorf("--print-config shows the token:\n%s", out)
	}
	s.env = map[string]string{"MUSTER_AGENT_TOKN": "x"}
	if a := s.run("agent"); a.status != 2 || !strings.Contains(a.stderr, "MUSTER_AGENT_TOKN") {
		t.Errorf("a misspelt variable: %+v", a)
	}
}
