package agentapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxRequests limits the concurrent requests to one node, not counting port-forward
	// connections.
	maxRequests = 64
	// maxForwards limits the port-forward connections to one node. They are long-lived and must not
	// use up maxRequests.
	maxForwards = 256
)

// ErrNoSession means that the node's agent is not connected.
var ErrNoSession = errors.New("no session with the node")

// ErrTooManyRequests means that the limit of concurrent requests to a node is reached.
var ErrTooManyRequests = fmt.Errorf("more than %d concurrent requests, such as logs and exec", maxRequests)

// ErrTooManyForwards means that the limit of port-forward connections to a node is reached.
var ErrTooManyForwards = fmt.Errorf("more than %d open connections to the node's pods", maxForwards)

// responsePart is either one message of a response (an AnswerRequest or InteractRequest) or the
// error that ends the response.
type responsePart struct {
	msg proto.Message
	err error
}

type request struct {
	to    *session
	parts chan responsePart
	done  chan struct{} // closed when the caller or the session is gone
	// input carries the data that Exec streams to the agent. It is nil for a request from Ask.
	input <-chan *agentv1.InteractResponse
	// forward is true for a port-forward request.
	forward bool
	// consumed counts the input bytes that the agent has acknowledged. sendInput reads and resets
	// it.
	consumed atomic.Int64
	// consumedMore is notified when the agent acknowledges more input.
	consumedMore chan struct{}
}

// inputWindow is the flow control window for input to an agent. Sending pauses once at least this
// many bytes are unacknowledged.
const inputWindow = 32 << 10

type requestTable struct {
	mu   sync.Mutex
	next uint64
	open map[uint64]*request
}

func newRequestTable() *requestTable { return &requestTable{open: map[uint64]*request{}} }

// Ask sends a request to a node and passes each message of the response to the callback. It returns
// when the response ends, the callback fails, or ctx is canceled. It returns ErrNoSession if the
// node has no session, or if the session ends.
func (d *Dispatch) Ask(ctx context.Context, node string, ask *agentv1.Ask, take func(*agentv1.AnswerRequest) error) error {
	return d.roundTrip(ctx, node, ask, nil, func(piece proto.Message) error { return take(piece.(*agentv1.AnswerRequest)) })
}

// Exec sends a request to a node like [Dispatch.Ask], and also streams input to the node. It is
// used for exec, port forwarding and image operations.
func (d *Dispatch) Exec(ctx context.Context, node string, ask *agentv1.Ask, input <-chan *agentv1.InteractResponse,
	take func(*agentv1.InteractRequest) error) error {
	return d.roundTrip(ctx, node, ask, input, func(piece proto.Message) error { return take(piece.(*agentv1.InteractRequest)) })
}

func (d *Dispatch) roundTrip(ctx context.Context, node string, ask *agentv1.Ask, input <-chan *agentv1.InteractResponse,
	take func(proto.Message) error) error {
	d.mu.Lock()
	s := d.sessions[node]
	d.mu.Unlock()
	if s == nil {
		return fmt.Errorf("ask node %s: %w", node, ErrNoSession)
	}
	q, id, err := d.requests.add(s, input, ask.GetForward() != nil)
	if err != nil {
		return fmt.Errorf("ask node %s: %w", node, err)
	}
	defer d.requests.remove(id)
	ask.Id = id
	s.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Ask{Ask: ask}})
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-s.ctx.Done():
			return fmt.Errorf("ask node %s: %w", node, ErrNoSession)
		case a := <-q.parts:
			if errors.Is(a.err, io.EOF) {
				return nil
			}
			if a.err != nil {
				return a.err
			}
			if err := take(a.msg); err != nil {
				return err
			}
		}
	}
}

func (a *requestTable) add(s *session, input <-chan *agentv1.InteractResponse, forward bool) (*request, uint64, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := 0
	for _, q := range a.open {
		if q.to == s && q.forward == forward {
			n++
		}
	}
	switch {
	case forward && n >= maxForwards:
		return nil, 0, ErrTooManyForwards
	case !forward && n >= maxRequests:
		return nil, 0, ErrTooManyRequests
	}
	a.next++
	q := &request{to: s, parts: make(chan responsePart), done: make(chan struct{}), input: input, forward: forward,
		consumedMore: make(chan struct{}, 1)}
	a.open[a.next] = q
	return q, a.next, nil
}

func (a *requestTable) remove(id uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if q := a.open[id]; q != nil {
		close(q.done)
		delete(a.open, id)
	}
}

func (a *requestTable) get(id uint64) *request {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.open[id]
}

// drop cancels all requests of a closed session.
func (a *requestTable) drop(s *session) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, q := range a.open {
		if q.to == s {
			close(q.done)
			delete(a.open, id)
		}
	}
}

// errRequestGone ends a response stream whose request is unknown or was canceled.
var errRequestGone = status.Error(codes.Canceled, "the request is unknown or was canceled")

// Answer implements AgentService. It passes an agent's response to the waiting call of Ask.
func (d *Dispatch) Answer(stream agentv1.AgentService_AnswerServer) error {
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	q, err := d.findRequest(stream.Context(), m.GetId(), false)
	if err != nil {
		return err
	}
	err = q.relay(stream.Context(), func() error {
		for {
			if err := q.deliver(stream.Context(), responsePart{msg: m}); err != nil {
				return err
			}
			next, err := stream.Recv()
			if err != nil {
				return err
			}
			m = next
		}
	})
	if err != nil {
		return err
	}
	return stream.SendAndClose(&agentv1.AnswerResponse{})
}

// findRequest returns the request that an agent is responding to. The agent must respond on the
// connection that carried the request. It must call the Interact RPC if the request streams input,
// as exec does, and the Answer RPC otherwise.
func (d *Dispatch) findRequest(ctx context.Context, id uint64, interactive bool) (*request, error) {
	node, err := d.deps.Authority.Caller(ctx)
	if err != nil {
		return nil, err
	}
	if q := d.requests.get(id); q != nil && q.to.node == node && q.to.remote == remote(ctx) && interactive == (q.input != nil) {
		return q, nil
	}
	return nil, errRequestGone
}

// relay runs a callback that reads the agent's response stream. It passes the callback's error to
// the waiting call of Ask or Exec.
//
// If the request is canceled, relay returns immediately, because the callback may be blocked on an
// idle stream. The callback then ends when the gRPC handler returns.
func (q *request) relay(ctx context.Context, take func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- take() }()
	select {
	case err := <-ended:
		if herr := q.deliver(ctx, responsePart{err: err}); herr != nil || errors.Is(err, io.EOF) {
			return herr
		}
		return err
	case <-q.done:
		return errRequestGone
	}
}

// deliver passes one part of the agent's response to the waiting call of Ask or Exec. It blocks
// until the part is received.
func (q *request) deliver(ctx context.Context, a responsePart) error {
	select {
	case q.parts <- a:
		return nil
	case <-q.done:
		return errRequestGone
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Interact implements AgentService. It relays input and output between an agent and the waiting
// call of Exec.
func (d *Dispatch) Interact(stream agentv1.AgentService_InteractServer) error {
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	q, err := d.findRequest(stream.Context(), m.GetId(), true)
	if err != nil {
		return err
	}
	go q.sendInput(stream) // exits when this handler returns
	return q.relay(stream.Context(), func() error {
		for {
			switch o := m.GetOutput().(type) {
			case nil: // the first message carries only the request ID
			case *agentv1.InteractRequest_Taken:
				q.consumed.Add(int64(o.Taken))
				wake.Notify(q.consumedMore)
			default:
				if err := q.deliver(stream.Context(), responsePart{msg: m}); err != nil {
					return err
				}
			}
			next, err := stream.Recv()
			if err != nil {
				return err
			}
			m = next
		}
	})
}

// sendInput forwards input to the agent. It pauses while inputWindow or more bytes are
// unacknowledged.
func (q *request) sendInput(stream agentv1.AgentService_InteractServer) {
	free := int64(inputWindow)
	for {
		input := q.input
		if free <= 0 {
			input = nil
		}
		select {
		case m := <-input:
			free -= int64(len(m.GetStdin()))
			if stream.Send(m) != nil {
				return
			}
		case <-q.consumedMore:
			free += q.consumed.Swap(0)
		case <-q.done:
			return
		case <-stream.Context().Done():
			return
		}
	}
}
