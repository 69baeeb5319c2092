package attempt

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container"
)

// pipeDelay limits how long Exec waits for more output after the command has exited. A remaining
// child process may keep the pipes open.
const pipeDelay = 100 * time.Millisecond

// Local is an Execer that runs commands directly on this machine as the current user. It is used to
// try probes without a pod.
type Local struct {
	// Env is the complete environment, as NAME=value pairs. Its PATH is used to look up commands;
	// relative directories in PATH are ignored.
	Env []string
	// Dir is the absolute path of the working directory.
	Dir string
}

// Exec runs a command and waits for it. On timeout it kills the process group and returns
// container.ErrTimeout. If the command cannot start, it returns container.ErrCannotStart.
func (l Local) Exec(ctx context.Context, _ container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error) {
	if cmd.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cmd.Timeout)
		defer cancel()
	}
	name := cmd.Argv[0]
	path, err := l.find(name)
	if err != nil {
		return container.ExecResult{}, fmt.Errorf("%s: %w: %w", name, container.ErrCannotStart, err)
	}
	stdout, stderr := &capture{limit: cmd.OutputLimit}, &capture{limit: cmd.OutputLimit}
	c := exec.CommandContext(ctx, path, cmd.Argv[1:]...)
	c.Args[0] = name
	c.Env = append(slices.Clone(l.Env), cmd.Env...)
	c.Dir = l.Dir
	c.Stdout = stdout
	c.Stderr = stderr
	c.WaitDelay = pipeDelay
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	start := time.Now()
	if err := c.Start(); err != nil {
		return container.ExecResult{}, fmt.Errorf("%s: %w: %w", name, container.ErrCannotStart, err)
	}
	err = c.Wait()
	exited := (*exec.ExitError)(nil)
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return container.ExecResult{}, fmt.Errorf("%s: %w", name, container.ErrTimeout)
	case ctx.Err() != nil:
		return container.ExecResult{}, ctx.Err()
	case err != nil && !errors.As(err, &exited) && !errors.Is(err, exec.ErrWaitDelay):
		return container.ExecResult{}, fmt.Errorf("%s: %w", name, err)
	}
	code := c.ProcessState.ExitCode()
	if ws, ok := c.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		code = 128 + int(ws.Signal())
	}
	return container.ExecResult{
		ExitCode: int32(code), Stdout: stdout.buf, Stderr: stderr.buf, Duration: time.Since(start),
		CPU: c.ProcessState.UserTime() + c.ProcessState.SystemTime(),
	}, nil
}

// find returns the path of a program. A name without a slash is looked up in the PATH of l.Env.
func (l Local) find(name string) (string, error) {
	if strings.Contains(name, "/") {
		if filepath.IsAbs(name) {
			return name, nil
		}
		return filepath.Join(l.Dir, name), nil
	}
	for _, v := range slices.Backward(l.Env) {
		dirs, ok := strings.CutPrefix(v, "PATH=")
		if !ok {
			continue
		}
		for _, dir := range filepath.SplitList(dirs) {
			if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil && filepath.IsAbs(path) {
				return path, nil
			}
		}
		break
	}
	return "", exec.ErrNotFound
}

// capture is a writer that keeps its input up to a size limit and discards the rest.
type capture struct {
	buf   []byte
	limit int
}

func (c *capture) Write(p []byte) (int, error) {
	c.buf = append(c.buf, p[:min(len(p), max(0, c.limit-len(c.buf)))]...)
	return len(p), nil
}
