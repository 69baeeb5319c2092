package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

// root returns the directory that contains the project's README and docs.
func root() string { return cmp.Or(os.Getenv("MUSTER_ROOT"), filepath.Join("..", "..")) }

// example is a command from a "console" block of a document, with the output that the document
// shows.
type example struct {
	command, output string
	// then is the command from a comment "# then: COMMAND". The reader runs it in another terminal.
	then string
}

// readExamples returns the examples of a document. It replaces 8080 with the given port, because
// parallel tests may be using port 8080.
func readExamples(t *testing.T, document, port string) (all []example) {
	text, err := os.ReadFile(filepath.Join(root(), document))
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```console(\n.*?)\n```").FindAllStringSubmatch(string(text), -1) {
		for _, entry := range strings.Split(strings.ReplaceAll(block[1], "8080", port), "\n$ ")[1:] {
			command, output, _ := strings.Cut(entry, "\n")
			_, then, _ := strings.Cut(command, " # then: ")
			command, _, _ = strings.Cut(command, " #")
			if input, rest, ok := strings.Cut(output, "\nEOF"); ok {
				command, output = command+"\n"+input+"\nEOF", strings.TrimPrefix(rest, "\n")
			}
			all = append(all, example{strings.TrimSpace(command), output, then})
		}
	}
	if len(all) < 8 {
		t.Fatalf("%s has only %d commands", document, len(all))
	}
	return all
}

// shell runs commands in an environment like that of a user who has just cloned and built muster.
type shell struct {
	t   *testing.T
	dir string
	env []string
	// port is used instead of port 8080 in the examples. It is below the ephemeral range, so the
	// kernel won't give it to another listener.
	port string
}

func newShell(t *testing.T, port string) *shell {
	base := "/var/tmp" // pods can't see the host's /tmp
	if home := os.Getenv("HOME"); os.Geteuid() != 0 && home != "" {
		base = home
	}
	dir, err := os.MkdirTemp(base, "muster-docs-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := dirtree.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	examples := os.DirFS(filepath.Join(root(), "deploy/examples"))
	if err := errors.Join(os.Chmod(dir, 0o755), os.CopyFS(filepath.Join(dir, "deploy/examples"), examples)); err != nil {
		t.Fatal(err)
	}
	s := &shell{t, dir, []string{"PATH=" + dir + "/bin:" + os.Getenv("PATH"), "HOME=" + dir + "/home", "TMPDIR=" + os.TempDir()}, port}
	s.run("mkdir bin home && cp '" + Binary(t) + "' bin/muster && cp '" + sample(t) + "' bin/sample")
	return s
}

func (s *shell) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Dir = s.dir
	cmd.Env = s.env
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// run runs a command that must succeed, and returns its standard output. An "export" command sets a
// variable for all later commands.
func (s *shell) run(line string) string {
	s.t.Helper()
	if assignment, ok := strings.CutPrefix(line, "export "); ok {
		s.env = append(s.env, s.run("echo "+assignment))
		return ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var stderr bytes.Buffer
	cmd := s.command(ctx, line)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	s.t.Logf("$ %s\n%s%s", line, out, &stderr)
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// start runs a server in the background, and interrupts it at the end of the test. It returns a
// function that reads the output so far.
func (s *shell) start(line string) (output func() string) {
	log, err := os.CreateTemp(s.dir, "log")
	if err != nil {
		s.t.Fatal(err)
	}
	defer log.Close()
	cmd := s.command(context.Background(), "exec "+line)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		cmd.Process.Signal(syscall.SIGINT)
		defer time.AfterFunc(30*time.Second, func() { cmd.Process.Kill() }).Stop()
		if err := cmd.Wait(); err != nil || s.t.Failed() {
			s.t.Errorf("$ %s: %v\n%s", line, cmd.ProcessState, tail(log.Name()))
		}
	})
	return func() string {
		text, _ := os.ReadFile(log.Name())
		return string(text)
	}
}

func (s *shell) eventually(what string, done func() bool) {
	s.t.Helper()
	if !poll(time.Minute, 200*time.Millisecond, done) {
		s.t.Fatal("timed out waiting for " + what)
	}
}

// startDev starts "muster dev", and returns the address of its API.
func (s *shell) startDev(line string) string {
	output := s.start(line + " --ports free")
	link := regexp.MustCompile(`(?s)muster is ready\n.*its page is at (\S+)\n`)
	s.eventually("muster dev", func() bool { return link.MatchString(output()) })
	if r, err := http.Get(link.FindStringSubmatch(output())[1]); err != nil || r.Body.Close() != nil || r.StatusCode != http.StatusOK {
		s.t.Errorf("the page of muster dev: %v, %v", r, err)
	}
	log := regexp.MustCompile(`the log is in (\S+)`).FindStringSubmatch(output())[1]
	addresses, err := datadir.ReadAddresses(filepath.Dir(log))
	if err != nil {
		s.t.Fatal(err)
	}
	return addresses.Listen
}

// cleanUpLater runs "muster dev cleanup" on dir when the test ends. This stops the guard, which
// outlives its agent. The command accepts only dev clusters, so cleanUpLater first marks dir as a
// dev cluster.
func (s *shell) cleanUpLater(dir string) {
	lock, err := datadir.Lock(dir, datadir.Dev, "")
	if err != nil {
		s.t.Fatal(err)
	}
	lock.Close()
	s.t.Cleanup(func() { s.run("muster dev cleanup --data-dir " + dir) })
}

func (s *shell) portServesHTTP() bool {
	r, err := http.Get("http://127.0.0.1:" + s.port)
	return err == nil && r.Body.Close() == nil
}

// stableWords normalizes the parts of an output that vary between runs. It collapses white space,
// and replaces each word that contains a digit with "#".
func stableWords(output string) string {
	return strings.Join(strings.Fields(regexp.MustCompile(`\S*\d\S*`).ReplaceAllString(output, "#")), " ")
}

// shows reports whether an output is the one in a document, in which "…" stands for any text.
func shows(output, document string) bool {
	pattern := regexp.MustCompile(` ?… ?`).ReplaceAllString(regexp.QuoteMeta(stableWords(document)), ".*")
	return regexp.MustCompile("^" + pattern + "$").MatchString(stableWords(output))
}

// check runs an example's command and compares the output. If the document ends the output with
// "^C", the command runs until it has printed that output.
func (s *shell) check(e example) {
	s.t.Helper()
	want, endless := strings.CutSuffix(e.output, "\n^C")
	if !endless {
		if got := s.run(e.command); !shows(got, want) {
			s.t.Errorf("$ %s\n%s\nthe document shows:\n%s", e.command, got, want)
		}
		return
	}
	log, err := os.CreateTemp(s.dir, "log")
	if err != nil {
		s.t.Fatal(err)
	}
	defer log.Close()
	cmd := s.command(context.Background(), e.command)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	output := func() string {
		text, _ := os.ReadFile(log.Name())
		return string(text)
	}
	defer func() {
		syscall.Kill(-cmd.Process.Pid, syscall.SIGINT)
		defer time.AfterFunc(10*time.Second, func() { syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }).Stop()
		cmd.Wait()
		s.t.Logf("$ %s\n%s", e.command, output())
	}()
	if e.then != "" {
		s.eventually("the end of the list", func() bool { return strings.Contains(strings.ToLower(output()), "synced") })
		s.run(e.then)
	}
	s.eventually("this output:\n"+want, func() bool { return shows(output(), want) })
}

// installed reports whether a shell command succeeds that tests for tools. In CI, a missing tool
// fails the test.
func (s *shell) installed(test string) bool {
	out, err := s.command(s.t.Context(), test).CombinedOutput()
	if err != nil && os.Getenv("CI") != "" {
		s.t.Fatalf("%s: %v: run make ci STAGE=tools\n%s", test, err, out)
	}
	return err == nil
}

func TestREADMECommandsPrintWhatItShows(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "18471")
	servers := &Cluster{t: t, Dir: filepath.Join(s.dir, "servers")}
	const chatPort = "18479"
	var token, address string
	var chat func() string
	var web *exec.Cmd
	for _, e := range append(readExamples(t, "README.md", s.port), readExamples(t, "docs/tutorials/quick-start.md", s.port)...) {
		switch line := strings.ReplaceAll(e.command, "/var/lib/muster", servers.Dir); {
		case strings.HasPrefix(line, "muster dev --notify"):
			address = s.startDev(strings.ReplaceAll(line, "9099", chatPort))
		case line == "sample chat &":
			chat = s.start("env PORT=" + chatPort + " sample chat")
		case strings.HasSuffix(line, "sample web &"):
			web = s.command(t.Context(), "exec env PORT="+s.port+" "+strings.TrimSuffix(line, "&"))
			servers.noError(web.Start())
			s.eventually("the web server", s.portServesHTTP)
		case line == "kill $!":
			servers.noError(errors.Join(web.Process.Signal(syscall.SIGTERM), web.Wait()))
		case strings.HasPrefix(line, "sleep") && e.output != "":
			s.eventually("this output:\n"+e.output, func() bool { return shows(chat(), "…"+e.output) })
		case strings.HasPrefix(line, "sleep"): // the next command is retried instead
		case strings.HasPrefix(line, "muster get"):
			s.eventually("this output:\n"+e.output, func() bool { return shows(s.run(line), e.output) })
		case strings.HasPrefix(line, "grpcurl"):
			t.Run("grpcurl", func(t *testing.T) {
				s := &shell{t, s.dir, s.env, s.port}
				if !s.installed("command -v grpcurl") {
					t.Skip("grpcurl is not installed")
				}
				s.check(example{command: strings.ReplaceAll(line, "127.0.0.1:7700", address), output: e.output})
			})
		case strings.HasPrefix(line, "muster loadtest"):
			// The first sentence depends on the size of the test, and on how busy the machine is.
			_, figures, _ := strings.Cut(e.output, "\n")
			s.check(example{command: line + " --duration 1s --warmup 1s --targets 50", output: "This " + figures})
		case strings.HasPrefix(line, "muster coordinator"):
			s.cleanUpLater(servers.Dir)
			s.start(line + " " + strings.Join(anyPorts["coordinator"], " "))
		case line == "muster token create":
			s.eventually("the coordinator", func() bool { return s.command(t.Context(), "muster status").Run() == nil })
			token = s.run(line)
		case strings.HasPrefix(line, "muster agent"):
			line = strings.NewReplacer("HOST:7700", servers.Address("coordinator", "listen"), "TOKEN", token).Replace(line)
			s.start(line + " " + strings.Join(anyPorts["agent"], " "))
			s.eventually("the node", func() bool { return strings.Contains(s.run("muster get nodes"), " Ready") })
		default:
			s.check(example{command: line, output: e.output})
		}
	}
}

func TestTourCommandsSucceed(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "18472")
	for _, e := range readExamples(t, "docs/tutorials/tour.md", s.port) {
		switch line := e.command; {
		case line == "muster dev":
			s.startDev(line)
		case strings.HasPrefix(line, "muster port-forward"):
			s.run("muster rollout status deployment/front")
			t.Run("port-forward", func(t *testing.T) { // the command is interrupted when this subtest ends
				s := &shell{t, s.dir, s.env, s.port}
				s.start(line)
				s.eventually("the forwarded port", s.portServesHTTP)
			})
		case strings.HasPrefix(line, "muster loadtest"):
			s.run(line + " --duration 2s --warmup 1s --targets 50")
		case line == "muster get failovers":
			s.eventually("a failover", func() bool { return strings.Contains(s.run(line), "node-2") })
		default:
			silent := regexp.MustCompile(`^(export|sleep|muster diff) `).MatchString(line)
			if out := s.run(line); (out == "") != silent {
				t.Errorf("$ %s printed %q", line, out)
			}
		}
	}
}
