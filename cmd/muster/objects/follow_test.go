package objects

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	api "github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// flakyServer serves a number of probe watches. Each has an empty list, and breaks after an hour.
// Later watches fail at once.
type flakyServer struct {
	grpc.ClientConnInterface
	grpc.ClientStream
	watches int
	synced  bool
	// takeovers is the number of watches that fail first, because the leader changes.
	takeovers int
}

var errAway = status.Error(codes.Unavailable, "the coordinator is away")

func (s *flakyServer) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	s.takeovers--
	if s.takeovers >= 0 {
		return nil, errors.Join(errAway, api.ErrNotLeader)
	}
	if s.watches == 0 {
		return nil, errAway
	}
	s.watches, s.synced = s.watches-1, false
	return s, nil
}

func (s *flakyServer) Context() context.Context { return context.Background() }
func (s *flakyServer) SendMsg(any) error        { return nil }
func (s *flakyServer) CloseSend() error         { return nil }

func (s *flakyServer) RecvMsg(m any) error {
	if s.synced {
		time.Sleep(time.Hour)
		return errAway
	}
	m.(*musterv1.WatchProbesResponse).Type, s.synced = musterv1.ChangeType_CHANGE_TYPE_SYNCED, true
	return nil
}

func TestWatchGivesUpOneMinuteAfterLastContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var got []api.EventType
		err := object.Follow(t.Context(), &flakyServer{watches: 3}, kind.Probe, object.Query{}, func(ch object.Change) (bool, error) {
			got = append(got, ch.Type)
			return false, nil
		})
		took := time.Since(began) - 3*time.Hour
		if status.Code(err) != codes.Unavailable || took < time.Minute || took > time.Minute+5*time.Second {
			t.Errorf("after %v: %v", took, err)
		}
		if !slices.Equal(got, []api.EventType{api.Synced}) {
			t.Errorf("events %q, want one end of the initial list", got)
		}
	})
}

func TestWatchFailsAtOnceIfCoordinatorIsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := object.Follow(t.Context(), &flakyServer{}, kind.Probe, object.Query{}, nil)
		if status.Code(err) != codes.Unavailable || time.Since(began) != 0 {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestWatchBeginsDuringATakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done := func(object.Change) (bool, error) { return true, nil }
		if err := object.Follow(t.Context(), &flakyServer{takeovers: 2, watches: 1}, kind.Probe, object.Query{}, done); err != nil {
			t.Error(err)
		}
	})
}
