package process

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/agent/supervisor/embedded"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/proc"
)

// launch starts the pod's supervisor, the parent process of its containers, as a detached process
// (setsid). It waits until the supervisor is ready. If the pod must be killed when the node's lease
// expires, the timer for that is already running when launch returns.
func (r *Runtime) launch(ctx context.Context, p *pod) error {
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	defer read.Close()
	errs, err := os.OpenFile(filepath.Join(p.dir, "err"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		write.Close()
		return err
	}
	defer errs.Close()
	argv := r.cfg.SupervisorArgv
	cmd := exec.Command(argv[0], append(argv[1:len(argv):len(argv)], "pod", r.cfg.DataDir, p.dir)...)
	cmd.Dir = "/"
	cmd.Env = supervisor.RuntimeEnv
	cmd.Stderr = errs
	cmd.ExtraFiles = []*os.File{write}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = r.startWithTimerSlack(cmd)
	write.Close()
	if err != nil {
		return fmt.Errorf("start supervisor: %w", err)
	}
	go cmd.Wait() // reap the supervisor if it exits before this process

	deadline := time.Now().Add(launchTimeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	stop := context.AfterFunc(ctx, func() { read.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	read.SetReadDeadline(deadline)
	reply, err := io.ReadAll(io.LimitReader(read, 4096))
	if err == nil && string(reply) == "ok" {
		p.sup, err = supervisor.ReadSupervisorRecord(p.dir)
		if err == nil {
			return nil
		}
	}
	cmd.Process.Kill()
	cmd.Process.Wait()
	if err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return fmt.Errorf("wait for supervisor: %w", err)
	}
	code, text, ok := strings.Cut(string(reply), " ")
	n, cerr := strconv.Atoi(code)
	if !ok || cerr != nil {
		tail, _ := os.ReadFile(filepath.Join(p.dir, "err"))
		return fmt.Errorf("supervisor exited during startup: %s", bytes.TrimSpace(tail[:min(len(tail), 500)]))
	}
	if n == supervisor.CodeFenced {
		return fmt.Errorf("%w: %s", container.ErrFenced, text)
	}
	return errors.New("supervisor: " + text)
}

// startWithTimerSlack starts the supervisor and lets the kernel delay its timers by up to
// supervisor.TimerSlack. A new process inherits this "timer slack" from its parent thread, so the
// function temporarily sets it on the current thread.
//
// Containers have a separate timer slack, which the supervisor receives in an environment variable.
func (r *Runtime) startWithTimerSlack(cmd *exec.Cmd) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil {
		return os.NewSyscallError("get timer slack", err)
	}
	given := cmp.Or(int(r.cfg.TimerSlack), own)
	cmd.Env = append(slices.Clip(cmd.Env), supervisor.EnvTimerSlack+"="+strconv.Itoa(given))
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(supervisor.TimerSlack), 0, 0, 0); err != nil {
		return os.NewSyscallError("set timer slack", err)
	}
	defer unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(own), 0, 0, 0)
	return cmd.Start()
}

// supervisorOutput runs a subcommand of the supervisor binary and returns its output.
func supervisorOutput(ctx context.Context, argv, args []string, attr *syscall.SysProcAttr) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, launchTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], slices.Concat(argv[1:], args)...)
	var errs bytes.Buffer
	cmd.Env = supervisor.RuntimeEnv
	cmd.Dir = "/"
	cmd.Stderr = &errs
	cmd.SysProcAttr = attr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s %s: %w %s", argv[0], args[0], err, bytes.TrimSpace(errs.Bytes()))
	}
	return strings.TrimSpace(string(out)), nil
}

// detectIsolation runs the supervisor binary to find the strongest isolation that the kernel
// allows.
func detectIsolation(ctx context.Context, argv []string) (supervisor.Isolation, error) {
	out, err := supervisorOutput(ctx, argv, []string{"isolation"}, nil)
	if err != nil {
		return "", err
	}
	switch i := supervisor.Isolation(out); i {
	case supervisor.IsolationFull, supervisor.IsolationUser, supervisor.IsolationNone:
		return i, nil
	}
	return "", fmt.Errorf("run %s isolation: unexpected output %q", argv[0], out)
}

// SupervisorArgv returns the command that starts supervisors and the guard. It installs the
// embedded supervisor binary in dataDir/bin, which must not be mounted noexec. It also removes
// other versions of the binary that are no longer running.
//
// If no binary is embedded, it returns fallback, such as {"/path/muster", "pod-supervisor"},
// together with a note for the user.
func SupervisorArgv(dataDir string, fallback []string) (argv []string, note string, err error) {
	if len(embedded.Binary) == 0 {
		return fallback, "this build has no embedded supervisor binary, so each pod needs more memory and CPU (use make build)", nil
	}
	path, err := install(filepath.Join(dataDir, "bin"), "supervisor-", embedded.Binary)
	if err != nil {
		return nil, "", fmt.Errorf("write supervisor to data directory %s: %w", dataDir, err)
	}
	return []string{path}, "", nil
}

// InstallDNS installs the embedded binary of the DNS server in dataDir/bin, in the same way as
// SupervisorArgv. It returns the binary's path, or "" if no binary is embedded.
func InstallDNS(dataDir string) (string, error) {
	if len(embedded.DNS) == 0 {
		return "", nil
	}
	return install(filepath.Join(dataDir, "bin"), "dns-", embedded.DNS)
}

func install(bin, prefix string, binary []byte) (string, error) {
	if err := os.MkdirAll(bin, 0o755); err != nil {
		return "", err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(bin, &st); err != nil {
		return "", err
	}
	if st.Flags&unix.ST_NOEXEC != 0 {
		return "", errors.New("it is mounted noexec: choose a data directory from which programs may be executed")
	}
	sum := sha256.Sum256(binary)
	path := filepath.Join(bin, prefix+hex.EncodeToString(sum[:]))
	if have, err := os.ReadFile(path); err != nil || !bytes.Equal(have, binary) {
		if err := atomicfile.WriteDurable(path, binary, 0o755); err != nil {
			return "", err
		}
	}
	// The umask may have removed permissions. Set the mode again, because all users must be able to
	// run the binary.
	if err := os.Chmod(path, 0o755); err != nil {
		return "", err
	}
	return path, removeUnusedBinaries(bin, prefix, path)
}

// removeUnusedBinaries removes the files in the directory bin whose names start with prefix. It
// keeps the current binary, and each binary that a process is running.
func removeUnusedBinaries(bin, prefix, current string) error {
	entries, err := os.ReadDir(bin)
	if err != nil {
		return err
	}
	var used map[string]bool
	for _, e := range entries {
		path := filepath.Join(bin, e.Name())
		if path == current || !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		if used == nil {
			used = executables()
		}
		if !used[path] {
			if err := os.Remove(path); err != nil {
				return err
			}
		}
	}
	return nil
}

// executables returns the executable paths of all processes that this user can inspect.
func executables() map[string]bool {
	used := map[string]bool{}
	for _, pid := range proc.PIDs() {
		if target, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)); err == nil {
			used[target] = true
		}
	}
	return used
}
