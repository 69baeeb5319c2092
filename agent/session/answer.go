package session

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// chunkBytes and chunkResults limit the size of one response message.
const chunkBytes, chunkResults = 32 << 10, 1000

// responseWriter sends the response to a coordinator's request as a stream of chunks.
type responseWriter struct {
	stream agentv1.AgentService_AnswerClient
	id     uint64
	done   chan struct{} // closed when the stream has ended
	began  bool
}

func (w *responseWriter) send(m *agentv1.AnswerRequest) error {
	m.Id, w.began = w.id, true
	return w.stream.Send(m)
}

func (w *responseWriter) data(p []byte) error {
	return w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Data{Data: p}})
}

func (w *responseWriter) results(all []*musterv1.ProbeAttempt) error {
	for chunk := range slices.Chunk(all, chunkResults) {
		piece := &agentv1.ProbeResults{Results: chunk}
		if err := w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Results{Results: piece}}); err != nil {
			return err
		}
	}
	return nil
}

// followed sends one batch of attempts to a client that is tailing probes.
func (w *responseWriter) followed(attempts []spec.ProbeAttempt, dropped uint64) error {
	piece := &agentv1.FollowedResults{Dropped: dropped}
	for i := range attempts {
		piece.Results = append(piece.Results, wire.ProbeAttemptToProto(attempts[i].ID, &attempts[i].Attempt))
	}
	return w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Followed{Followed: piece}})
}

// errorToProto converts an error to its wire form, with a reason that the coordinator can match.
func errorToProto(err error) *agentv1.AnswerError {
	why := reason.Internal
	for _, known := range []struct {
		err    error
		reason string
	}{
		{runner.ErrNotFound, reason.NotFound}, {container.ErrNotFound, reason.NotFound}, {container.ErrNotRunning, reason.NotRunning},
		{runner.ErrNotStarted, reason.NotFound}, {container.ErrCannotStart, reason.CannotStart},
		{container.ErrUnsupported, reason.Unsupported}, {container.ErrCannotConnect, reason.CannotConnect},
	} {
		if errors.Is(err, known.err) {
			why = known.reason
			break
		}
	}
	return &agentv1.AnswerError{Reason: why, Message: err.Error()}
}

// end sends err, if any, closes the stream and waits for the coordinator to finish reading.
func (w *responseWriter) end(err error) {
	if err != nil && !errors.Is(err, context.Canceled) {
		_ = w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Error{Error: errorToProto(err)}})
	} else if !w.began {
		_ = w.send(&agentv1.AnswerRequest{}) // even an empty response must carry the request ID
	}
	_ = w.stream.CloseSend()
	<-w.done
}

// chunkWriter is an io.Writer that passes its input to a send function, in chunks of at most chunkBytes.
type chunkWriter func([]byte) error

func (send chunkWriter) Write(p []byte) (n int, err error) {
	for chunk := range slices.Chunk(p, chunkBytes) {
		if err := send(chunk); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}
