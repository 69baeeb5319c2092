package loadtest

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
)

// The kinds of losses, and the classes of pods.
const (
	LossKill = "kill"
	LossHang = "hang"
	LossCut  = "cut"

	ClassFast   = "fast"
	ClassFenced = "fenced"
)

// overloadThreshold is from which part of the processors' time on figures are those of the machine, not of muster.
const overloadThreshold = 0.9

// FailoverResult is what a test has measured: one JSON object, with the same keys always.
type FailoverResult struct {
	// Test is "failover".
	Test    string  `json:"test"`
	Version string  `json:"version"`
	Machine Machine `json:"machine"`
	Agents  int     `json:"agents"`
	// Pods are how many there are of each class.
	Pods int `json:"pods_per_class"`
	// Rounds are how many there were to be of each kind of loss.
	Rounds int     `json:"rounds"`
	Lease  float64 `json:"lease_seconds"`
	Seed   uint64  `json:"seed"`
	// Hosts is whether coordinator and agents had hosts of their own, and not loopback.
	Hosts       bool `json:"hosts"`
	Interrupted bool `json:"interrupted"`
	// Doubled are single-instance pods that two instances of were seen to write at a time: must be 0.
	Doubled int `json:"doubled_writers"`
	// Overlapped are moves of fast pods of which an older instance wrote when the new one had begun, as it may: it was woken, or
	// started anew by a node that was back.
	Overlapped int              `json:"overlapped_fast"`
	Figures    []FailoverFigure `json:"figures"`
	Losses     []Loss           `json:"losses"`
}

// FailoverFigure is how long pods of a class took after losses of a kind, always from the loss on.
type FailoverFigure struct {
	Kind  string `json:"kind"`
	Class string `json:"class"`
	Moves int    `json:"moves"`
	// Detected is until the node was shown not to be Ready, Bound until the new binding was, Started until the new instance's own
	// first write, Ready until it was shown to be Ready.
	Detected Quantiles `json:"shown"`
	Bound    Quantiles `json:"bound"`
	Started  Quantiles `json:"started"`
	Ready    Quantiles `json:"ready"`
}

// Quantiles are of ms; null where nothing was measured.
type Quantiles struct {
	P50 *float64 `json:"p50_ms"`
	P95 *float64 `json:"p95_ms"`
	Max *float64 `json:"max_ms"`
}

// Loss is one round.
type Loss struct {
	Kind string `json:"kind"`
	Node string `json:"node"`
	// Detected is in ms from the loss on.
	Detected float64 `json:"shown_ms"`
	// Doubled are single-instance pods, whether they moved or not, that two instances of were seen to write at a time.
	Doubled int `json:"doubled_writers"`
	// Busy is the part of the processors' time that was used, by anybody, until the pods ran elsewhere: 0 to 1.
	Busy  float64 `json:"busy"`
	Moves []Move  `json:"moves"`
}

// Move is what became of a pod of the lost node, in ms from the loss on.
type Move struct {
	Pod     string  `json:"pod"`
	Class   string  `json:"class"`
	To      string  `json:"to"`
	Bound   float64 `json:"bound_ms"`
	Started float64 `json:"started_ms"`
	Ready   float64 `json:"ready_ms"`
	// Doubled is whether an older instance wrote when the new one had begun, until all was Ready and the node back.
	Doubled bool `json:"doubled"`
}

// nearestRanks takes the nearest rank, so that each is a value that was measured.
func nearestRanks(values []float64) Quantiles {
	if len(values) == 0 {
		return Quantiles{}
	}
	sorted := slices.Sorted(slices.Values(values))
	at := func(q float64) *float64 {
		v := sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
		return &v
	}
	return Quantiles{at(0.5), at(0.95), at(1)}
}

// summarize works the figures out of the losses.
func (r *FailoverResult) summarize(kinds []string) {
	for _, l := range r.Losses {
		r.Doubled += l.Doubled
	}
	for _, kind := range kinds {
		for _, class := range []string{ClassFast, ClassFenced} {
			var shown, bound, started, ready []float64
			for _, l := range r.Losses {
				if l.Kind != kind {
					continue
				}
				any := false
				for _, m := range l.Moves {
					if m.Class != class {
						continue
					}
					any = true
					bound, started, ready = append(bound, m.Bound), append(started, m.Started), append(ready, m.Ready)
					if m.Doubled && class == ClassFast {
						r.Overlapped++
					}
				}
				if any {
					shown = append(shown, l.Detected)
				}
			}
			r.Figures = append(r.Figures, FailoverFigure{kind, class, len(ready), nearestRanks(shown), nearestRanks(bound), nearestRanks(started), nearestRanks(ready)})
		}
	}
}

func (q Quantiles) text() string {
	if q.P50 == nil {
		return "none"
	}
	return fmt.Sprintf("%.2fs %.2fs %.2fs", *q.P50/1000, *q.P95/1000, *q.Max/1000)
}

// Table is the result for people: rows of cells, the header first.
func (r *FailoverResult) Table() [][]string {
	rows := [][]string{{"LOSS", "CLASS", "MOVES", "SHOWN P50 P95 MAX", "BOUND P50 P95 MAX", "STARTED P50 P95 MAX", "READY P50 P95 MAX"}}
	for _, f := range r.Figures {
		rows = append(rows, []string{f.Kind, f.Class, strconv.Itoa(f.Moves), f.Detected.text(), f.Bound.text(), f.Started.text(), f.Ready.text()})
	}
	return rows
}

// Notes are lines below the table.
func (r *FailoverResult) Notes() string {
	var b strings.Builder
	where := "on loopback"
	if r.Hosts {
		where = "each on a host of its own"
	}
	fmt.Fprintf(&b, "all from the loss on; %d agents %s, %d pods of each class, %d rounds of each kind, lease %gs, seed %d\n", r.Agents, where, r.Pods, r.Rounds, r.Lease, r.Seed)
	fmt.Fprintf(&b, "writers doubled: %d of single-instance pods (must be 0); fast pods that ran twice for a moment, as they may: %d\n", r.Doubled, r.Overlapped)
	busy := 0
	for _, l := range r.Losses {
		if l.Busy > overloadThreshold {
			busy++
		}
	}
	if busy > 0 {
		fmt.Fprintf(&b, "this machine was too busy: in %d of %d rounds more than %.0f%% of its processors' time was used while pods moved, and muster waited\n"+
			"for processors; see it with fewer agents\n", busy, len(r.Losses), 100*overloadThreshold)
	}
	if r.Interrupted {
		fmt.Fprintln(&b, "ended early")
	}
	for _, row := range machineRows(&r.Machine, r.Version) {
		fmt.Fprintf(&b, "%s: %s\n", row[0], row[1])
	}
	return b.String()
}

// ReportFailover writes a result of failover as Report writes another's.
func ReportFailover(w io.Writer, r *FailoverResult) error {
	longest := 1.0
	for _, l := range r.Losses {
		for _, m := range l.Moves {
			longest = max(longest, m.Started, m.Ready)
		}
	}
	return writePage(w, "failover.html", map[string]any{"Result": r, "Table": r.Table(), "Notes": r.Notes(), "Longest": longest})
}
