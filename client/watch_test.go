package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// script is a connection whose streams are written as text. Each stream is a list of steps with
// commas between them:
//
//	refuse, hang     as the only step: the stream can't be opened
//	restarted        as the first step: another process serves this and all later streams
//	ADDED a 1 x @5   a response: the type, then optionally name, UID and value, and the revision
//	quiet            nothing happens for an hour
//	EOF, DENIED      the stream ends normally, or with this reason
//
// A stream breaks after its last step. The watch is denied after the last stream.
type script struct {
	grpc.ClientConnInterface
	grpc.ClientStream
	streams, steps []string
	process        byte
	ctx            context.Context
	// log has the requests' revisions and the events, in order.
	log []string
}

var errAway = status.Error(codes.Unavailable, "away")

func (s *script) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if len(s.streams) == 0 {
		return nil, withReason(reasonError(codes.PermissionDenied, ErrDenied))
	}
	s.steps, s.streams = strings.Split(s.streams[0], ", "), s.streams[1:]
	switch s.steps[0] {
	case "refuse":
		return nil, errAway
	case "hang":
		<-ctx.Done()
		return nil, status.FromContextError(ctx.Err()).Err()
	case "restarted":
		s.process, s.steps = s.process+1, s.steps[1:]
	}
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Raw: []byte{s.process}}}}
	s.ctx = peer.NewContext(ctx, &peer.Peer{AuthInfo: credentials.TLSInfo{State: state}})
	return s, nil
}

func (s *script) Context() context.Context { return s.ctx }
func (s *script) CloseSend() error         { return nil }

func (s *script) SendMsg(m any) error {
	s.log = append(s.log, fmt.Sprint("from ", revisionOf(m.(proto.Message))))
	return nil
}

func (s *script) RecvMsg(m any) error {
	if len(s.steps) == 0 {
		return errAway
	}
	step, at, _ := strings.Cut(s.steps[0], " @")
	s.steps = s.steps[1:]
	w := append(strings.Fields(step), "", "", "", "")
	change := musterv1.ChangeType(musterv1.ChangeType_value["CHANGE_TYPE_"+w[0]])
	switch {
	case step == "quiet":
		time.Sleep(time.Hour)
		return s.RecvMsg(m)
	case step == "EOF":
		return io.EOF
	case change == 0:
		return withReason(reasonError(codes.Unknown, Reason(step)))
	}
	revision, _ := strconv.ParseInt(at, 10, 64)
	meta := &musterv1.ObjectMeta{Name: w[1], Uid: w[2], Labels: map[string]string{"value": w[3]}}
	switch m := m.(type) {
	case *musterv1.WatchPodsResponse:
		m.Type = change
		m.Revision = revision
		m.Pod = &musterv1.Pod{Meta: meta}
	case *musterv1.WatchEndpointsResponse:
		m.Type = change
		m.Revision = revision
		m.Endpoints = &musterv1.Endpoints{Meta: meta}
	case *musterv1.WatchProbesResponse: // the value is the verdict, and every response has another latest attempt
		name, container, _ := strings.Cut(w[1], "/")
		m.Type, m.Probe = change, &musterv1.ProbeState{
			Pod: &musterv1.ObjectReference{Name: name, Uid: w[2]}, Container: container,
			Verdict:   musterv1.ProbeResult(musterv1.ProbeResult_value["PROBE_RESULT_"+w[3]]),
			RunLength: int32(len(s.log)), Last: &musterv1.ProbeAttempt{Output: fmt.Sprint(len(s.log))},
		}
	}
	return nil
}

func describe(e Event[proto.Message]) string {
	words := []string{string(e.Type)}
	if p, ok := e.Object.(*musterv1.ProbeState); ok {
		words = append(words, p.Pod.Name+"/"+p.Container, p.Pod.Uid, strings.TrimPrefix(p.Verdict.String(), "PROBE_RESULT_"))
	} else if m := metaOf(e.Object); m != nil {
		words = append(words, m.Name, m.Uid, m.Labels["value"])
	}
	return strings.Join(words, " ")
}

func TestWatchDeliversOnlyDifferences(t *testing.T) {
	pods, probes := &musterv1.WatchPodsRequest{}, &musterv1.WatchProbesRequest{}
	for name, c := range map[string]struct {
		req     proto.Message
		streams []string
		want    string
	}{
		"a broken stream resumes at its last revision": {pods,
			[]string{"ADDED a 1 x, SYNCED @5, MODIFIED a 1 y @6", "MODIFIED a 1 y @6, MODIFIED b 2 x @7, WATCH_TOO_SLOW", "DELETED a @8, EOF"},
			"from 0, Added a 1 x, Synced, Modified a 1 y, from 6, Added b 2 x, from 7, Deleted a 1 y"},
		"a quiet stream resumes again": {pods,
			[]string{"SYNCED @5", "quiet", "quiet"}, "from 0, Synced, from 5, from 5"},
		"the deletion of an unknown object is dropped": {pods,
			[]string{"SYNCED @5", "DELETED a @6"}, "from 0, Synced, from 5"},
		"a compacted revision leads to a list": {pods,
			[]string{"ADDED a 1 x, ADDED b 2 x, ADDED c 3 x, SYNCED @5", "quiet, REVISION_COMPACTED", "ADDED a 1 x, ADDED b 2 y, SYNCED @9"},
			"from 0, Added a 1 x, Added b 2 x, Added c 3 x, Synced, from 5, Disconnected, from 0, Deleted c 3 x, Modified b 2 y, Synced"},
		"another process with a lower revision is listed": {pods,
			[]string{"ADDED a 1 x, SYNCED @50", "restarted", "ADDED a 1 old, SYNCED @3", "quiet"},
			"from 0, Added a 1 x, Synced, Disconnected, from 0, Modified a 1 old, Synced, from 3"},
		"each failed retry is reported": {pods,
			[]string{"refuse", "SYNCED @5", "refuse", "refuse", "SYNCED @5"},
			"Disconnected, from 0, Synced, Disconnected, Disconnected, from 0, Synced"},
		"a server that does not respond is reported": {pods,
			[]string{"SYNCED @5", "hang", "SYNCED @5"}, "from 0, Synced, Disconnected, from 0, Synced"},
		"an incomplete list is not delivered": {pods,
			[]string{"ADDED gone 1 x @4", "ADDED a 2 x, SYNCED @5", "refuse", "ADDED b 3 x", "ADDED a 2 x, SYNCED @7"},
			"from 0, Disconnected, from 0, Added a 2 x, Synced, Disconnected, from 0, Disconnected, from 0, Synced"},
		"a replaced object is deleted and added": {pods,
			[]string{"ADDED a 1 x, SYNCED @5, MODIFIED a 2 x @6", "refuse", "ADDED a 3 x, SYNCED @9"},
			"from 0, Added a 1 x, Synced, Deleted a 1 x, Added a 2 x, Disconnected, from 0, Deleted a 2 x, Added a 3 x, Synced"},
		"endpoints never resume": {&musterv1.WatchEndpointsRequest{},
			[]string{"ADDED a 1 x @5, SYNCED @5", "SYNCED @6"},
			"from 0, Added a 1 x, Synced, Disconnected, from 0, Deleted a 1 x, Synced, Disconnected"},
		"a probe's latest attempt is no difference": {probes,
			[]string{"ADDED a/x 1 SUCCESS, ADDED a/y 1 SUCCESS, SYNCED", "ADDED a/x 1 SUCCESS, ADDED a/y 1 FAILURE, SYNCED, DENIED"},
			"from 0, Added a/x 1 SUCCESS, Added a/y 1 SUCCESS, Synced, Disconnected, from 0, Modified a/y 1 FAILURE, Synced"},
		"changes during a list are merged": {probes,
			[]string{"ADDED a/x 1 SUCCESS, ADDED b/x 2 SUCCESS, MODIFIED a/x 1 FAILURE, DELETED b/x 2, SYNCED, DENIED"},
			"from 0, Added a/x 1 FAILURE, Synced"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &script{streams: c.streams}
				var last error
				for e, err := range Watch[proto.Message](t.Context(), s, c.req) {
					last = err
					if err == nil {
						s.log = append(s.log, describe(e))
					}
					if (e.Type == Disconnected) != (e.Err != nil) {
						t.Errorf("%s has the cause %v", e.Type, e.Err)
					}
				}
				if d := cmp.Diff(strings.Split(c.want, ", "), s.log); d != "" || !errors.Is(last, ErrDenied) {
					t.Errorf("ended with %v\n%s", last, d)
				}
			})
		})
	}
}

func TestWatchBackoffIsBoundedAndJittered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{streams: strings.Fields(strings.Repeat("refuse ", 100))}
		var pauses []time.Duration
		last := time.Now()
		for range Watch[*musterv1.Pod](t.Context(), s, &musterv1.WatchPodsRequest{}) {
			pauses, last = append(pauses, time.Since(last)), time.Now()
		}
		distinct := map[time.Duration]bool{}
		for _, p := range pauses[10:] {
			distinct[p] = true
			if p < time.Second || p > 2*time.Second {
				t.Errorf("a pause of %v", p)
			}
		}
		if pauses[1] > 100*time.Millisecond || len(distinct) < 80 {
			t.Errorf("pauses: %v", pauses)
		}
	})
}

func TestWatchEndsWithItsContext(t *testing.T) {
	for _, streams := range []string{"hang", strings.Repeat("refuse ", 1000)} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			began := time.Now()
			var last error
			for _, last = range Watch[*musterv1.Pod](ctx, &script{streams: strings.Fields(streams)}, &musterv1.WatchPodsRequest{}) {
			}
			if !errors.Is(last, context.DeadlineExceeded) || time.Since(began) != time.Minute {
				t.Errorf("after %v: %v", time.Since(began), last)
			}
		})
	}
}

func TestLeavingWatchAtAnyEventClosesStream(t *testing.T) {
	for stop := range 9 {
		synctest.Test(t, func(t *testing.T) {
			s := &script{streams: []string{"ADDED a 1 x, ADDED b 2 x, SYNCED @5, MODIFIED a 3 x @6", "refuse", "ADDED a 3 y, SYNCED @7"}}
			n := 0
			for _, err := range Watch[*musterv1.Pod](t.Context(), s, &musterv1.WatchPodsRequest{}) {
				n++
				if err != nil || n > stop {
					break
				}
			}
			if n != stop+1 || s.ctx.Err() == nil {
				t.Errorf("%d events, want %d; the stream's context has the error %v", n, stop+1, s.ctx.Err())
			}
		})
	}
}

func TestEveryListAndWatchMethodIsSupported(t *testing.T) {
	for service := range services() {
		for i := range service.Methods().Len() {
			m := service.Methods().Get(i)
			verb := "List"
			if m.IsStreamingServer() {
				verb = "Watch"
			}
			if !strings.HasPrefix(string(m.Name()), verb) || m.Name() == "WatchProbeResults" || m.Name() == "WatchCheckResults" {
				continue
			}
			found, err := findMethod[proto.Message](verb, newMessage(m.Input()))
			if err != nil {
				t.Fatal(err)
			}
			// keyOf must know every type of object.
			object := found.objects.Message()
			if verb == "Watch" && object.Fields().ByName("meta") == nil && object.Name() != "ProbeState" && object.Name() != "CheckTarget" {
				t.Errorf("%s: the objects have no key", m.Name())
			}
		}
	}
}
