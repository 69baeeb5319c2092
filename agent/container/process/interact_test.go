package process_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
)

func (b *fixture) interact(
	ctx context.Context, id container.ContainerID, script string, change ...func(*container.Interaction),
) (int32, string, error) {
	var out bytes.Buffer
	cmd := container.Interaction{
		Argv: []string{"/bin/sh", "-c", script}, Env: []string{"PATH=/usr/bin:/bin"}, Stdout: &out, Stderr: io.Discard,
	}
	for _, c := range change {
		c(&cmd)
	}
	code, err := b.Interact(ctx, id, cmd)
	return code, out.String(), err
}

func TestCancelledInteractKillsDescendants(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, b *fixture) {
		c := b.sh("sleep 3600")
		for _, tty := range []bool{false, true} {
			sleep := unique()
			ctx, cancel := context.WithCancel(b.ctx)
			ended := make(chan error, 1)
			go func() {
				_, _, err := b.interact(ctx, c.ID, daemonise(sleep)+"sleep "+sleep, func(c *container.Interaction) { c.TTY = tty })
				ended <- err
			}()
			b.until("both sleeps", func() bool { return running("sleep", sleep) == 2 })
			cancel()
			if err := <-ended; !errors.Is(err, context.Canceled) {
				t.Errorf("terminal %v: %v", tty, err)
			}
			b.until("both processes to exit", func() bool { return running("sleep", sleep) == 0 })
		}
		if !b.find(c.ID).Running {
			t.Error("the container has ended too")
		}
	})
}

func TestTerminalDoesNotWaitForBackgroundProcesses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	sleep := unique()
	code, out, err := b.interact(b.ctx, b.sh("sleep 3600").ID, "trap '' HUP; "+daemonise(sleep)+"head -c 20000 /dev/zero | tr '\\0' x; exit 3",
		func(c *container.Interaction) { c.TTY = true })
	if err != nil || code != 3 || out != strings.Repeat("x", 20000) {
		t.Errorf("%d, %d bytes, %v", code, len(out), err)
	}
	b.until("the daemon to exec sleep", func() bool { return running("sleep", sleep) == 1 })
}

func TestInteractForwardsTheOutputOfBackgroundProcesses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := b.sh("sleep 3600")
	const job = "(while kill -0 $$ 2>&-; do sleep 0.01; done; sleep 0.1; echo late; %s) & exit 3"
	if code, out, err := b.interact(b.ctx, c.ID, fmt.Sprintf(job, ":")); err != nil || code != 3 || out != "late\n" {
		t.Errorf("got %d, %q, %v", code, out, err)
	}
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	output, writer := io.Pipe()
	go func() {
		output.Read(make([]byte, 100))
		cancel()
	}()
	b.interact(ctx, c.ID, fmt.Sprintf(job, "sleep 3600"), func(c *container.Interaction) { c.Stdout = writer })
	if b.ctx.Err() != nil {
		t.Error("the end of the context did not end the wait")
	}
}

func TestOnlyATerminalSetsTERM(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := b.sh("sleep 3600")
	for tty, want := range map[bool]string{false: "", true: "xterm"} {
		_, out, err := b.interact(b.ctx, c.ID, "printenv TERM", func(c *container.Interaction) { c.TTY = tty })
		if err != nil || strings.TrimSpace(out) != want {
			t.Errorf("terminal %v: got %q, %v; want %q", tty, out, err, want)
		}
	}
}

func TestCommandsInheritOnlyStandardStreams(t *testing.T) {
	t.Parallel()
	secret, err := unix.Open("/proc/self/status", unix.O_RDONLY, 0) //nolint:gosec // deliberately inherited by child processes
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(secret)
	eachMode(t, func(t *testing.T, b *fixture) {
		const show, want = "for n in $(seq 0 255); do if [ -e /proc/$$/fd/$n ]; then printf '%s ' $n; fi; done; echo", "0 1 2 "
		if got := b.output(show); got != want+"\n" {
			t.Errorf("a container has %q, want %q", got, want)
		}
		c := b.sh("sleep 3600")
		if res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{Argv: []string{"/bin/sh", "-c", show},
			Env: []string{"PATH=/usr/bin:/bin"}}); err != nil || string(res.Stdout) != want+"\n" {
			t.Errorf("a probe's command has %q, %v, want %q", res.Stdout, err, want)
		}
		for _, tty := range []bool{false, true} {
			_, out, err := b.interact(b.ctx, c.ID, show, func(c *container.Interaction) { c.TTY = tty })
			if err != nil || strings.TrimRight(out, "\r\n") != want {
				t.Errorf("an interactive command, terminal %v, has %q, %v, want %q", tty, out, err, want)
			}
		}
	})
}

func TestOutputErrorKillsInteractiveCommand(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := b.sh("sleep 3600")
	read, write := io.Pipe()
	broken := errors.New("the terminal is gone")
	read.CloseWithError(broken)
	sleep := unique()
	_, _, err := b.interact(b.ctx, c.ID, "echo; sleep "+sleep, func(c *container.Interaction) { c.Stdout = write })
	if !errors.Is(err, broken) {
		t.Errorf("got %v", err)
	}
	b.until("the command to exit", func() bool { return running("sleep", sleep) == 0 })
}

func TestContainerUserCanOpenItsTerminal(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("full")
	c, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{
		Name: "main", Argv: []string{"/bin/sleep", "3600"}, WorkingDir: "/", UID: 1234, GID: 1234,
	})
	if err != nil {
		t.Fatal(err)
	}
	code, out, err := b.interact(b.ctx, c.ID, "echo through > $(tty); echo own > /dev/tty", func(c *container.Interaction) { c.TTY = true })
	if err != nil || code != 0 || out != "through\r\nown\r\n" {
		t.Errorf("%d, %q, %v", code, out, err)
	}
}
