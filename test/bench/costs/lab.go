package costs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/simhost"
)

const (
	// unprivileged is the user and the group of the measured programs. Without root, an agent can't
	// change the machine.
	unprivileged = 65534
	// startTimeout limits the wait for a server, or for the first attempts of a prober.
	startTimeout = 2 * time.Minute
	// callTimeout limits one exchange with a server.
	callTimeout = 30 * time.Second
)

// lab is a set of simulated hosts with their processes and files. Except for startSite, its methods
// are safe for concurrent use.
type lab struct {
	hosts *simhost.Net
	// dir is a temporary directory. It has a subdirectory for each host.
	dir string
	// site is nil unless startSite was called.
	site *site
	// cpus has the CPU of each host whose programs are pinned. Set it before they start.
	cpus map[string]int
	// fail cancels the lab's context.
	fail context.CancelCauseFunc
	// background has the goroutines that end when the context is canceled and the hosts are off.
	background sync.WaitGroup
}

// inLab boots the named hosts, calls run, and then removes the hosts with their processes and
// files. If a process exits too early, run's context is canceled, and the error has the end of the
// process's output.
func (s *session) inLab(ctx context.Context, names []string, run func(context.Context, *lab) error) (err error) {
	dir, err := os.MkdirTemp("", "muster-costs-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o755); err != nil {
		return err
	}
	hosts, err := simhost.New(s.InitArgv, simhost.Fabric{Shape: simhost.Flat}, names...)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	l := &lab{hosts: hosts, dir: dir, cpus: map[string]int{}, fail: cancel}
	defer func() {
		err = causeOr(ctx, err)
		cancel(nil)
		if closeErr := hosts.Close(); closeErr != nil {
			err = errors.Join(err, closeErr)
			return // a process still runs, so the wait for it would not end
		}
		l.background.Wait()
	}()
	for _, name := range names {
		if err := l.boot(name); err != nil {
			return err
		}
	}
	return run(ctx, l)
}

// causeOr returns the reason why ctx has ended, or err if it has not.
func causeOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (l *lab) boot(host string) error {
	if err := os.Mkdir(l.home(host), 0o700); err != nil {
		return err
	}
	if err := os.Chown(l.home(host), unprivileged, unprivileged); err != nil {
		return err
	}
	return l.hosts.Boot(host)
}

// home returns the directory for the files of a host's processes.
func (l *lab) home(host string) string { return filepath.Join(l.dir, host) }

// install makes a program available to the unprivileged user of a host, who may have no access to
// its directory. It returns the new path.
func (l *lab) install(host string, p program) (string, error) {
	path := p.installedPath()
	if err := l.writeFile(host, path, ""); err != nil {
		return "", err
	}
	_, err := l.hosts.Run(host, "mount", "--bind", "-o", "ro", p.path, path)
	return path, err
}

// writeFile creates a file that all users of a host can read.
func (l *lab) writeFile(host, path, text string) error {
	outside, err := l.hosts.Path(host, path)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(outside), 0o755); err != nil {
		return err
	}
	return errors.Join(os.WriteFile(outside, []byte(text), 0o644), os.Chmod(outside, 0o644))
}

// command prepares a program for a host. The program inherits no variable, because a variable could
// change a setting. It is killed when ctx ends.
func (l *lab) command(ctx context.Context, host string, env []string, argv ...string) *exec.Cmd {
	if cpu, isPinned := l.cpus[host]; isPinned {
		argv = append([]string{"taskset", "--cpu-list", strconv.Itoa(cpu)}, argv...)
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + l.home(host), "TMPDIR=" + l.home(host)}, env...)
	cmd.Dir = "/"
	cmd.WaitDelay = time.Second
	// With its own process group, the program gets no signal from Ctrl-C, so the benchmark does not
	// report it as failed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Credential: &syscall.Credential{Uid: unprivileged, Gid: unprivileged}}
	return cmd
}

// start runs a server on a host until the lab ends.
func (l *lab) start(host string, env []string, argv ...string) error {
	output := &harness.TailBuffer{}
	cmd := l.command(context.Background(), host, env, argv...)
	cmd.Stdout = output
	cmd.Stderr = output
	if err := l.hosts.Start(host, cmd); err != nil {
		return fmt.Errorf("start %s on %s: %w", commandName(argv), host, err)
	}
	l.background.Go(func() {
		_ = cmd.Wait() // the message has the state
		l.fail(fmt.Errorf("%s on %s has ended (%v): %s", commandName(argv), host, cmd.ProcessState, strings.TrimSpace(output.String())))
	})
	return nil
}

// listen opens a TCP port on all addresses of a host, until ctx ends.
func (l *lab) listen(ctx context.Context, host string, port int) (listener net.Listener, err error) {
	err = l.hosts.Do(host, func() (err error) {
		listener, err = net.Listen("tcp4", ":"+strconv.Itoa(port))
		return err
	})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	return listener, nil
}

// commandName returns the name of a program with its subcommands.
func commandName(argv []string) string {
	words := []string{filepath.Base(argv[0])}
	for _, word := range argv[1:] {
		if strings.ContainsAny(word, "-/") {
			break
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// call connects to a cluster with a client config of a host, and calls do. It then closes the
// connection, because an open one gives the coordinator work.
func (l *lab) call(ctx context.Context, host, config string, do func(context.Context, *grpc.ClientConn) error) error {
	path, err := l.hosts.Path(host, config)
	if err != nil {
		return err
	}
	target, err := harness.LoadContext(path)
	if err != nil {
		return err
	}
	conn, err := target.Dial(grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return l.hosts.Dial(ctx, host, address)
	}))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return do(ctx, conn)
}

// await calls try once per second until it returns nil. After the timeout, it returns the last
// error of try.
func await(ctx context.Context, timeout time.Duration, what string, try func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := try()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("wait %v for %s: %w", timeout, what, err)
		}
		if !wake.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
}

// together calls do for each index from 0 to n-1 at the same time. The first error cancels ctx,
// which must be the lab's context.
func (l *lab) together(ctx context.Context, n int, do func(i int) error) error {
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() {
			if err := do(i); err != nil {
				l.fail(err)
			}
		})
	}
	calls.Wait()
	return context.Cause(ctx)
}
