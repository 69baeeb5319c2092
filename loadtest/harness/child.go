package harness

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// defaultStopTimeout is how long a child process may take to exit. It is long enough for the child
// to remove its pods.
const defaultStopTimeout = 2 * time.Minute

// Child is a subprocess that exchanges lines of JSON with this process. It exits when its stdin is
// closed, so it also exits if this process is killed.
type Child struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	lines  *bufio.Reader
	stderr *TailBuffer
	// StopTimeout is how long the Stop method waits before it kills the process.
	StopTimeout time.Duration
}

// Start starts a child process. If the list of CPUs is not empty, the process may run only on those
// CPUs. If job is not nil, Start sends it to the child as the first line of input; see ReadJob. The
// caller must call Stop.
func Start(argv []string, cpus []int, job any) (*Child, error) {
	cmd := exec.Command(argv[0], argv[1:]...) //nolint:gosec // the test's own programs
	// Use a separate process group, so that Ctrl-C reaches only the parent. The parent then stops
	// the child and collects the partial results.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = os.Environ()
	if len(cpus) > 0 {
		cmd.Env = append(cmd.Env, fmt.Sprintf("GOMAXPROCS=%d", len(cpus)))
	}
	cmd.WaitDelay = time.Second // the child's descendants may keep stderr open
	p := &Child{cmd: cmd, stderr: &TailBuffer{}, StopTimeout: defaultStopTimeout}
	cmd.Stderr = p.stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p.stdin, p.lines = stdin, bufio.NewReaderSize(stdout, 1<<16)
	if err := StartOn(cpus, cmd); err != nil {
		return nil, fmt.Errorf("start %v: %w", argv, err)
	}
	if job != nil {
		_ = p.Send(job) // fails only if the child has exited, which Receive reports
	}
	return p, nil
}

// StartReady is like Start, but also returns the child's first line of output, which means that the
// child is ready. If the child exits instead, the error begins with the given prefix.
func StartReady(prefix string, argv []string, cpus []int, job any) (p *Child, first map[string]int64, err error) {
	if p, err = Start(argv, cpus, job); err == nil && p.Receive(&first) != nil {
		return nil, nil, fmt.Errorf("%s: %w", prefix, p.ExitError())
	}
	return p, first, err
}

// PID returns the child's process ID.
func (p *Child) PID() int { return p.cmd.Process.Pid }

// Kill sends SIGKILL to the child. The caller must still call Stop.
func (p *Child) Kill() { _ = p.cmd.Process.Kill() }

// StartOn starts cmd on the given CPUs. A new process inherits the CPU affinity of the thread that
// starts it, so StartOn temporarily pins the calling thread to those CPUs.
func StartOn(cpus []int, cmd *exec.Cmd) error {
	if len(cpus) == 0 {
		return cmd.Start()
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var was, want unix.CPUSet
	if err := unix.SchedGetaffinity(0, &was); err != nil {
		return fmt.Errorf("get CPU affinity: %w", err)
	}
	for _, c := range cpus {
		want.Set(c)
	}
	if err := unix.SchedSetaffinity(0, &want); err != nil {
		return fmt.Errorf("pin to CPUs %v: %w", cpus, err)
	}
	err := cmd.Start()
	return errors.Join(err, unix.SchedSetaffinity(0, &was))
}

// Receive decodes the child's next line of output into v. It returns io.EOF after the child has
// exited.
func (p *Child) Receive(v any) error { return readLine(p.lines, v) }

func readLine(r *bufio.Reader, v any) error {
	line, err := r.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, v)
}

// Counts asks the child process for its current counters. Only the probe target server and the
// programs in test/bench/peers support this request.
func (p *Child) Counts() (counts map[string]int64, err error) {
	if _, err = io.WriteString(p.stdin, "\n"); err == nil {
		err = p.Receive(&counts)
	}
	return counts, err
}

// Send writes v to the child as one line of JSON.
func (p *Child) Send(v any) error { return json.NewEncoder(p.stdin).Encode(v) }

// CloseStdin signals the child to exit, without waiting.
func (p *Child) CloseStdin() { p.stdin.Close() }

// Stop closes the child's stdin and waits for the child to exit. If the child failed, the error
// includes the end of its stderr output.
func (p *Child) Stop() error {
	p.CloseStdin()
	kill := time.AfterFunc(p.StopTimeout, p.Kill)
	defer kill.Stop()
	_, _ = io.Copy(io.Discard, p.lines)
	err := p.cmd.Wait()
	if stderr := strings.TrimSpace(p.stderr.String()); err != nil && stderr != "" {
		return fmt.Errorf("%w: %s", err, stderr)
	}
	return err
}

// Finish calls Stop. If the child failed and *err is nil, Finish sets *err to the failure, with the
// child's name as a prefix.
func (p *Child) Finish(name string, err *error) {
	if stopped := p.Stop(); stopped != nil && *err == nil {
		*err = fmt.Errorf("%s: %w", name, stopped)
	}
}

// ExitError stops a child process that has failed, and returns the error that explains the failure.
// It never returns nil.
func (p *Child) ExitError() error {
	if err := p.Stop(); err != nil {
		return err
	}
	return errors.New("no error was reported")
}

// ReadJob runs in a child process. It decodes the first line of input, which describes the child's
// job. The returned context is canceled when the input is closed. The returned channel delivers the
// later lines. It buffers one line, and drops further lines while it is full.
func ReadJob(ctx context.Context, in io.Reader, into any) (context.Context, context.CancelFunc, <-chan []byte, error) {
	lines := bufio.NewReaderSize(in, 1<<16)
	if err := readLine(lines, into); err != nil {
		return nil, nil, nil, fmt.Errorf("read the job: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	more := make(chan []byte, 1)
	go func() { // may run until the process exits, because a read of stdin can't be canceled
		defer cancel()
		for {
			line, err := lines.ReadBytes('\n')
			if err != nil {
				return
			}
			select {
			case more <- line:
			default:
			}
		}
	}()
	return ctx, cancel, more, nil
}

// TailBuffer is a writer that keeps the last 4 KiB. It is safe for concurrent use.
type TailBuffer struct {
	mu   sync.Mutex
	last []byte
}

// String returns the bytes that the buffer has kept.
func (t *TailBuffer) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.last)
}

// Write appends b. It never fails.
func (t *TailBuffer) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = append(t.last, b...)
	t.last = t.last[max(0, len(t.last)-4096):]
	return len(b), nil
}
