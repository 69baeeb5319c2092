package api

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// forward calls PortForwardPod with the given messages. It returns the responses and the error that
// ended the stream.
func (w *fixture) forward(t *testing.T, input ...*musterv1.PortForwardPodRequest) (got []*musterv1.PortForwardPodResponse, err error) {
	t.Helper()
	s, err := w.pods.PortForwardPod(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range input {
		_ = s.Send(m) // Recv reports the error
	}
	for {
		m, err := s.Recv()
		if err != nil {
			return got, err
		}
		got = append(got, m)
	}
}

func toPort(name string, port int32) *musterv1.PortForwardPodRequest {
	return &musterv1.PortForwardPodRequest{
		Input: &musterv1.PortForwardPodRequest_Start{Start: &musterv1.PortForwardStart{Name: name, Port: port}},
	}
}

func TestPortForwardRelaysDataAndHalfClose(t *testing.T) {
	w := serve(t)
	a := w.create("a")
	_, err := w.forward(t, toPort("a", 80))
	wantStatus(t, "unbound", err, codes.FailedPrecondition, "NOT_BOUND")
	w.bind(a, "n1")
	w.connected["n1"] = true
	w.onExec = func(_ context.Context, input <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error) error {
		_ = receive(&agentv1.InteractRequest{})
		_ = receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Connected{Connected: true}})
		in := (<-input).GetStdin()
		_ = receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_Stdout{Stdout: in}})
		_ = receive(&agentv1.InteractRequest{Output: &agentv1.InteractRequest_StdoutClosed{StdoutClosed: true}})
		if !(<-input).GetStdinClosed() {
			t.Error("the input was not closed")
		}
		return nil
	}
	got, err := w.forward(t, toPort("a", 80), &musterv1.PortForwardPodRequest{
		Input: &musterv1.PortForwardPodRequest_Data{Data: []byte("text")},
	},
		&musterv1.PortForwardPodRequest{Input: &musterv1.PortForwardPodRequest_DataClosed{DataClosed: true}})
	if !errors.Is(err, io.EOF) || len(got) != 3 || !got[0].GetConnected() || string(got[1].GetData()) != "text" || !got[2].GetDataClosed() {
		t.Errorf("got %v, %v", got, err)
	}
	if q := w.asked.GetForward(); q.GetPort() != 80 || q.GetUid() != a.GetMeta().GetUid() {
		t.Errorf("unexpected agent request %v", q)
	}
	if log := w.logged.String(); !strings.Contains(log, "PortForwardPod") {
		t.Errorf("the call was not audited: %s", log)
	}
}

func TestPortForwardErrors(t *testing.T) {
	w := serve(t)
	w.bind(w.create("a"), "n1")
	w.connected["n1"] = true
	w.onExec = func(_ context.Context, _ <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error) error {
		return receive(&agentv1.InteractRequest{
			Output: &agentv1.InteractRequest_Error{Error: &agentv1.AnswerError{Reason: "CANNOT_CONNECT", Message: "nothing listens there"}},
		})
	}
	_, err := w.forward(t, toPort("a", 80))
	wantStatus(t, "connection refused", err, codes.FailedPrecondition, "CANNOT_CONNECT")
	w.onExec = func(context.Context, <-chan *agentv1.InteractResponse, func(*agentv1.InteractRequest) error) error {
		return nil
	}
	if _, err := w.forward(t, toPort("a", 80)); err == nil || !strings.Contains(err.Error(), "unexpectedly") {
		t.Errorf("the agent closes the stream without a response: %v", err)
	}
	w.onExec = func(ctx context.Context, _ <-chan *agentv1.InteractResponse, _ func(*agentv1.InteractRequest) error) error {
		<-ctx.Done()
		return ctx.Err()
	}
	data := &musterv1.PortForwardPodRequest{Input: &musterv1.PortForwardPodRequest_Data{Data: make([]byte, maxInput+1)}}
	for name, c := range map[string]struct {
		input []*musterv1.PortForwardPodRequest
		want  string
	}{
		"no start":          {[]*musterv1.PortForwardPodRequest{{}}, "start"},
		"no port":           {[]*musterv1.PortForwardPodRequest{toPort("a", 0)}, "start.port"},
		"a port too high":   {[]*musterv1.PortForwardPodRequest{toPort("a", 65536)}, "start.port"},
		"started twice":     {[]*musterv1.PortForwardPodRequest{toPort("a", 80), toPort("a", 80)}, "start"},
		"oversized message": {[]*musterv1.PortForwardPodRequest{toPort("a", 80), data}, "data"},
	} {
		_, err := w.forward(t, c.input...)
		wantStatus(t, name, err, codes.InvalidArgument, "INVALID")
		if !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want it to name %s", name, err, c.want)
		}
	}
}
