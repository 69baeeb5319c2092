package session

import (
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/musterhq/muster/agent/container"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

// maxInbox is how many bytes of input the agent buffers for one exec, port-forward or image import.
// The coordinator must not send more than this without an acknowledgement.
const maxInbox = 64 << 10

// interact serves an exec, image or port-forward request on a separate bidirectional stream, with
// flow control in both directions.
func (o *connection) interact(ctx context.Context, ask *agentv1.Ask) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := o.client.Interact(ctx)
	if err != nil {
		return // the session has ended
	}
	// Send errors can be ignored below, because in.receive also sees a broken stream and cancels
	// ctx.
	w := &interactWriter{stream: stream, id: ask.GetId()}
	in := &inbox{more: make(chan struct{}, 1), sizes: make(chan container.TerminalSize, 1), ack: func(n int) {
		_ = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Taken{Taken: uint32(n)}})
	}}
	if size := ask.GetExec().GetSize(); size != nil {
		in.resize(size)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		in.receive(stream)
		cancel()
	})
	// The first message carries only the request ID, which w.send adds.
	_ = w.send(&agentv1.InteractRequest{})
	switch q := ask.GetQuestion().(type) {
	case *agentv1.Ask_Exec:
		err = o.exec(ctx, q.Exec, in, w)
	case *agentv1.Ask_Image:
		err = o.image(ctx, q.Image, in, w)
	case *agentv1.Ask_Forward:
		err = o.portForward(ctx, q.Forward, in, w)
	}
	if err != nil {
		_ = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Error{Error: errorToProto(err)}})
	}
	w.close()
	wg.Wait()
}

// exec runs a command in a container and sends its output and exit code.
func (o *connection) exec(ctx context.Context, q *agentv1.ExecAsk, in *inbox, w *interactWriter) error {
	cmd := container.Interaction{
		Argv: q.GetCommand(), TTY: q.GetTty(), Sizes: in.sizes, Stdout: chunkWriter(w.stdout), Stderr: chunkWriter(w.stderr),
	}
	if q.GetStdin() {
		cmd.Stdin = in
	}
	code, err := o.deps.Access.Exec(ctx, q.GetUid(), q.GetContainer(), cmd)
	in.close(io.ErrClosedPipe) // discard further input
	if err != nil {
		return err
	}
	return w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_ExitCode{ExitCode: code}})
}

// portForward copies data between the client and a pod's port until both directions are closed, one
// fails, or ctx ends.
func (o *connection) portForward(ctx context.Context, q *agentv1.ForwardAsk, in *inbox, w *interactWriter) error {
	conn, err := o.deps.Access.Dial(ctx, q.GetUid(), int(q.GetPort()))
	if err != nil {
		in.close(io.ErrClosedPipe)
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Connected{Connected: true}}); err != nil {
		return err
	}
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		if _, err := io.Copy(conn, in); err == nil {
			_ = conn.CloseWrite() // fails only if conn is already closed
		}
		in.close(io.ErrClosedPipe) // discard further input
	}()
	_, err = io.Copy(chunkWriter(w.stdout), conn)
	if err == nil {
		err = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_StdoutClosed{StdoutClosed: true}})
	}
	if err != nil {
		in.close(io.ErrClosedPipe)
		conn.Close()
		err = fmt.Errorf("%w any longer: %w", container.ErrCannotConnect, err)
	}
	<-sent
	return err
}

// interactWriter is the sending side of an Interact stream. It is safe for concurrent use.
type interactWriter struct {
	id     uint64
	mu     sync.Mutex
	stream agentv1.AgentService_InteractClient
}

func (w *interactWriter) send(m *agentv1.InteractRequest) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	m.Id = w.id
	return w.stream.Send(m)
}

func (w *interactWriter) stdout(p []byte) error {
	return w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Stdout{Stdout: p}})
}

func (w *interactWriter) stderr(p []byte) error {
	return w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Stderr{Stderr: p}})
}

func (w *interactWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	_ = w.stream.CloseSend()
}

// inbox buffers a client's input for a single reader. It acknowledges bytes as they are read, which
// lets the coordinator send more.
type inbox struct {
	more  chan struct{}
	sizes chan container.TerminalSize // the latest terminal size that exec has not applied yet
	ack   func(n int)

	mu  sync.Mutex
	buf []byte
	// err is the error that Read returns once buf is empty.
	err error
}

// receive buffers the client's input, which the coordinator forwards. It returns when the stream
// ends, or when the unread input would exceed maxInbox bytes.
func (b *inbox) receive(stream agentv1.AgentService_InteractClient) {
	for {
		m, err := stream.Recv()
		if err != nil {
			b.close(io.ErrUnexpectedEOF)
			return
		}
		switch m := m.GetInput().(type) {
		case *agentv1.InteractResponse_Stdin:
			if !b.put(m.Stdin) {
				return
			}
		case *agentv1.InteractResponse_StdinClosed:
			b.close(io.EOF)
		case *agentv1.InteractResponse_Size:
			b.resize(m.Size)
		}
	}
}

func (b *inbox) resize(pb *musterv1.TerminalSize) {
	wake.Clear(b.sizes)
	b.sizes <- container.TerminalSize{Columns: uint16(min(pb.GetColumns(), 1<<16-1)), Rows: uint16(min(pb.GetRows(), 1<<16-1))}
}

// put appends input. It returns false if the input would exceed maxInbox.
func (b *inbox) put(p []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return true // discard input after close
	}
	if len(b.buf)+len(p) > maxInbox {
		return false
	}
	b.buf = append(b.buf, p...)
	wake.Notify(b.more)
	return true
}

// close ends the input with err. Only the first call has an effect.
func (b *inbox) close(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err == nil {
		b.err = err
	}
	wake.Notify(b.more)
}

// Read implements io.Reader.
func (b *inbox) Read(p []byte) (int, error) {
	for {
		b.mu.Lock()
		n := copy(p, b.buf)
		b.buf = b.buf[n:]
		err := b.err
		b.mu.Unlock()
		if n > 0 {
			b.ack(n)
			return n, nil
		}
		if err != nil {
			return 0, err
		}
		<-b.more
	}
}
