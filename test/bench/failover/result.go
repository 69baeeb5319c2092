package failover

import (
	_ "embed"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/loadtest/harness"
)

// Kinds of faults and failover classes, as they appear in results.
const (
	LossKill  = "kill"
	LossHang  = "hang"
	LossCut   = "cut"
	LossPower = "power"
	// LossFull is a power loss of a node with FullNodePods further pods.
	LossFull = "full"

	ClassFast   = "fast"
	ClassFenced = "fenced"
)

// overloadThreshold is the CPU utilization above which the machine counts as overloaded. The
// results then show the limits of the machine, not the limits of muster.
const overloadThreshold = 0.9

// Result is the result of a failover test. Its JSON encoding includes every field, even if the
// field is empty.
type Result struct {
	// Test is "failover".
	Test    string          `json:"test"`
	Version string          `json:"version"`
	Machine harness.Machine `json:"machine"`
	Agents  int             `json:"agents"`
	// Pods is the number of pods in each of the two failover classes "fast" and "fenced".
	Pods int `json:"pods_per_class"`
	// Rounds is the configured number of rounds per kind of fault.
	Rounds int     `json:"rounds"`
	Lease  float64 `json:"lease_seconds"`
	Seed   uint64  `json:"seed"`
	// Hosts is true if the coordinator and each agent had their own network namespace, and false if
	// they shared the loopback interface.
	Hosts bool `json:"hosts"`
	// BlockUDP is true if UDP between the machines was dropped, except the tunnel.
	BlockUDP    bool `json:"block_udp"`
	Interrupted bool `json:"interrupted"`
	// Doubled counts how often two instances of a fenced pod ran at the same time. It must be 0.
	Doubled int `json:"doubled_writers"`
	// Overlapped counts the moves of fast pods in which the old instance was still running after
	// the new one had started. The fast class allows this.
	Overlapped int      `json:"overlapped_fast"`
	Figures    []Figure `json:"figures"`
	Losses     []Loss   `json:"losses"`
	// Clients summarizes the outages in the power losses.
	Clients []ClientFigure `json:"clients"`
	// LeftOut names the default measurements that this user or machine can't take, and the reason.
	LeftOut string `json:"left_out"`
}

// Client identifies a client of the power losses.
type Client struct {
	// Class is the failover class of its server.
	Class string `json:"class"`
	// Connection is "new" if the client connects for each request, and "open" if it keeps its
	// connection.
	Connection string `json:"connection"`
}

// Outage is what one client saw of one power loss. It ends with the first answer of the server's
// replacement.
type Outage struct {
	Client
	// Duration counts from the fault, in ms.
	Duration float64 `json:"outage_ms"`
	// AfterReady counts from the time when the API showed the replacement as Ready, in ms. It is
	// negative if the answer came first.
	AfterReady float64 `json:"after_ready_ms"`
}

// ClientFigure summarizes the values of Outage for one client.
type ClientFigure struct {
	Client
	Losses     int       `json:"losses"`
	Duration   Quantiles `json:"outage"`
	AfterReady Quantiles `json:"after_ready"`
}

// Figure summarizes the moves for one kind of fault and one failover class. Times are measured from
// the fault.
type Figure struct {
	Kind  string `json:"kind"`
	Class string `json:"class"`
	Moves int    `json:"moves"`
	// Detected is the time until the API showed the node as not Ready.
	Detected Quantiles `json:"shown"`
	// Bound is the time until the API showed the pod on a new node.
	Bound Quantiles `json:"bound"`
	// Started is the time until the pod's program was running on the new node.
	Started Quantiles `json:"started"`
	// Ready is the time until the API showed the pod as Ready on the new node.
	Ready Quantiles `json:"ready"`
}

// Quantiles summarizes durations in ms. The fields are nil if nothing was measured.
type Quantiles struct {
	P50 *float64 `json:"p50_ms"`
	P95 *float64 `json:"p95_ms"`
	Max *float64 `json:"max_ms"`
}

// Loss is the result of one round, in which one node fails.
type Loss struct {
	Kind string `json:"kind"`
	Node string `json:"node"`
	// Detected is the time from the fault until the API showed the node as not Ready, in ms.
	Detected float64 `json:"shown_ms"`
	// Lost is the time from the fault until the API showed the node as Lost, in ms.
	Lost float64 `json:"lost_ms"`
	// Doubled counts how often two instances of a fenced pod ran at the same time. It includes pods
	// that did not move.
	Doubled int `json:"doubled_writers"`
	// Busy is the machine's CPU utilization while the pods moved, from 0 to 1.
	Busy  float64 `json:"busy"`
	Moves []Move  `json:"moves"`
	// Outages is empty unless the fault is LossPower.
	Outages []Outage `json:"outages"`
}

// Move describes the failover of one pod. Times are in ms since the fault.
type Move struct {
	Pod     string  `json:"pod"`
	Class   string  `json:"class"`
	To      string  `json:"to"`
	Bound   float64 `json:"bound_ms"`
	Started float64 `json:"started_ms"`
	Ready   float64 `json:"ready_ms"`
	// Doubled is true if the old instance was still running after the new one had started.
	Doubled bool `json:"doubled"`
}

// nearestRanks computes quantiles with the nearest-rank method, so each quantile is a measured
// value.
func nearestRanks(values []float64) Quantiles {
	if len(values) == 0 {
		return Quantiles{}
	}
	sorted := slices.Sorted(slices.Values(values))
	at := func(q float64) *float64 { return &sorted[int(math.Ceil(q*float64(len(sorted))))-1] }
	return Quantiles{at(0.5), at(0.95), at(1)}
}

// summarize computes the totals and the timing statistics from the node failures in r.Losses.
func (r *Result) summarize(kinds []string) {
	for _, l := range r.Losses {
		r.Doubled += l.Doubled
	}
	r.summarizeOutages()
	for _, kind := range kinds {
		for _, class := range []string{ClassFast, ClassFenced} {
			var detected, bound, started, ready []float64
			for _, l := range r.Losses {
				if l.Kind != kind {
					continue
				}
				moved := false
				for _, m := range l.Moves {
					if m.Class != class {
						continue
					}
					moved = true
					bound = append(bound, m.Bound)
					started = append(started, m.Started)
					ready = append(ready, m.Ready)
					if m.Doubled && class == ClassFast {
						r.Overlapped++
					}
				}
				if moved {
					detected = append(detected, l.Detected)
				}
			}
			r.Figures = append(r.Figures, Figure{
				kind, class, len(ready), nearestRanks(detected), nearestRanks(bound), nearestRanks(started), nearestRanks(ready),
			})
		}
	}
}

func (r *Result) summarizeOutages() {
	for _, client := range clients {
		var durations, afterReady []float64
		for _, l := range r.Losses {
			for _, o := range l.Outages {
				if o.Client == client {
					durations = append(durations, o.Duration)
					afterReady = append(afterReady, o.AfterReady)
				}
			}
		}
		if len(durations) > 0 {
			r.Clients = append(r.Clients, ClientFigure{client, len(durations), nearestRanks(durations), nearestRanks(afterReady)})
		}
	}
}

func (q Quantiles) text() string {
	if q.P50 == nil {
		return "none"
	}
	return fmt.Sprintf("%.2fs %.2fs %.2fs", *q.P50/1000, *q.P95/1000, *q.Max/1000)
}

// Table returns the summary as rows of cells. The first row is the header.
func (r *Result) Table() [][]string {
	rows := [][]string{{"FAULT", "CLASS", "MOVES", "DETECTED P50 P95 MAX", "BOUND P50 P95 MAX", "STARTED P50 P95 MAX", "READY P50 P95 MAX"}}
	for _, f := range r.Figures {
		rows = append(rows, []string{f.Kind, f.Class, strconv.Itoa(f.Moves), f.Detected.text(), f.Bound.text(), f.Started.text(), f.Ready.text()})
	}
	return rows
}

// Notes returns the text to print below the table.
func (r *Result) Notes() string {
	var b strings.Builder
	where := "on loopback"
	if r.Hosts {
		where = "on separate hosts"
	}
	if r.BlockUDP {
		where += " without UDP"
	}
	fmt.Fprintf(&b, "times are since the fault; %d agents %s, %d pods per class, %d rounds per fault, lease %gs, seed %d\n",
		r.Agents, where, r.Pods, r.Rounds, r.Lease, r.Seed)
	if len(r.timesUntilLost(LossFull)) > 0 {
		fmt.Fprintf(&b, "%s is a power loss of a node with %d more pods, which all move to one other node\n", LossFull, FullNodePods)
	}
	fmt.Fprintf(&b, "concurrent instances: %d of fenced pods (must be 0), %d of fast pods (allowed)\n", r.Doubled, r.Overlapped)
	for _, kind := range LossKinds {
		if lost := r.timesUntilLost(kind); len(lost) > 0 {
			fmt.Fprintf(&b, "%s until Lost (P50 P95 MAX): %s\n", kind, nearestRanks(lost).text())
		}
	}
	if len(r.Clients) > 0 {
		fmt.Fprintf(&b, "the client's outage in %d power losses (P50 P95 MAX); it is in a pod, and uses the cluster IP:\n", r.Clients[0].Losses)
	}
	for _, c := range r.Clients {
		fmt.Fprintf(&b, "  %-31s %s; after the replacement was ready: %s\n", c.name()+":", c.Duration.text(), c.AfterReady.text())
	}
	if r.LeftOut != "" {
		fmt.Fprintf(&b, "left out: %s\n", r.LeftOut)
	}
	busy := 0
	for _, l := range r.Losses {
		if l.Busy > overloadThreshold {
			busy++
		}
	}
	if busy > 0 {
		fmt.Fprintf(&b, "this machine was too busy: in %d of %d rounds, CPU usage was above %.0f%% while pods moved\n"+
			"use fewer agents for accurate times\n", busy, len(r.Losses), 100*overloadThreshold)
	}
	if r.Interrupted {
		fmt.Fprintln(&b, "ended early")
	}
	for _, row := range r.Machine.Rows(r.Version) {
		fmt.Fprintf(&b, "%s: %s\n", row[0], row[1])
	}
	return b.String()
}

func (r *Result) timesUntilLost(kind string) (times []float64) {
	for _, l := range r.Losses {
		if l.Kind == kind {
			times = append(times, l.Lost)
		}
	}
	return times
}

//go:embed report.html
var page string

// Report writes the result as a self-contained HTML page with plots.
func (r *Result) Report(w io.Writer) error { return harness.WritePage(w, page, r) }

// Longest returns the duration of the slowest move in ms, and at least 1. The report scales its
// bars to it.
func (r *Result) Longest() float64 {
	longest := 1.0
	for _, l := range r.Losses {
		for _, m := range l.Moves {
			longest = max(longest, m.Started, m.Ready)
		}
	}
	return longest
}
