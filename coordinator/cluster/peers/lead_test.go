package peers

import (
	"testing"
	"testing/synctest"
	"time"

	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
)

func TestFollowerWhoseCopyStandsStillIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &Followers{answers: map[string]answer{}}
		for _, phase := range []struct {
			what                   string
			leader, follower, step int64
			ready                  bool
		}{
			{"no writes", 10, 10, 0, true},
			{"always a little behind", 20, 15, 1, true},
			{"misses one write", 101, 100, 0, false},
			{"has caught up", 101, 101, 0, true},
		} {
			for i := range int64(20) {
				f.record(&peerv1.HeartbeatResponse{Id: "b", Revision: phase.follower + i*phase.step}, phase.leader+i*phase.step)
				time.Sleep(heartbeatInterval)
			}
			if got := (status{answer: f.answers["b"], reachable: true}).ready(); got != phase.ready {
				t.Errorf("%s: ready is %t", phase.what, got)
			}
		}
	})
}
