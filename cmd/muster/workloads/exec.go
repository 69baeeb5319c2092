package workloads

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/reason"
)

// exitCannotStart is the exit status if the command does not exist or cannot be executed.
const exitCannotStart = 126

func execCommand(o *command.Options) *cobra.Command {
	start := &musterv1.ExecStart{}
	cmd := &cobra.Command{
		Use: "exec POD|TYPE/NAME [-c CONTAINER] [-it] -- COMMAND [ARGUMENT…]", Short: "Run a command in a container",
		Long: `Run a command in a running container. muster exits with the command's status: 128+N if signal N killed it, and
126 if it cannot start. Without -t, Ctrl-C kills the command and its child processes.`,
		Example: `  muster exec web -- ls /tmp
  muster exec web -c sidecar -it -- sh             # an interactive shell
  muster exec web -i -- sh -c 'cat > /tmp/x' < x   # copy a file into the container`,
		Args: func(cmd *cobra.Command, args []string) error {
			dash := cmd.ArgsLenAtDash()
			switch {
			case dash < 0:
				return cli.Usagef("the command comes after --: muster exec POD -- COMMAND")
			case dash != 1:
				return cli.Usagef("want one POD before --, got %d arguments", dash)
			case len(args) == 1:
				return cli.Usagef("a command is missing after --")
			}
			start.Command = args[1:]
			return nil
		},
		RunE: runOnPodOrWorkload(o, runningPod, func(ctx context.Context, c *object.Client, name string) error {
			start.Namespace, start.Name = o.Namespace, name
			return runExec(ctx, o, c, start)
		}),
	}
	f := cmd.Flags()
	f.StringVarP(&start.Container, "container", "c", "", "container name (default: the pod's first container)")
	f.BoolVarP(&start.Stdin, "stdin", "i", false, "pass stdin to the command")
	f.BoolVarP(&start.Tty, "tty", "t", false, "allocate a terminal for the command")
	o.ObjectFlags(cmd, command.CompletePod(o))
	return cmd
}

func runExec(ctx context.Context, o *command.Options, c *object.Client, start *musterv1.ExecStart) error {
	ctx, cancel := context.WithCancel(ctx)
	// Canceling the stream kills the command if it is still running.
	defer cancel()
	terminal, _ := o.Env.Stdin.(*os.File)
	hasTerminal := terminal != nil && term.IsTerminal(int(terminal.Fd()))
	if start.GetTty() && !hasTerminal {
		fmt.Fprintln(o.Env.Stderr, "stdin is not a terminal: the command runs without one")
		start.Tty = false
	}
	if start.GetTty() {
		start.Size = terminalSize(terminal)
	}
	stream, err := c.Pods.ExecPod(ctx)
	if err != nil {
		return err
	}
	in := &execInput{stream: stream}
	if err := in.send(&musterv1.ExecPodRequest{Input: &musterv1.ExecPodRequest_Start{Start: start}}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	// If the coordinator rejects the request, the error arrives here.
	first, err := stream.Recv()
	if err != nil {
		return execError(ctx, o, c, start, err)
	}
	if start.GetContainer() == "" {
		p, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: start.GetNamespace(), Name: start.GetName()})
		if err == nil && len(p.GetPod().GetSpec().GetContainers()) > 1 {
			fmt.Fprintf(o.Env.Stderr, "using container %s; select another with -c\n", first.GetContainer())
		}
	}
	if start.GetTty() {
		state, err := term.MakeRaw(int(terminal.Fd()))
		if err != nil {
			return fmt.Errorf("make the terminal raw: %w", err)
		}
		defer func() { _ = term.Restore(int(terminal.Fd()), state) }()
		in.forwardResizes(ctx, terminal)
	}
	if start.GetStdin() {
		// A read from stdin cannot be canceled, so this goroutine may block until the process
		// exits.
		go in.copy(o.Env.Stdin)
	}
	return execError(ctx, o, c, start, copyExecOutput(o, stream))
}

// copyExecOutput copies the command's output. It returns a non-zero exit code as a [cli.ExitCode].
func copyExecOutput(o *command.Options, stream musterv1.PodService_ExecPodClient) error {
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return errors.New("the connection closed without an exit code")
		}
		if err != nil {
			return err
		}
		switch out := m.GetOutput().(type) {
		case *musterv1.ExecPodResponse_Stdout:
			_, err = o.Env.Stdout.Write(out.Stdout)
		case *musterv1.ExecPodResponse_Stderr:
			_, err = o.Env.Stderr.Write(out.Stderr)
		case *musterv1.ExecPodResponse_ExitCode:
			if out.ExitCode == 0 {
				return nil
			}
			return cli.ExitCode(out.ExitCode)
		}
		if err != nil {
			return err
		}
	}
}

// execError converts an error from an exec. If the command could not start, it prints the error and
// returns the exit status exitCannotStart. If the pod does not exist, it returns a more helpful
// error.
func execError(ctx context.Context, o *command.Options, c *object.Client, start *musterv1.ExecStart, err error) error {
	if reason.Of(err) == reason.CannotStart {
		fmt.Fprintln(o.Env.Stderr, apicall.Explain(err))
		return cli.ExitCode(exitCannotStart)
	}
	return object.WrapPodNotFound(ctx, c, start.GetNamespace(), start.GetName(), err)
}

// execInput sends input to a running command. It is safe for concurrent use.
type execInput struct {
	mu     sync.Mutex
	stream musterv1.PodService_ExecPodClient
}

func (t *execInput) send(m *musterv1.ExecPodRequest) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stream.Send(m)
}

// copy sends all data from the reader to the command's stdin, and then closes the command's stdin.
func (t *execInput) copy(from io.Reader) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 && t.send(&musterv1.ExecPodRequest{Input: &musterv1.ExecPodRequest_Stdin{Stdin: buf[:n]}}) != nil {
			// The send has failed because the command has exited, so no more input is needed.
			return
		}
		if err != nil {
			_ = t.send(&musterv1.ExecPodRequest{Input: &musterv1.ExecPodRequest_StdinClosed{StdinClosed: true}})
			return
		}
	}
}

// forwardResizes sends each change of the terminal size until ctx is canceled.
func (t *execInput) forwardResizes(ctx context.Context, terminal *os.File) {
	changed := make(chan os.Signal, 1)
	signal.Notify(changed, syscall.SIGWINCH)
	go func() {
		defer signal.Stop(changed)
		for {
			select {
			case <-changed:
				if size := terminalSize(terminal); size != nil {
					_ = t.send(&musterv1.ExecPodRequest{Input: &musterv1.ExecPodRequest_Size{Size: size}})
				}
			case <-ctx.Done():
				return
			}
		}
	}()
}

// terminalSize returns nil if the size is unavailable.
func terminalSize(terminal *os.File) *musterv1.TerminalSize {
	columns, rows, err := term.GetSize(int(terminal.Fd()))
	if err != nil {
		return nil
	}
	return &musterv1.TerminalSize{Columns: uint32(columns), Rows: uint32(rows)}
}
