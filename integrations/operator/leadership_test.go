package operator

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
)

// scriptedLeaders has the name of the leader for each second since start. A dot stands for a second
// without one.
type scriptedLeaders struct {
	musterv1.CoordinatorServiceClient
	start   time.Time
	seconds string
}

func (s scriptedLeaders) ListCoordinators(
	context.Context, *musterv1.ListCoordinatorsRequest, ...grpc.CallOption,
) (*musterv1.ListCoordinatorsResponse, error) {
	name := string(s.seconds[time.Since(s.start)/time.Second])
	if name == "." {
		return nil, errors.New("no leader")
	}
	only := &musterv1.Coordinator{Name: name, Role: musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER}
	return &musterv1.ListCoordinatorsResponse{Coordinators: []*musterv1.Coordinator{only}}, nil
}

func TestTheWaitForARoleOutlastsAnyNumberOfShortElections(t *testing.T) {
	// Each wait ends in the last second of its script.
	for seconds, want := range map[string]role{
		"bbbbb..c..b..a": leader, "aaaaa..a..a..b": follower, "....": leader, "..b..bbbb....": leader, "a..a....": follower,
	} {
		synctest.Test(t, func(t *testing.T) {
			script := scriptedLeaders{start: time.Now(), seconds: seconds}
			op := &operator{Config: Config{Coordinator: "a"}}
			err := op.awaitRole(t.Context(), &object.Client{Client: &client.Client{Coordinators: script}}, want, 3*time.Second)
			last := len(seconds) - 1
			if got := int(time.Since(script.start) / time.Second); got != last || (err != nil) != (seconds[last] == '.') {
				t.Errorf("%s: got %v in second %d", seconds, err, got)
			}
		})
	}
}
