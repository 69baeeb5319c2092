package promise

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"
)

func TestMain(m *testing.M) {
	http.DefaultTransport = &receivers
	debug.SetGCPercent(400) // the heap is tiny, so the default would collect all the time
	m.Run()
}

func TestPromiseHoldsInRandomHistories(t *testing.T) {
	histories, err := strconv.ParseUint(os.Getenv("MUSTER_ALERT_HISTORIES"), 10, 64)
	if err != nil && testing.Short() {
		t.Skip("simulates ten hours, unless MUSTER_ALERT_HISTORIES has another number")
	}
	if err != nil {
		histories = 10
	}
	var mu sync.Mutex
	demands := map[string]int{}
	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))
	for seed := range histories {
		workers.Go(func() error {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				j := runAndJudge(t, drawWorld(seed))
				mu.Lock()
				defer mu.Unlock()
				for rule, count := range j.demands {
					demands[rule] += count
				}
			})
			return nil
		})
	}
	workers.Wait()
	t.Log("the judge's demands:", demands)
}

// Only long runs draw these histories.
func TestPromiseHoldsInHistoriesThatOnceBrokeIt(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates an hour for each history")
	}
	for name, seed := range map[string]uint64{
		"a suspect outpost returns with the uplink":              788,
		"a node often meets the end of a crash":                  973,
		"an edit during the wait for another zone":               2778,
		"a takeover while a suspect node fails only a few hosts": 3828,
	} {
		t.Run(name, func(t *testing.T) { runAndJudge(t, drawWorld(seed)) })
	}
}

func runAndJudge(t *testing.T, w *world) *judge {
	j := judgeMessages(w, run(t, w))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(j.describe())
		}
	})
	for _, violation := range slices.Sorted(maps.Values(j.violations)) {
		t.Error(violation)
	}
	return j
}

// describe returns the world and the webhooks' messages, for a failed test.
func (j *judge) describe() string {
	lines := []string{"nodes " + j.layout}
	for _, c := range j.checks {
		lines = append(lines, fmt.Sprintf("check %s: period %v, alert %t after %v to %s", c.name, c.period, !c.noAlert, c.alertAfter, c.receiver))
	}
	for _, f := range j.faults {
		lines = append(lines, f.String())
	}
	for _, m := range j.messages {
		for _, n := range m.Alerts {
			lines = append(lines, fmt.Sprintf("%v: %s gets %s %s %.300s %s: %s", m.at.Truncate(second), m.receiver, n.Status, n.name(),
				strings.Join(n.subjects(), " "), n.Annotations["resolution"], n.Annotations["description"]))
		}
	}
	return strings.Join(lines, "\n")
}
