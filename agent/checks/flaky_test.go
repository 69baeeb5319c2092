// These simulations have no goroutines, and would be slow under the race detector.
//go:build !race

package checks

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/alert/rules"    //nolint:depguard // the simulation needs the unexported tally
	"github.com/musterhq/muster/coordinator/checks/verdict" //nolint:depguard // as above
	"github.com/musterhq/muster/coordinator/checks/voters"  //nolint:depguard // as above
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// lossyWorld has one target and some nodes, with the real tallies, verdicts and alert rules. It has
// no goroutines, so a month is cheap.
type lossyWorld struct {
	rules.Evaluation
	check  check.Check
	table  *verdict.Table
	rules  *rules.Checks
	nodes  []*lossyNode
	random *rand.Rand
	// alerts has the name and the reason of each alert that has begun.
	alerts []string
}

type lossyNode struct {
	tally
	name   string
	handle uint64
	phase  time.Duration
	next   time.Time
}

var lossyStart = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)

func newLossyWorld(seed uint64, probe check.Probe) *lossyWorld {
	return newLossyWorldOf(seed, probe, "n1", "n2", "n3")
}

func newLossyWorldOf(seed uint64, probe check.Probe, nodes ...string) *lossyWorld {
	w := &lossyWorld{table: verdict.New(), rules: rules.NewChecks(), random: rand.New(rand.NewPCG(seed, 0))}
	w.Now = lossyStart
	w.Firing, w.Changed = map[rules.Key]*rules.Alert{}, map[rules.Key]*rules.Alert{}
	w.check.Name = "shop"
	w.check.Spec = check.Spec{Targets: []string{"http://shop.test/"}, Probe: probe}
	check.Default(&w.check)
	w.table.SetCheck(&w.check, "", func(verdict.TargetID) *check.TargetRecord { return nil }, w.Now)
	for _, name := range nodes {
		w.table.SetNode(voters.Node{Name: name, Handlers: check.Handlers(), Version: check.Version, Ready: true}, w.Now)
		w.table.Reassign(w.Now)
		_, targets := w.table.Assignment(name, w.check.Key())
		phase := time.Duration(w.random.Int64N(int64(2 * w.check.Spec.Probe.Period)))
		w.nodes = append(w.nodes, &lossyNode{tally{vote: check.VoteMissing}, name, targets[0].Handle, phase, w.Now})
	}
	return w
}

// run loses a random share of the requests. It takes one share for all nodes, or one for each.
func (w *lossyWorld) run(duration time.Duration, shares ...float64) {
	for end := w.Now.Add(duration); w.Now.Before(end); {
		node := slices.MinFunc(w.nodes, func(a, b *lossyNode) int { return a.next.Compare(b.next) })
		// Waits can end between two attempts, so a failing target is evaluated each second.
		stop := end
		if slices.ContainsFunc(w.nodes, func(n *lossyNode) bool { return n.vote == check.VoteFail }) {
			stop = spec.Earlier(end, w.Now.Add(time.Second))
		}
		if node.next.After(stop) {
			w.Now = stop
			w.table.Tick(w.Now)
		} else {
			w.Now = node.next
			w.probe(node, shares[slices.Index(w.nodes, node)%len(shares)])
		}
		w.rules.Evaluate(&w.Evaluation, w.table)
		w.obeyTriggers()
		for key, alert := range w.Changed {
			if alert.Firing() {
				w.alerts = append(w.alerts, key.Name+" "+alert.Annotations["reason"])
			}
		}
		clear(w.Changed)
	}
}

// probe makes an attempt, and schedules the next ones as a Voter does.
func (w *lossyWorld) probe(node *lossyNode, share float64) {
	probe := &w.check.Spec.Probe
	attempt := &check.Attempt{Time: w.Now, Outcome: spec.OutcomeSuccess, Requests: 1}
	if probe.ICMP != nil {
		attempt.Requests = probe.ICMP.Count
	}
	for range attempt.Requests {
		if w.random.Float64() < share {
			attempt.LostRequests++
		}
	}
	if attempt.LostRequests == attempt.Requests {
		attempt.Outcome, attempt.Reason, attempt.Message = spec.OutcomeFailure, check.ReasonStatus, "got 503"
	}
	if node.add(attempt, probe) {
		node.next = w.Now.Add(min(retryAfter, probe.Period))
	} else {
		node.next = lossyStart.Add(node.nextAttempt(w.Now.Sub(lossyStart), probe.Period, node.phase))
	}
	w.table.Observe(node.name, check.VoteReport{Handle: node.handle, Vote: node.vote, Since: node.since, Attempt: attempt}, w.Now)
}

func (w *lossyWorld) obeyTriggers() {
	triggers := w.table.Take().Triggers
	for _, other := range w.nodes {
		if soon := w.Now.Add(50 * time.Millisecond); triggers[other.name] != nil && soon.Before(other.next) {
			other.next = soon
		}
	}
}

func (w *lossyWorld) target() *check.TargetStatus {
	return w.table.Target(verdict.TargetID{Check: w.check.Key(), URL: w.check.Spec.Targets[0]}, w.Now)
}

// MUSTER_LOSSY_DAYS=30 runs the whole month. Otherwise a run has 1,000 periods.
func TestSteadyShareOfFailuresRaisesAtMostThreeAlerts(t *testing.T) {
	days, _ := strconv.Atoi(os.Getenv("MUSTER_LOSSY_DAYS"))
	for _, period := range []time.Duration{2 * time.Second, 30 * time.Second} {
		for percent := 1; percent <= 20; percent++ {
			if testing.Short() && percent != 1 && percent != 10 {
				continue
			}
			t.Run(fmt.Sprintf("%v/%d%%", period, percent), func(t *testing.T) {
				t.Parallel()
				w := newLossyWorld(uint64(percent), check.Probe{Period: period})
				w.run(max(time.Duration(days)*24*time.Hour, 1000*period), float64(percent)/100)
				t.Log(w.alerts)
				if len(w.alerts) > 3 || percent == 1 && len(w.alerts) > 0 || percent >= 10 && len(w.Firing) != 1 {
					t.Errorf("%d alerts, of which %d still fire", len(w.alerts), len(w.Firing))
				}
			})
		}
	}
}

// This is cheap enough for a month at a period of 2 s, because it leaves out the coordinator.
func TestMajorityOfNodesRarelyBecomesFlakyAgainNearAnyThreshold(t *testing.T) {
	testenv.Slow(t, "simulates a month of attempts")
	for _, threshold := range []int32{2, 10, 30} {
		for _, part := range []float64{0.3, 0.45, 0.6, 0.75} {
			if begins := majorityBegins(0, threshold, part*float64(threshold)/100); begins > 3 {
				t.Errorf("%v of %d%%: the warning begins %d times", part, threshold, begins)
			}
		}
	}
}

func majorityBegins(seed uint64, threshold int32, share float64) (begins int) {
	random := rand.New(rand.NewPCG(seed, 0))
	rule := flakyRuleOf(&check.Probe{WarnFailurePercent: &threshold}, 1)
	const attempts = 30 * 24 * 1800
	var nodes [3]flakiness
	before := 0
	for range attempts {
		flaky := 0
		for i := range nodes {
			nodes[i].record(rule, random.Float64() < share, 0)
			nodes[i].decide(rule)
			if nodes[i].flaky {
				flaky++
			}
		}
		if flaky >= 2 && before < 2 {
			begins++
		}
		before = flaky
	}
	return begins
}

func TestSharesOfFailuresShowAsSoonAsTheDocsSay(t *testing.T) {
	testenv.Slow(t, "simulates hundreds of histories")
	docs, err := os.ReadFile("../../docs/reference/alerts.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, percent := range []float64{10, 15, 20, 40, 60} {
		var minutes []int
		for seed := range uint64(100) {
			w := newLossyWorld(seed, check.Probe{})
			w.run(time.Minute, 0)
			start := w.Now
			for len(w.alerts) == 0 && w.Now.Sub(start) < 48*time.Hour {
				w.run(time.Second, percent/100)
			}
			minutes = append(minutes, int(math.Ceil(w.Now.Sub(start).Minutes())))
		}
		slices.Sort(minutes)
		if row := fmt.Sprintf("| %v%% | %d min | %d min |", percent, minutes[49], minutes[89]); !strings.Contains(string(docs), row) {
			t.Errorf("the docs lack %s", row)
		}
	}
}

func TestFlakyTargetShowsItsShareAndRecovers(t *testing.T) {
	for message, icmp := range map[string]*check.ICMP{
		"of the last 64 attempts failed: got 503": nil,
		"of the last 160 echo requests were lost": {Count: 10},
	} {
		w := newLossyWorld(1, check.Probe{Period: time.Second, ICMP: icmp})
		for range 2 {
			w.run(2*time.Minute, 0.2)
			got := w.target()
			if len(w.Firing) != 1 || !strings.HasSuffix(got.Message, message) || math.Abs(got.FailureRatio-0.2) > 0.07 {
				t.Errorf("%v after 2 minutes of failures: %+v", w.alerts, got)
			}
			var lost, sent float64
			fmt.Sscanf(got.Message, "%f of the last %f", &lost, &sent)
			if got.FailureRatio != lost/sent {
				t.Errorf("the share %v differs from the message %q", got.FailureRatio, got.Message)
			}
			w.run(130*time.Second, 0)
			if got := w.target(); got.Verdict != check.Up || got.FailureRatio != 0 {
				t.Errorf("after 130 passes: %+v", got)
			}
			w.run(5*time.Minute, 0)
		}
	}
}

func TestWarningFollowsTheSettingAndTheMajority(t *testing.T) {
	for _, tc := range []struct {
		percent int32
		shares  []float64
		want    check.Verdict
	}{
		{10, []float64{0.2, 0, 0}, check.Up},
		{10, []float64{0.2, 0.2, 0}, check.Warning},
		{0, []float64{0.12}, check.Up},
		{40, []float64{0.15}, check.Up},
		{1, []float64{0.02}, check.Warning},
	} {
		w := newLossyWorld(1, check.Probe{WarnFailurePercent: &tc.percent})
		duration := 48 * time.Hour
		if testing.Short() && tc.percent != 1 { // Only the threshold of 1% has a window of several hours.
			duration = 2 * time.Hour
		}
		w.run(duration, tc.shares...)
		if got := w.target(); got.Verdict != tc.want || (len(w.alerts) == 0) != (tc.want == check.Up) {
			t.Errorf("%+v: %s, and the alerts %v", tc, got.Verdict, w.alerts)
		}
	}
}

func TestOutagesLeaveNoWarningBehind(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		probe := check.Probe{Period: time.Second, FailureThreshold: rapid.Int32Range(1, 20).Draw(t, "threshold")}
		probe.ICMP = &check.ICMP{Count: rapid.Int32Range(1, 10).Draw(t, "requests")}
		w := newLossyWorld(0, probe)
		for _, seconds := range rapid.SliceOfN(rapid.IntRange(22, 100), 1, 6).Draw(t, "outages") {
			w.run(time.Duration(seconds)*time.Second, 1)
			w.run(3*time.Second, 0)
			if got := w.target(); got.Verdict != check.Up {
				t.Fatalf("%s: %s", got.Verdict, got.Message)
			}
		}
	})
}

func TestOutageOfAFlakyTargetAlertsWithItsUsualWait(t *testing.T) {
	w := newLossyWorld(1, check.Probe{})
	w.run(time.Hour, 0.2)
	w.run(95*time.Second, 1)
	if !slices.Equal(w.alerts, []string{"CheckWarning Flaky", "CheckDown Status"}) {
		t.Error(w.alerts)
	}
	w.run(5*time.Minute, 0.2)
	if len(w.Firing) != 1 || len(w.alerts) != 3 {
		t.Errorf("after the outage, %d of %v fire", len(w.Firing), w.alerts)
	}
}

func TestHighShareOfFailuresDoesNotAlternateBetweenAlerts(t *testing.T) {
	testenv.Slow(t, "simulates many hours of attempts")
	for _, period := range []time.Duration{2 * time.Second, 30 * time.Second} {
		for _, share := range []float64{0.4, 0.5, 0.6, 0.8} {
			w := newLossyWorld(1, check.Probe{Period: period})
			w.run(1000*period, share)
			lacksCritical := share > 0.7 && !slices.Contains(w.alerts, "CheckDown Status")
			w.run(260*period+4*time.Minute, 0)
			if len(w.alerts) == 0 || len(w.alerts) > 3 || lacksCritical || len(w.Firing) > 0 {
				t.Errorf("%v at %v: %d of %v still fire", share, period, len(w.Firing), w.alerts)
			}
		}
	}
}

// Linux reports an error for an echo request that the node's own output chain drops, so such an
// attempt is errored.
func TestScatteredLossesCountWithoutFailedAttempt(t *testing.T) {
	probe := &check.Probe{FailureThreshold: 3, SuccessThreshold: 1}
	for _, tc := range []struct {
		bad    check.Attempt
		counts bool
	}{
		{check.Attempt{Outcome: spec.OutcomeErrored, LostRequests: 1}, true},
		{check.Attempt{Outcome: spec.OutcomeWarning, Reason: check.ReasonAddress}, true},
		{check.Attempt{Outcome: spec.OutcomeErrored}, false},
		{check.Attempt{Outcome: spec.OutcomeWarning, Reason: check.ReasonSlow}, false},
	} {
		for series, scattered := range map[string]bool{strings.Repeat("x....", 20): true, strings.Repeat("x", 50) + "..": false} {
			counted := tally{vote: check.VoteMissing}
			for _, mark := range series {
				attempt := check.Attempt{Outcome: spec.OutcomeSuccess}
				if mark == 'x' {
					attempt = tc.bad
				}
				counted.add(&attempt, probe)
				if mark == 'x' && attempt.Outcome != tc.bad.Outcome {
					t.Fatalf("%s has become %s", tc.bad.Outcome, attempt.Outcome)
				}
			}
			if flaky := counted.cause.Reason == check.ReasonFlaky; flaky != (tc.counts && scattered) {
				t.Errorf("%s %s in %s: flaky is %t", tc.bad.Outcome, tc.bad.Reason, series, flaky)
			}
		}
	}
}

func TestRecoveringTargetNamesOneEndAndKeepsIt(t *testing.T) {
	for _, period := range []time.Duration{10 * time.Second, time.Hour} {
		var f flakiness
		probe := &check.Probe{Period: period, FailureThreshold: 3}
		now := lossyStart
		next := func(outcome spec.Outcome) *check.Attempt {
			now = now.Add(period)
			attempt := &check.Attempt{Time: now, Outcome: outcome}
			f.judge(attempt, probe)
			return attempt
		}
		// The second round interrupts the first recovery.
		var messages []string
		for _, passes := range []int{40, 1000} {
			for range 20 {
				next(spec.OutcomeSuccess)
				next(spec.OutcomeFailure)
			}
			messages = nil
			for i := 1; i <= passes && f.flaky; i++ {
				if attempt := next(spec.OutcomeSuccess); i >= usualWindow/2 && f.flaky {
					messages = append(messages, fmt.Sprint(attempt.Message, ", ", attempt.FailureRatio))
				}
			}
		}
		want := "Recovering; ends at about " + spec.FormatMinute(now.Round(time.Minute)) + ", 0"
		if got := slices.Compact(messages); !slices.Equal(got, []string{want}) {
			t.Errorf("period %v: got %q, want only %q", period, got, want)
		}
	}
}
