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
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// defaultHistories is the number of random histories without MUSTER_ALERT_HISTORIES.
const defaultHistories = 200

func TestMain(m *testing.M) {
	http.DefaultTransport = &receivers
	debug.SetGCPercent(400) // the heap is tiny, so the default would collect all the time
	m.Run()
}

func TestPromiseHoldsInRandomHistories(t *testing.T) {
	histories, err := strconv.ParseUint(os.Getenv("MUSTER_ALERT_HISTORIES"), 10, 64)
	if err != nil {
		testenv.Slow(t, "simulates 200 histories of about an hour, unless MUSTER_ALERT_HISTORIES has another number")
	}
	if err != nil {
		histories = defaultHistories
	}
	var mu sync.Mutex
	demands := map[string]int{}
	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))
	for seed := range histories {
		workers.Go(func() error {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				w := drawWorld(seed)
				w.compared = seed%compareEvery == 0
				j := runAndJudge(t, w)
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

// describe returns what a person needs to understand a failed test: the settings, and the faults
// and the webhooks' messages by time.
func (j *judge) describe() string {
	lines := []string{fmt.Sprintf("nodes %s, seed %d, length %v", j.layout, j.seed, j.length)}
	for _, c := range j.checks {
		lines = append(lines, c.String())
	}
	for _, job := range j.jobs {
		lines = append(lines, fmt.Sprint("pings of ", job.name, ": ", j.pings(job)))
	}
	events := map[time.Duration][]string{}
	for _, f := range j.faults {
		events[f.from] = append(events[f.from], f.String())
	}
	for _, m := range j.messages {
		for _, n := range m.Alerts {
			events[m.at] = append(events[m.at], fmt.Sprintf("    %v: %s gets %s %s %.300s %s: %.200s", m.at.Truncate(second), m.receiver, n.Status,
				n.name(), strings.Join(n.subjects(), " "), n.Annotations["resolution"], n.Annotations["description"]))
		}
	}
	for _, at := range slices.Sorted(maps.Keys(events)) {
		lines = append(lines, events[at]...)
	}
	return strings.Join(lines, "\n")
}

func (c *simulatedCheck) String() string {
	if c.isJob() {
		return fmt.Sprintf("job %s: period %v, scheduled %t, grace %v, alerts to %s", c.name, c.period, c.scheduled, c.grace, c.receiver)
	}
	return fmt.Sprintf("check %s: period %v, alert %t after %v to %s, severity %q, answers %t",
		c.name, c.period, !c.noAlert, c.alertAfter, c.receivers(), c.severity, c.answers)
}

func (p ping) String() string {
	text := p.at.String()
	if p.failed {
		text += "(failed)"
	}
	if p.lost {
		text += "(lost)"
	}
	return text
}
