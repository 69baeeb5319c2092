package handler

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// publicDir returns a directory that the user of plugins can use.
func publicDir(t *testing.T) string {
	dir := must(os.MkdirTemp("/tmp", "plugins"))
	t.Cleanup(func() { os.RemoveAll(dir) })
	return must(dir, os.Chmod(dir, 0o777))
}

// withPlugin returns a check from a node whose only plugin is the program at path.
func withPlugin(t *testing.T, path string, args ...string) testCheck {
	dir, name := publicDir(t), filepath.Base(path)
	must(0, os.Symlink(path, filepath.Join(dir, name)))
	c := testCheck{target: "exec://127.0.0.1", node: newNode(Config{PluginDir: dir, Allow: []string{}})} // the rules don't apply
	c.Exec = &check.Exec{Command: append([]string{name}, args...)}
	return c
}

func withScript(t *testing.T, script string) testCheck { return withPlugin(t, "/bin/sh", "-c", script) }

func TestPluginsExitCodeDecides(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		`printf 'OK - fine | time=1s\nmore\n'`: "ok: exit status 0: OK - fine",
		"echo WARNING; exit 1":                 "warning Exit: exit status 1: WARNING",
		"echo CRITICAL >&2; exit 2":            "Exit: exit status 2: CRITICAL",
		"echo UNKNOWN; exit 3":                 "errored: exit status 3: UNKNOWN",
		"exit 127":                             "errored: exit status 127",
		"kill -TERM $$":                        "errored: signal: terminated",
		"yes | head -c 5000000":                "ok: exit status 0: y",
	} {
		withScript(t, script).want(t, want)
	}
}

func TestCommandFailsWithEveryExitStatusButZero(t *testing.T) {
	t.Parallel()
	command := func(script string) testCheck {
		c := withScript(t, script)
		c.Exec.ExitCodes = check.ExitCodesCommand
		return c
	}
	for script, want := range map[string]string{
		`printf 'a | b\nmore\n'`:    "ok: exit status 0: a | b",
		"id -u":                     fmt.Sprint("ok: exit status 0: ", cmp.Or(os.Geteuid(), nobody)),
		"exit 1":                    "Exit: exit status 1",
		"echo WARNING; exit 1":      "Exit: exit status 1: WARNING",
		"echo usage: x >&2; exit 2": "Exit: exit status 2: usage: x",
		"echo inactive; exit 3":     "Exit: exit status 3: inactive",
		"exit 255":                  "Exit: exit status 255",
		"kill -TERM $$":             "Exit: signal: terminated",
	} {
		command(script).want(t, want)
	}
	missing := command("")
	missing.Exec.Command = []string{"true"}
	missing.want(t, "errored: start the plugin true of --check-plugins: no such file or directory")
}

// Python 3.11 exits with 1 for an uncaught exception, and with 2 for a wrong flag. dash 0.5 and
// bash 5.2 exit with 2 for a syntax error, Perl 5.36 for a missing module, and Go for a panic.
func TestBrokenPluginIsErrored(t *testing.T) {
	t.Parallel()
	const broken, traceback = "errored: the plugin gave no result: exit status ", "Traceback (most recent call last):\n"
	for _, tc := range []struct{ stdout, stderr, code, want string }{
		{"", "", "1", broken + "1"},
		{"\n", traceback + strings.Repeat("  File x\n", 5000) + "ImportError: a | b\n", "1", broken + "1: ImportError: a | b"},
		{"connecting\n", traceback + "KeyError: 1\n", "1", broken + "1: KeyError: 1"},
		{"", "usage: check [-h]\ncheck: error: no -x\n", "2", broken + "2: check: error: no -x"},
		{"", "Can't locate A.pm in @INC\nBEGIN failed\n", "2", broken + "2: BEGIN failed"},
		{"", "panic: nil\n\ngoroutine 1 [running]:\nmain.go:3\n", "2", broken + "2: main.go:3"},
		{"WARNING: retried\n", traceback, "1", "warning Exit: exit status 1: WARNING: retried"},
		{"no connection\n", traceback, "2", "Exit: exit status 2: no connection"},
		{"", "CRITICAL: disk usage: 99%\n", "2", "Exit: exit status 2: CRITICAL: disk usage: 99%"},
		{"", "", "2", "Exit: exit status 2"},
		{"OK\n", "DeprecationWarning\n", "0", "ok: exit status 0: OK"},
	} {
		withPlugin(t, "/bin/sh", "-c", `printf %s "$1" >&2; printf %s "$0"; exit $2`, tc.stdout, tc.stderr, tc.code).want(t, tc.want)
	}
	withScript(t, "if then").want(t, broken+"2: …")
}

// check_http of monitoring-plugins 2.3.3 exits with 1 for status 404, with 2 for status 500 and for
// a refusal, and with 3 for a wrong flag. We saw that in a trial, and the project's development
// guidelines define the codes.
func TestMonitoringPluginsGiveAllOutcomes(t *testing.T) {
	testenv.Slow(t, "starts real plugins")
	t.Parallel()
	plugin := program(t, "/usr/lib/nagios/plugins/check_http")
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:]))) })
	port := func(address string) string { return " -p " + named("", address)[1:] }
	for args, want := range map[string]string{
		"-u /200" + port(address): "ok: exit status 0: HTTP OK: HTTP/1.0 200 OK - … response time",
		"-u /301" + port(address): "ok: exit status 0: HTTP OK: HTTP/1.0 301 …",
		"-u /404" + port(address): "warning Exit: exit status 1: HTTP WARNING: HTTP/1.0 404 …",
		"-u /500" + port(address): "Exit: exit status 2: HTTP CRITICAL: HTTP/1.0 500 …",
		port(closedPort(t)):       "Exit: exit status 2: …Connection refused",
		"--no-such-flag":          "errored: exit status 3: …",
	} {
		withPlugin(t, plugin, strings.Fields("-I $(TARGET) "+args)...).want(t, want)
	}
}

func TestPluginRunsWithoutRootShellOrAgentsEnvironment(t *testing.T) {
	t.Parallel()
	withScript(t, "id -u").want(t, fmt.Sprint("ok: exit status 0: ", cmp.Or(os.Geteuid(), nobody)))
	if os.Geteuid() == 0 {
		withScript(t, "echo $(id -G) $(grep CapEff /proc/self/status)").want(t, "ok: exit status 0: 65534 CapEff: 0000000000000000")
	}
	withPlugin(t, "/bin/echo", "host=$(TARGET)", "$(id)", "*;").want(t, "ok: exit status 0: host=127.0.0.1 $(id) *;")
	withPlugin(t, "/usr/bin/env", "-0").want(t, "ok: exit status 0: PATH=/usr/local/bin:/usr/bin:/bin LC_ALL=C")
}

func TestPluginIsTheFirstChoiceOfTheOOMKiller(t *testing.T) {
	t.Parallel()
	withScript(t, "until grep -x 1000 /proc/$$/oom_score_adj; do sleep 0.01; done").want(t, "ok: exit status 0: 1000")
}

func TestPluginMustBeInPluginDirectory(t *testing.T) {
	t.Parallel()
	c := withScript(t, "")
	if !slices.Contains(c.node.Supported(), check.HandlerExec) || slices.Contains(newNode(Config{}).Supported(), check.HandlerExec) {
		t.Error("only a node with a plugin directory must support exec")
	}
	const refused = "errored: the command must be the name of a file in the agent's --check-plugins"
	c.from(newNode(Config{})).want(t, refused)
	for name, want := range map[string]string{
		"/bin/true": refused, "../../bin/true": refused,
		"true": "errored: start the plugin true of --check-plugins: no such file or directory",
	} {
		c.Exec.Command = []string{name}
		c.want(t, want)
	}
}

func TestPluginLeavesNoProcessBehind(t *testing.T) {
	t.Parallel()
	for rest, want := range map[string]string{"wait": "Timeout: plugin: timed out after …", "exit": "ok: exit status 0"} {
		var pid []byte
		file := filepath.Join(publicDir(t), "pid")
		c := withScript(t, "trap '' TERM; sleep 600 >/dev/null 2>&1 & echo $! >"+file+"; "+rest)
		for c.Timeout = 100 * time.Millisecond; c.Timeout < patience; c.Timeout *= 4 { // a busy machine starts the script late
			r := c.run()
			pid, _ = os.ReadFile(file)
			if len(pid) > 0 && fits(r, want) {
				break
			}
		}
		if c.Timeout >= patience {
			t.Fatalf("%s: no attempt gave %s", rest, want)
		}
		waitFor(t, "the end of the plugin's child", func() bool {
			stat, err := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/stat")
			return err != nil || strings.Contains(string(stat), ") Z ")
		})
	}
}

func TestPluginsWaitBeforeTheirClockStarts(t *testing.T) {
	t.Parallel()
	c := withScript(t, "")
	c.node.plugins.TryAcquire(maxPlugins)
	done := make(chan *check.Attempt)
	go func() { done <- c.run() }()
	time.Sleep(50 * time.Millisecond) // the attempt must not start
	freed := time.Now()
	c.node.plugins.Release(1)
	if r := wantResult(t, <-done, "ok: exit status 0"); r.Time.Before(freed) || !c.node.plugins.TryAcquire(1) {
		t.Errorf("the attempt began %v after a place was free, or has kept it", r.Time.Sub(freed))
	}
}
