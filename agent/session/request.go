package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

// serveRequest serves one request from the coordinator on a separate stream.
func (o *connection) serveRequest(ctx context.Context, ask *agentv1.Ask) {
	if ask.GetExec() != nil || ask.GetImage() != nil || ask.GetForward() != nil {
		o.interact(ctx, ask)
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := o.client.Answer(ctx)
	if err != nil {
		return // the session has ended
	}
	w := &responseWriter{stream: stream, id: ask.GetId(), done: make(chan struct{})}
	go func() {
		// The coordinator closes the stream when the response is complete or the client has
		// disconnected. Wait for that here.
		// Checking for send errors is not enough, because "logs -f" may send nothing for a long
		// time.
		defer close(w.done)
		defer cancel()
		_ = stream.RecvMsg(&agentv1.AnswerResponse{})
	}()
	switch q := ask.GetQuestion().(type) {
	case *agentv1.Ask_Logs:
		opts := container.LogOptions{Follow: q.Logs.GetFollow(), Tail: -1, Timestamps: q.Logs.GetTimestamps()}
		if q.Logs.Tail != nil {
			opts.Tail = int(q.Logs.GetTail())
		}
		if q.Logs.GetSince() != nil {
			opts.Since = time.Now().Add(-q.Logs.GetSince().AsDuration())
		}
		err = o.deps.Access.Logs(ctx, q.Logs.GetUid(), q.Logs.GetContainer(), q.Logs.GetPrevious(), opts, chunkWriter(w.data))
	case *agentv1.Ask_Results:
		err = w.results(o.probeHistory(q.Results))
	case *agentv1.Ask_RunProbes:
		err = w.results(attemptsToProto(o.deps.Probes.RunExtra(ctx, q.RunProbes.GetUid())))
	case *agentv1.Ask_History:
		err = o.sendHistory(ctx, w, q.History)
	case *agentv1.Ask_Follow:
		err = o.deps.Probes.Follow(ctx, probeFilter(q.Follow), w.followed)
	case *agentv1.Ask_PathTest:
		err = o.testPaths(ctx, w, q.PathTest)
	case *agentv1.Ask_TunnelTest:
		err = o.testTunnel(ctx, w, q.TunnelTest)
	default:
		err = fmt.Errorf("this request is %w: upgrade the agent", container.ErrUnsupported)
	}
	w.end(err)
}

// testPaths tests whether this node can reach another machine over the network, and sends the
// report to the coordinator.
func (o *connection) testPaths(ctx context.Context, w *responseWriter, pb *agentv1.PathTest) error {
	test, err := wire.PathTestFromProto(pb)
	if err != nil {
		return fmt.Errorf("path test: %w", err)
	}
	report := o.deps.Witness.TestPaths(ctx, test)
	return w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_PathReport{PathReport: wire.PathReportToProto(&report)}})
}

// probeFilter returns a function that reports whether the request q selects a given probe.
func probeFilter(q interface {
	GetUid() string
	GetContainer() string
	GetKind() musterv1.ProbeKind
}) func(spec.ProbeID) bool {
	return func(id spec.ProbeID) bool {
		return id.PodUID == q.GetUid() && (q.GetContainer() == "" || q.GetContainer() == id.Container) &&
			(q.GetKind() == musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED || q.GetKind() == wire.ProbeKindToProto(id.Kind))
	}
}

func (o *connection) probeHistory(q *agentv1.ResultsAsk) []*musterv1.ProbeAttempt {
	var out []*musterv1.ProbeAttempt
	limit := max(0, int(q.GetLimit()))
	match := probeFilter(q)
	for _, st := range o.deps.Probes.States() {
		if !match(st.ID) {
			continue
		}
		for _, a := range o.deps.Probes.Last(st.ID, limit) {
			out = append(out, wire.ProbeAttemptToProto(st.ID, &a))
		}
	}
	slices.SortStableFunc(out, func(a, b *musterv1.ProbeAttempt) int { return a.GetTime().AsTime().Compare(b.GetTime().AsTime()) })
	return out[max(0, len(out)-limit):]
}

// historyAttempts is the number of recent attempts per probe that are sent with a container's
// history.
const historyAttempts = 8

// sendHistory sends the past terminations and recent probe attempts of a pod's containers, one
// message per container.
func (o *connection) sendHistory(ctx context.Context, w *responseWriter, q *agentv1.HistoryAsk) error {
	all, err := o.deps.Access.ContainerHistory(ctx, q.GetUid(), q.GetContainer())
	if err != nil {
		return err
	}
	for i := range all {
		for _, kind := range spec.ProbeKinds {
			id := spec.ProbeID{PodUID: q.GetUid(), Container: all[i].Container, Kind: kind}
			for _, a := range o.deps.Probes.Last(id, historyAttempts) {
				all[i].Results = append(all[i].Results, spec.ProbeAttempt{ID: id, Attempt: a})
			}
		}
		pb := wire.ContainerHistoryToProto(&all[i])
		if err := w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_History{History: pb}}); err != nil {
			return err
		}
	}
	return nil
}

const (
	// chunkBytes limits the output data, such as logs, in one response message.
	chunkBytes = 32 << 10
	// chunkResults limits the number of probe attempts in one message of a probe history.
	chunkResults = 1000
)

// responseWriter sends the response to a coordinator's request as a stream of chunks.
type responseWriter struct {
	stream agentv1.AgentService_AnswerClient
	id     uint64
	done   chan struct{} // closed when the stream has ended
	began  bool
}

func (w *responseWriter) send(m *agentv1.AnswerRequest) error {
	m.Id = w.id
	w.began = true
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
	piece := &agentv1.FollowedResults{Results: attemptsToProto(attempts), Dropped: dropped}
	return w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Followed{Followed: piece}})
}

func attemptsToProto(attempts []spec.ProbeAttempt) (all []*musterv1.ProbeAttempt) {
	for i := range attempts {
		all = append(all, wire.ProbeAttemptToProto(attempts[i].ID, &attempts[i].Attempt))
	}
	return all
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

// chunkWriter is an io.Writer that passes its input to a send function, in chunks of at most
// chunkBytes.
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
