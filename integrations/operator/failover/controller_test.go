package failover

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// losses has the state of two machines in each second. Each has three losses, of which one is too
// short for a deletion.
var losses = map[string]string{
	"a": ".DDDDDDDDDDDDDDDDDDDD.....DDDDDDuuuuuDDDDDDDDDDDDDDDDDDDDDD............",
	"b": "......DDDDDD.....DDDDDDDDDDDDDDDDDDDDuuuuuDDDDDDDDDDDDDDDDDDDDDDD......",
}

// The interruptions of the controller.
const none, newOperator, kubeFailure, brokenWatch = '.', 'O', 'K', 'W'

var uninterrupted = strings.Repeat(string(none), len(losses["a"]))

// reactionTime is enough for the running round to end, and for the next one to ask the outpost and
// to write.
const reactionTime = 4 * time.Second

func TestEachLossOfEachNodeHasItsOwnStepsAndTimes(t *testing.T) {
	playLosses(t, plan.Replace, uninterrupted, map[string]int{"FailoverTainted": 3, waitingReason: 3, undoneReason: 3})
}

func TestTheModeReportNamesTheStepsOfEachLoss(t *testing.T) {
	playLosses(t, plan.Report, uninterrupted, map[string]int{"FailoverReport": 3 + 3 + 2, waitingReason: 3})
}

func TestAnInterruptionOnlyDelaysTheSteps(t *testing.T) {
	testenv.Slow(t, "sends a thousand requests")
	for _, interruptions := range []string{
		"...O.................O..................O........................O.....",
		".KKK.......KK.......KKK..............W....W......KKKK......W...........",
	} {
		t.Log(interruptions)
		playLosses(t, plan.Replace, interruptions, map[string]int{"FailoverTainted": 3, undoneReason: 3})
	}
}

// playLosses calls play on fake time. Each of the two machines must get the given numbers of
// Events.
func playLosses(t *testing.T, mode plan.Mode, interruptions string, events map[string]int) {
	w := newWorld(t)
	synctest.Test(t, func(t *testing.T) { w.play(t, mode, interruptions) })
	w.mu.Lock()
	defer w.mu.Unlock()
	for name := range losses {
		for reason, want := range events {
			if got := w.machines[name].events[reason]; got != want {
				t.Errorf("%s has %d Events %s, want %d", name, got, reason, want)
			}
		}
	}
}

// play runs the controller during the losses, and checks the writes of the mode Replace after each
// second.
func (w *world) play(t *testing.T, mode plan.Mode, interruptions string) {
	cfg := Config{Mode: mode, Name: "m", Kube: w.kube, Muster: w.muster(t), Log: slog.New(slog.DiscardHandler)}
	start := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		go Run(ctx, cfg)
		synctest.Wait()
		return cancel
	}
	stop := start()
	var interrupted time.Time
	for second, interruption := range interruptions {
		if interruption == newOperator {
			stop()
			synctest.Wait()
		}
		w.begin(second, interruption)
		if interruption == newOperator {
			stop = start()
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if interruption != none {
			interrupted = time.Now()
		}
		for name := range losses {
			if broken := w.judge(name, interrupted); broken != "" && mode == plan.Replace {
				t.Fatalf("%s in second %d: %s", name, second, broken)
			}
		}
	}
}

// begin makes the changes at the start of a second.
func (w *world) begin(second int, interruption rune) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kubeFails = interruption == kubeFailure
	if interruption == brokenWatch {
		w.changes <- nil
	}
	for name, states := range losses {
		m := w.machines[name]
		if m.state != states[second] {
			m.state, m.since = states[second], time.Now()
			m.isUnready, m.isDeleted = false, false
			w.publishLocked(m)
		}
		if m.state != dead {
			m.renewed = time.Now()
		}
	}
}

// judge returns the rule that a machine's state breaks, or "".
func (w *world) judge(name string, interrupted time.Time) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.machines[name]
	isDead := m.state == dead
	calm := time.Since(spec.Later(m.since, interrupted))
	switch {
	case m.isDeleted && time.Since(m.renewed) < plan.LeaseLimit:
		return "the pod is deleted early"
	case isDead && !m.isDeleted && calm >= plan.LeaseLimit+reactionTime:
		return "the pod is deleted late"
	case m.isUnready && !isDead:
		return "the pod of a running machine loses its traffic"
	case calm >= reactionTime && m.isUnready != isDead:
		return "the pod keeps its traffic"
	case calm >= reactionTime && (len(m.taints) > 0) != isDead:
		return "the taint does not follow the machine"
	}
	return ""
}
