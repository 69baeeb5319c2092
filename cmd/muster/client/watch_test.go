package client

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// streamed returns an objectType whose watches are fake. Each argument lists the steps of one watch: an event such as "ADDED web
// uid-1", or a pause such as "QUIET 1h". A watch breaks after its last step. When all arguments are used up, new watches fail.
func streamed(streams ...[]string) *objectType {
	away := status.Error(codes.Unavailable, "the coordinator is away")
	return &objectType{watchFunc: func(context.Context, *client, query, int64) (func() (change, error), error) {
		if len(streams) == 0 {
			return nil, away
		}
		left := streams[0]
		streams = streams[1:]
		return func() (change, error) {
			if len(left) > 0 && strings.HasPrefix(left[0], "QUIET") {
				d, err := time.ParseDuration(strings.Fields(left[0])[1])
				if err != nil {
					return change{}, err
				}
				time.Sleep(d)
				left = left[1:]
			}
			if len(left) == 0 {
				return change{}, away
			}
			words := append(strings.Fields(left[0]), "", "")
			left = left[1:]
			return change{
				what: musterv1.ChangeType(musterv1.ChangeType_value["CHANGE_TYPE_"+words[0]]), item: item{name: words[1], uid: words[2]},
			}, nil
		}, nil
	}}
}

// followed calls follow and returns the watch events as text. It stops after the given event.
func followed(t *testing.T, k *objectType, last string) (events []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		err := follow(t.Context(), nil, k, query{}, func(ch change) (bool, error) {
			words := strings.TrimPrefix(ch.what.String(), "CHANGE_TYPE_") + " " + ch.item.name + " " + ch.item.uid
			events = append(events, strings.TrimSpace(words))
			return events[len(events)-1] == last, nil
		})
		if err != nil {
			t.Errorf("after %q: %v", events, err)
		}
	})
	return events
}

func TestFollowIgnoresDeletionOfUnknownObjects(t *testing.T) {
	got := followed(t, streamed([]string{"ADDED web 1", "SYNCED"}, []string{"DELETED other", "DELETED web"}), "DELETED web 1")
	if want := []string{"ADDED web 1", "SYNCED", "DELETED web 1"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestFollowReportsMissedDeletionsAfterRelist(t *testing.T) {
	got := followed(t, streamed([]string{"ADDED db 1", "ADDED job 2", "ADDED web 3", "SYNCED"},
		[]string{"ADDED db 1"}, []string{"ADDED job 2", "SYNCED"}), "DELETED web 3")
	if want := []string{"ADDED db 1", "ADDED job 2", "ADDED web 3", "SYNCED", "ADDED db 1", "ADDED job 2",
		"DELETED db 1", "DELETED web 3"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestIdleWatchSurvivesCoordinatorRestart(t *testing.T) {
	got := followed(t, streamed([]string{"SYNCED", "QUIET 1h"}, []string{"QUIET 1h"}, []string{"ADDED web 1"}), "ADDED web 1")
	if want := []string{"SYNCED", "ADDED web 1"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestWatchGivesUpAfterOneMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := make([][]string, 1000)
		began := time.Now()
		err := follow(t.Context(), nil, streamed(append([][]string{{"SYNCED", "QUIET 1h"}}, refused...)...),
			query{}, func(change) (bool, error) { return false, nil })
		if took := time.Since(began) - time.Hour; !isCode(err, codes.Unavailable) ||
			took < reconnectTimeout || took > reconnectTimeout+maxBackoff {
			t.Errorf("after %v: %v", took, err)
		}
	})
}
