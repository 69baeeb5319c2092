package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
)

const (
	// maxInput limits the data in one message from a client to an agent, in bytes.
	maxInput = 32 << 10
	// startTimeout limits the wait for the first message of a client's stream.
	startTimeout = 10 * time.Second
)

var errNotInput = invalid("start", "allowed only in the first message; later messages must have input")

// firstMessage receives the first message of a stream within startTimeout.
func firstMessage[M any](recv func() (M, error)) (M, error) {
	type result struct {
		m   M
		err error
	}
	c := make(chan result, 1)
	go func() { // this goroutine does not leak, because recv fails once the gRPC handler has returned
		m, err := recv()
		c <- result{m, err}
	}()
	select {
	case <-time.After(startTimeout):
		return *new(M), status.Errorf(codes.DeadlineExceeded, "the client sent no message within %v", startTimeout)
	case r := <-c:
		return r.m, r.err
	}
}

// relayInput receives a client's messages in the background and converts them to input for an
// agent.
// If receiving or converting fails, it cancels the returned context with that error. The caller
// must call the cancel function.
func relayInput[M any](
	ctx context.Context, recv func() (M, error), convert func(M) (*agentv1.InteractResponse, error),
) (context.Context, context.CancelCauseFunc, <-chan *agentv1.InteractResponse) {
	ctx, cancel := context.WithCancelCause(ctx)
	input := make(chan *agentv1.InteractResponse)
	go func() { // this goroutine does not leak, because recv fails once the gRPC handler has returned
		for {
			var part *agentv1.InteractResponse
			m, err := recv()
			if errors.Is(err, io.EOF) {
				return // EOF is not forwarded, because clients close the input with an explicit message
			}
			if err == nil {
				part, err = convert(m)
			}
			if err != nil {
				cancel(err)
				return
			}
			select {
			case input <- part:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel, input
}

// inputData wraps a client's data in a message for an agent. It fails if the data exceeds maxInput.
// field is the name of the request field to report in that error.
func inputData(field string, data []byte) (*agentv1.InteractResponse, error) {
	if len(data) > maxInput {
		return nil, invalid(field, fmt.Sprintf("%d bytes, at most %d", len(data), maxInput))
	}
	return &agentv1.InteractResponse{Input: &agentv1.InteractResponse_Stdin{Stdin: data}}, nil
}

func inputClosed() *agentv1.InteractResponse {
	return &agentv1.InteractResponse{Input: &agentv1.InteractResponse_StdinClosed{StdinClosed: true}}
}

// ask sends a request to a node's agent and passes each response to take. An error response ends
// the request with that error.
func (a *API) ask(ctx context.Context, node string, ask *agentv1.Ask, take func(*agentv1.AnswerRequest) error) error {
	return a.deps.Sessions.Ask(ctx, node, ask, func(m *agentv1.AnswerRequest) error {
		if e := m.GetError(); e != nil {
			return fromAgentError(e)
		}
		return take(m)
	})
}

// receiveStart receives the first message of an exec or a port forward, and returns its field
// "start", which is required.
func receiveStart[S any, M interface{ GetStart() *S }](recv func() (M, error)) (*S, error) {
	m, err := firstMessage(recv)
	if err == nil && m.GetStart() == nil {
		return nil, invalid("start", "required in the first message")
	}
	return m.GetStart(), err
}
