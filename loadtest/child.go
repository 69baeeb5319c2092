package loadtest

import (
	"bufio"
	"cmp"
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

// defaultStopTimeout is how long a child process may take to exit. It is long enough for the child to remove its pods.
const defaultStopTimeout = 2 * removeTimeout

// child is a subprocess that exchanges lines of JSON with this process. It exits when its stdin is closed, so it also exits if
// this process is killed.
type child struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	lines  *bufio.Reader
	stderr *tailBuffer
	// stopTimeout is how long the stop method waits before it kills the process.
	stopTimeout time.Duration
}

// startChild starts a child process. If the list of CPUs is not empty, the process may run only on those CPUs.
func startChild(argv []string, cpus []int) (*child, error) {
	cmd := exec.Command(argv[0], argv[1:]...) //nolint:gosec // the test's own programs
	// Use a separate process group, so that Ctrl-C reaches only the parent. The parent then stops the child and collects the
	// partial results.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = os.Environ()
	if len(cpus) > 0 {
		cmd.Env = append(cmd.Env, fmt.Sprintf("GOMAXPROCS=%d", len(cpus)))
	}
	cmd.WaitDelay = time.Second // the child's descendants may keep stderr open
	p := &child{cmd: cmd, stderr: &tailBuffer{}, stopTimeout: defaultStopTimeout}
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
	if err := startOn(cpus, cmd); err != nil {
		return nil, fmt.Errorf("start %v: %w", argv, err)
	}
	return p, nil
}

// lowerPriority lowers the child's scheduling priority. It sets the priority of the whole process group, so that all threads are
// affected.
func (p *child) lowerPriority() error {
	return os.NewSyscallError("setpriority", unix.Setpriority(unix.PRIO_PGRP, p.cmd.Process.Pid, lowPriorityNice))
}

// lowPriorityNice is the niceness (see nice(2)) of a low-priority child. It results in about a tenth of the normal CPU weight.
const lowPriorityNice = 10

// startOn starts cmd on the given CPUs. A new process inherits the CPU affinity of the thread that starts it, so startOn
// temporarily pins the calling thread to those CPUs.
func startOn(cpus []int, cmd *exec.Cmd) error {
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

// allowedCPUs returns the CPUs that this process may run on.
func allowedCPUs() ([]int, error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return nil, fmt.Errorf("get CPU affinity: %w", err)
	}
	var cpus []int
	for i := range len(set) * 64 {
		if set.IsSet(i) {
			cpus = append(cpus, i)
		}
	}
	return cpus, nil
}

// receive decodes the child's next line of output into v. It returns io.EOF after the child has exited.
func (p *child) receive(v any) error { return readLine(p.lines, v) }

func readLine(r *bufio.Reader, v any) error {
	line, err := r.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, v)
}

// queryCounts asks the child process for its current counters. Only the probe target server and the programs in loadtest/peers
// support this request.
func (p *child) queryCounts() (counts map[string]int64, err error) {
	if _, err = io.WriteString(p.stdin, "\n"); err == nil {
		err = p.receive(&counts)
	}
	return counts, err
}

// send writes v to the child as one line of JSON.
func (p *child) send(v any) error { return json.NewEncoder(p.stdin).Encode(v) }

// closeStdin signals the child to exit, without waiting.
func (p *child) closeStdin() { p.stdin.Close() }

// stop closes the child's stdin and waits for the child to exit. If the child failed, the error includes the end of its stderr output.
func (p *child) stop() error {
	p.closeStdin()
	kill := time.AfterFunc(p.stopTimeout, func() { _ = p.cmd.Process.Kill() })
	defer kill.Stop()
	_, _ = io.Copy(io.Discard, p.lines)
	err := p.cmd.Wait()
	if stderr := strings.TrimSpace(p.stderr.String()); err != nil && stderr != "" {
		return fmt.Errorf("%w: %s", err, stderr)
	}
	return err
}

// exitError stops a child process that has failed, and returns the error that explains the failure. It never returns nil.
func (p *child) exitError() error { return cmp.Or(p.stop(), errors.New("no error was reported")) }

// readJob runs in a child process. It decodes the first line of input, which describes the child's job. The returned context is
// canceled when the input is closed. The returned channel delivers the later lines. It buffers one line, and drops further lines
// while it is full.
func readJob(ctx context.Context, in io.Reader, into any) (context.Context, context.CancelFunc, <-chan []byte, error) {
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

// tailBuffer is a writer that keeps the last 4 KiB. It is safe for concurrent use.
type tailBuffer struct {
	mu   sync.Mutex
	last []byte
}

func (t *tailBuffer) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.last)
}

func (t *tailBuffer) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = append(t.last, b...)
	t.last = t.last[max(0, len(t.last)-4096):]
	return len(b), nil
}
