package clustertest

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

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/dirtree"
)

// root returns the directory that contains the project's README and docs.
func root() string { return cmp.Or(os.Getenv("MUSTER_ROOT"), filepath.Join("..", "..")) }

// example is a command from a "console" block of a document, with the output that the document shows.
type example struct{ command, output string }

// readExamples returns the examples of a document. It replaces 8080 with the given port, because parallel tests may be using port 8080.
func readExamples(t *testing.T, document, port string) (all []example) {
	text, err := os.ReadFile(filepath.Join(root(), document))
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```console(\n.*?)\n```").FindAllStringSubmatch(string(text), -1) {
		for _, entry := range strings.Split(strings.ReplaceAll(block[1], "8080", port), "\n$ ")[1:] {
			command, output, _ := strings.Cut(entry, "\n")
			command, _, _ = strings.Cut(command, " #")
			if input, rest, ok := strings.Cut(output, "\nEOF\n"); ok {
				command, output = command+"\n"+input+"\nEOF", rest
			}
			all = append(all, example{strings.TrimSpace(command), output})
		}
	}
	if len(all) < 10 {
		t.Fatalf("%s has only %d commands", document, len(all))
	}
	return all
}

// shell runs commands in an environment like that of a user who has just cloned and built muster.
type shell struct {
	t   *testing.T
	dir string
	env []string
	// port is used instead of port 8080 in the examples. It is below the ephemeral range, so the kernel won't give it to another
	// listener.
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
	cmd.Dir, cmd.Env, cmd.WaitDelay = s.dir, s.env, 5*time.Second
	return cmd
}

// run runs a command that must succeed, and returns its standard output. An "export" command sets a variable for all later commands.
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

// start runs a server in the background, and interrupts it at the end of the test. It returns a function that reads the output so far.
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
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatal("timed out waiting for " + what)
		}
	}
}

func (s *shell) startDev() {
	output := s.start("muster dev --ports free")
	s.eventually("muster dev", func() bool { return strings.Contains(output(), "muster is ready") })
}

// cleanUpLater runs "muster dev cleanup" on dir when the test ends. This stops the guard, which outlives its agent. The command
// accepts only dev clusters, so cleanUpLater first marks dir as a dev cluster.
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

// importAsNginx imports an image of the sample web server, and gives it the name of the nginx image that the README uses. Tests
// can't pull the real image, because they can't reach public registries.
func (s *shell) importAsNginx() {
	program, err := os.ReadFile(filepath.Join(s.dir, "bin/sample"))
	if err != nil {
		s.t.Fatal(err)
	}
	image := imagetest.Image(s.t, imagetest.Config{User: "101", Cmd: []string{"/sample", "web"}, Env: []string{"PORT=" + s.port}},
		imagetest.Layer(s.t, imagetest.File{Name: "sample", Mode: 0o755, Content: string(program)}))
	archive := imagetest.Archive(s.t, "nginxinc/nginx-unprivileged:stable", image)
	if err := os.WriteFile(filepath.Join(s.dir, "nginx.tar"), archive, 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.run("muster image import nginx.tar")
}

// stableWords normalizes the parts of an output that vary between runs. It collapses white space, and replaces each word that
// contains a digit with "#".
func stableWords(output string) string {
	return strings.Join(strings.Fields(regexp.MustCompile(`\S*\d\S*`).ReplaceAllString(output, "#")), " ")
}

func TestREADMECommandsPrintWhatItShows(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "18471")
	servers := &Cluster{t: t, Dir: filepath.Join(s.dir, "servers")}
	var token string
	for _, e := range readExamples(t, "README.md", s.port) {
		switch line := strings.ReplaceAll(e.command, "/var/lib/muster", servers.Dir); {
		case line == "muster dev":
			s.startDev()
			s.importAsNginx()
		case strings.HasPrefix(line, "muster get"):
			s.eventually("the web server", s.portServesHTTP)
			s.eventually("this output:\n"+e.output, func() bool { return stableWords(s.run(line)) == stableWords(e.output) })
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
			if got := s.run(line); stableWords(got) != stableWords(e.output) {
				t.Errorf("$ %s\n%s\nthe README shows:\n%s", line, got, e.output)
			}
		}
	}
}

func TestTourCommandsSucceed(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "18472")
	for _, e := range readExamples(t, "docs/tour.md", s.port) {
		switch line := e.command; {
		case line == "muster dev":
			s.startDev()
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
