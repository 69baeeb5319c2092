package session

import (
	"context"
	"fmt"
	"io"

	"github.com/musterhq/muster/agent/container"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
)

// exchange answers a question through an Interact stream of its own, with flow control in both directions. handle reads the caller's
// input and writes the output. Its context ends with the stream, and its error is sent to the caller.
func (o *connection) exchange(ctx context.Context, id uint64, handle func(context.Context, *inbox, *interactWriter) error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := o.client.Interact(ctx)
	if err != nil {
		return // the session is over, and the question with it
	}
	w := &interactWriter{stream: stream, id: id}
	in := &inbox{more: make(chan struct{}, 1), ack: func(n int) {
		_ = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Taken{Taken: uint32(n)}}) // Recv sees the end
	}}
	over := make(chan struct{})
	go func() {
		defer close(over)
		defer cancel()
		for {
			m, err := stream.Recv()
			if err != nil {
				in.close(io.ErrUnexpectedEOF)
				return
			}
			switch m := m.GetInput().(type) {
			case *agentv1.InteractResponse_Stdin:
				if !in.put(m.Stdin) {
					return // more than it was asked for
				}
			case *agentv1.InteractResponse_StdinClosed:
				in.close(io.EOF)
			}
		}
	}()
	_ = w.send(&agentv1.InteractRequest{}) // names the question
	if err := handle(ctx, in, w); err != nil {
		_ = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Error{Error: errorToProto(err)}})
	}
	w.close()
	<-over
}

// portForward copies data between the client and a pod's port until both directions are closed, one fails, or ctx ends.
func (o *connection) portForward(ctx context.Context, q *agentv1.ForwardAsk, in *inbox, w *interactWriter) error {
	conn, err := o.deps.Pods.Dial(ctx, q.GetUid(), int(q.GetPort()))
	if err != nil {
		in.close(io.ErrClosedPipe)
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Connected{Connected: true}}); err != nil {
		conn.Close()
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
	_, err = io.Copy(outputWriter{w, func(p []byte) *agentv1.InteractRequest {
		return &agentv1.InteractRequest{Output: &agentv1.InteractRequest_Stdout{Stdout: p}}
	}}, conn)
	if err == nil {
		err = w.send(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_StdoutClosed{StdoutClosed: true}})
	}
	if err != nil {
		in.close(io.ErrClosedPipe)
		conn.Close()
		err = fmt.Errorf("%w any longer: %w", container.ErrCannotConnect, err)
	}
	<-sent
	conn.Close()
	return err
}
