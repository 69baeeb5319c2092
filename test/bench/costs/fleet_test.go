package costs

import (
	"testing"
	"time"
)

// aFleet sends 60 results per second.
var aFleet = fleetSize{agents: 100, pods: 2, coordinators: 3}

// atRest returns the status of aFleet after some seconds at rest.
func atRest(seconds int) fleetStatus {
	return fleetStatus{
		at: time.Unix(int64(seconds), 0), term: "a/1", revision: 500, results: 60 * int64(seconds), readyNodes: 100,
		coordinators: []string{"a", "b", "c"},
	}
}

func TestFleetIsInvalidUnlessAtRestForTheWholeWindow(t *testing.T) {
	for want, change := range map[string]func(*fleetStatus){
		"":                        func(s *fleetStatus) { s.results -= 100 },
		"from a/1 to a/2":         func(s *fleetStatus) { s.term = "a/2" },
		"writes to the store: 1":  func(s *fleetStatus) { s.revision++ },
		"99 of 100 nodes":         func(s *fleetStatus) { s.readyNodes-- },
		"2 of 3 coordinators":     func(s *fleetStatus) { s.coordinators = s.coordinators[:2] },
		"3000 results, want 3600": func(s *fleetStatus) { s.results = 3000 },
		"4200 results, want 3600": func(s *fleetStatus) { s.results = 4200 },
	} {
		last := atRest(60)
		change(&last)
		wantProblem(t, aFleet.problems(atRest(0), last), want)
	}
}

func TestRestBeginsOnlyAfterTheLastChangeOfAVerdict(t *testing.T) {
	// The store is quiet for 30 s without results. Then verdicts change for 15 s, and the steady
	// phase follows.
	d := restDetector{size: aFleet}
	for second := range 100 {
		status := atRest(second)
		status.results = 60 * int64(max(second-30, 0))
		status.revision += 10 * int64(min(max(second-30, 0), 15))
		if d.observe(status) != nil {
			continue
		}
		if want := 45 + int(quietTime.Seconds()); second != want {
			t.Errorf("at rest after %d s, want %d s", second, want)
		}
		return
	}
	t.Error("the fleet never came to rest")
}

func TestBusiestCoordinatorMayBeAFollower(t *testing.T) {
	costs := func(ms time.Duration, mib int64) figures {
		return figures{elapsed: time.Second, cpu: ms * time.Millisecond, anonBytes: mib << 20}
	}
	got := summarize(costs(58, 200), []figures{costs(60, 100), costs(68, 110)})
	for row, want := range map[string]figures{
		leaderRow: costs(58, 200), followerRow: costs(64, 105), busiestRow: costs(68, 110), totalRow: costs(186, 410),
	} {
		if got[row] != want {
			t.Errorf("%s: got %+v, want %+v", row, got[row], want)
		}
	}
}
