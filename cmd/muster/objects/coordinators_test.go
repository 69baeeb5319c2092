package objects

import (
	"context"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

const (
	leads   = musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER
	follows = musterv1.CoordinatorRole_COORDINATOR_ROLE_FOLLOWER
	learns  = musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER
)

// coordinatorServer stands in for the coordinator service, which is not part of coordinator/api. It
// has three coordinators, and m3 is away.
type coordinatorServer struct {
	musterv1.UnimplementedCoordinatorServiceServer
}

func (coordinatorServer) GetTime(context.Context, *musterv1.GetTimeRequest) (*musterv1.GetTimeResponse, error) {
	return &musterv1.GetTimeResponse{Time: timestamppb.Now()}, nil
}

func threeCoordinators() []*musterv1.Coordinator {
	return []*musterv1.Coordinator{
		{Name: "m1", Role: follows, Address: "10.0.0.1:7700", Version: "0.1.0", Reachable: true, Lag: 12},
		{Name: "m2", Role: leads, Address: "10.0.0.2:7700", Version: "0.2.0", Reachable: true},
		{Name: "m3", Role: follows, Address: "10.0.0.3:7700", Version: "0.1.0", Lag: 5, MayStop: true, Message: "no answer for 3m"},
	}
}

func (coordinatorServer) ListCoordinators(context.Context, *musterv1.ListCoordinatorsRequest) (*musterv1.ListCoordinatorsResponse, error) {
	return &musterv1.ListCoordinatorsResponse{Coordinators: threeCoordinators()}, nil
}

func (coordinatorServer) DeleteCoordinator(
	_ context.Context, r *musterv1.DeleteCoordinatorRequest,
) (*musterv1.DeleteCoordinatorResponse, error) {
	all := threeCoordinators()
	switch i := slices.IndexFunc(all, func(c *musterv1.Coordinator) bool { return c.GetName() == r.GetName() }); {
	case i < 0:
		return nil, notFound("coordinator")
	case all[i].GetReachable() && !r.GetForce():
		return nil, withReason(codes.FailedPrecondition, "too few voters would remain", "QUORUM_RISK")
	}
	return &musterv1.DeleteCoordinatorResponse{}, nil
}

func TestStatusExplainsWhatOneMoreLossMeans(t *testing.T) {
	leader := &musterv1.Coordinator{Name: "m2", Role: leads, Reachable: true}
	other := func(name string, role musterv1.CoordinatorRole) *musterv1.Coordinator {
		return &musterv1.Coordinator{Name: name, Role: role, Reachable: true}
	}
	for name, c := range map[string]struct {
		coordinators []*musterv1.Coordinator
		tolerated    int32
		want         []string
	}{
		"alone": {[]*musterv1.Coordinator{leader}, 0, []string{"leader:   coordinator-1\nnodes: "}},
		"a learner": {[]*musterv1.Coordinator{leader, other("m3", learns)}, 0, []string{
			"others:   m3 has no vote yet\nquorum:   AT RISK: ",
		}},
		"three": {[]*musterv1.Coordinator{other("m1", follows), leader, other("m3", follows)}, 1, []string{
			"others:   m1 follows, m3 follows\nquorum:   safe: the cluster keeps working if any one coordinator fails\n",
		}},
		"one is away": {threeCoordinators(), 0, []string{
			"others:   m1 follows with a lag of 12 revision(s), m3 is unreachable\n",
			"quorum:   AT RISK: the loss of one more coordinator can stop the API", "warning:  m3: no answer for 3m\n",
		}},
		"five": {append(slices.Repeat([]*musterv1.Coordinator{other("m", follows)}, 4), leader), 2, []string{"if any 2 coordinators fail\n"}},
	} {
		f := aCluster(t)
		set(f, &f.coordinators, &musterv1.ListCoordinatorsResponse{Coordinators: c.coordinators, FailuresTolerated: c.tolerated})
		s := newShell(t, f)
		out := s.ok("status")
		for _, want := range c.want {
			if !strings.Contains(out, want) {
				t.Errorf("%s: status lacks %q:\n%s", name, want, out)
			}
		}
		v := decode[map[string]any](t, s.ok("status", "-o", "json"))
		if len(v["coordinators"].([]any)) != len(c.coordinators) || v["failures_tolerated"] != float64(c.tolerated) {
			t.Errorf("%s: status -o json: %v", name, v)
		}
	}
}

func TestMissingQuorumSaysThatNothingWasChanged(t *testing.T) {
	f := aCluster(t)
	fail[proto.Message](f, withReason(codes.Unavailable, "no quorum", "NO_QUORUM"))
	if a := newShell(t, f).run("get", "coordinators"); a.status != 1 || !strings.Contains(a.stderr, "no quorum: nothing was changed") {
		t.Errorf("got %+v", a)
	}
}
