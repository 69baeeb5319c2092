package alert

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// shops runs the real rules for some checks, which one node probes each second. Its state belongs
// to the Alerter's goroutine.
type shops struct {
	*fixture
	table    *verdict.Table
	rules    *rules.Checks
	outcomes map[string]spec.Outcome
}

// startShops begins with the passing checks apple, berry and cherry.
func startShops(f *fixture) *shops {
	s := &shops{fixture: f, table: verdict.New(), rules: rules.NewChecks(), outcomes: map[string]spec.Outcome{}}
	s.table.SetNode(voters.Node{
		Name: "n1", Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true,
	}, time.Now())
	f.deps.Rules = append(f.deps.Rules, s.step)
	f.cfg.RepeatInterval = 10 * time.Minute
	f.restart()
	for _, name := range []string{"apple", "berry", "cherry"} {
		s.apply(name, func(*check.Check) {})
		s.set(spec.OutcomeSuccess, name)
	}
	f.sleep(time.Minute)
	return s
}

func checkKey(name string) store.Key {
	return store.Key{Family: store.Checks, Namespace: "default", Name: name}
}

func (s *shops) apply(name string, change func(*check.Check)) {
	c := &check.Check{Meta: spec.Meta{Name: name}}
	c.Spec = check.Spec{Targets: []string{"http://" + name + "/"}, Probe: check.Probe{Period: time.Second}}
	change(c)
	check.Default(c)
	s.write(store.Write{Key: checkKey(name), Value: c})
	s.steps <- func(e *rules.Evaluation) {
		s.table.SetCheck(c, "", func(verdict.TargetID) *check.TargetRecord { return nil }, e.Now)
		s.table.Reassign(e.Now)
	}
}

func (s *shops) set(outcome spec.Outcome, names ...string) {
	s.steps <- func(*rules.Evaluation) {
		for _, name := range names {
			s.outcomes[name] = outcome
		}
	}
}

func (s *shops) step(e *rules.Evaluation) {
	for name, outcome := range s.outcomes {
		_, targets := s.table.Assignment("n1", checkKey(name).ObjectName())
		attempt := &check.Attempt{Time: e.Now, Outcome: outcome, Message: "trouble of " + name}
		s.table.Observe("n1", check.VoteReport{Handle: targets[0].Handle, Vote: check.VoteOf(outcome), Since: e.Now, Attempt: attempt}, e.Now)
	}
	s.table.Tick(e.Now)
	s.rules.Evaluate(e, s.table)
}

const fewMinutes = 4 * time.Minute

func TestAnAlertAboutSeveralTargetsLeavesOutOnlyTheSilencedOnes(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		s := startShops(f)
		f.silence("check", "apple", time.Hour)
		s.set(spec.OutcomeErrored, "apple", "berry", "cherry")
		f.wantText(fewMinutes, "chat", "2 targets are Unknown", "berry", "cherry", "!apple")
		f.wantText(0, "hook", "berry", "cherry", "!apple")
		interrupt()
		s.set(spec.OutcomeSuccess, "apple", "berry", "cherry")
		f.wantText(fewMinutes, "chat", "Resolved", "!apple")
		f.wantText(0, "hook", "resolved", "!apple")
	})
}

func TestASilenceTakesItsTargetOutOfAWaitingMessage(t *testing.T) {
	for _, ends := range []bool{false, true} {
		t.Run(fmt.Sprint("the silence ends: ", ends), func(t *testing.T) {
			withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
				s := startShops(f)
				f.on("chat", status(500))
				s.set(spec.OutcomeErrored, "apple", "berry", "cherry")
				f.wantText(fewMinutes, "hook", "apple", "berry", "cherry")
				f.silence("check", "apple", time.Hour)
				f.on("chat", nil)
				f.wantText(time.Minute, "chat", "2 targets are Unknown", "trouble of berry", "trouble of cherry", "!apple")
				interrupt()
				inEnd := "!apple"
				if ends {
					f.deleteSilence("apple")
					f.wantText(time.Minute, "chat", "3 targets are Unknown", "apple", "!Still open")
					f.take("hook")
					inEnd = "apple"
				}
				s.set(spec.OutcomeSuccess, "apple", "berry", "cherry")
				f.wantText(fewMinutes, "chat", "Resolved", inEnd)
				f.wantText(0, "hook", "resolved", "apple")
			})
		})
	}
}

func TestAChatLearnsThatAnAlertIsTheSameAfterASilence(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.silence("alertname", "a", time.Hour)
		f.fire("a")
		f.forget(time.Minute)
		f.deleteSilence("a")
		f.wantText(time.Minute, "chat", "a is Down", "!Still open", "!Nobody")

		f.acknowledge()
		f.forget(time.Minute)
		f.on("chat", status(500))
		f.deleteSilence(silence.AcknowledgementName(f.Alerts()[0].ID))
		f.wantText(10*time.Second, "hook", "a is Down", "!Still open", "!Nobody", "!unsilenced")
		interrupt()
		f.on("chat", nil)
		f.wantText(time.Minute, "chat", "Still open: a", "Nobody has this now", "still firing")

		f.fireWith("a", func(a *rules.Alert) { a.Annotations["summary"] = "a is worse" })
		f.wantText(time.Minute, "chat", "a is worse", "!Still open")
		f.silence("alertname", "a", time.Minute)
		f.wantText(2*time.Minute, "chat", "Still open: a")
	})
}

func TestOnlyTheTargetsInAMessageCountAsNotified(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Chats: f.cfg.Chats}
		notified := make(chan int, 10)
		f.deps.Delivered = func(alerts map[rules.Key]*rules.Alert) {
			for _, alert := range alerts {
				notified <- len(alert.Targets)
			}
		}
		s := startShops(f)
		f.on("chat", status(500))
		s.set(spec.OutcomeErrored, "apple", "berry")
		f.sleep(fewMinutes)
		f.silence("check", "apple", time.Hour)
		f.on("chat", nil)
		if got := <-notified; got != 1 {
			t.Errorf("%d targets count as notified, want 1", got)
		}
	})
}

func TestASentTargetGetsItsEndWhileTheRestOfItsAlertIsSilenced(t *testing.T) {
	run(t, func(f *fixture) {
		s := startShops(f)
		s.set(spec.OutcomeErrored, "apple", "berry", "cherry")
		f.forget(fewMinutes)
		f.silence("check", "apple", time.Hour)
		s.set(spec.OutcomeSuccess, "berry", "cherry")
		f.wantText(fewMinutes, "chat", "(check/berry) is now Up", "!apple")
		s.set(spec.OutcomeSuccess, "apple")
		f.wantText(fewMinutes, "chat", "Resolved", "apple")
	})
}

func TestANewTargetReachesAPersonWhileAnAlertAboutOthersIsAcknowledged(t *testing.T) {
	run(t, func(f *fixture) {
		s := startShops(f)
		s.set(spec.OutcomeErrored, "apple", "berry")
		f.sleep(fewMinutes)
		f.acknowledge()
		f.forget(time.Minute)
		s.set(spec.OutcomeErrored, "cherry")
		f.wantText(fewMinutes, "chat", "cherry", "!alice")
	})
}

func TestASilenceMatchesAllLabelsThatACheckHasNow(t *testing.T) {
	run(t, func(f *fixture) {
		s := startShops(f)
		s.set(spec.OutcomeFailure, "apple")
		f.forget(fewMinutes)
		f.silence("z_io_team", "fruit", time.Hour)
		f.sleep(time.Minute)
		s.apply("apple", func(c *check.Check) {
			c.Labels = map[string]string{"z.io/team": "fruit"}
			for i := range 20 {
				c.Labels[fmt.Sprint("a", i)] = "x"
			}
		})
		f.wantQuiet(15 * time.Minute)
		f.write(store.Write{Key: checkKey("apple")})
		f.wantQuiet(time.Minute)
	})
}

func TestAnAcknowledgementEndsWhenTheSeverityRises(t *testing.T) {
	withSeverity := func(severity string) func(*check.Check) {
		return func(c *check.Check) { c.Labels = map[string]string{"severity": severity} }
	}
	run(t, func(f *fixture) {
		s := startShops(f)
		s.apply("apple", withSeverity("warning"))
		s.set(spec.OutcomeWarning, "apple")
		f.sleep(fewMinutes)
		f.acknowledge()
		f.forget(time.Minute)
		s.set(spec.OutcomeFailure, "apple")
		f.wantText(fewMinutes, "chat", "http://apple/ is Down", "!alice")
		f.wantSilences(0)

		f.acknowledge()
		f.forget(time.Minute)
		s.apply("apple", withSeverity("info"))
		f.wantQuiet(time.Minute)
		s.apply("apple", withSeverity("page"))
		f.wantText(time.Minute, "hook", `"severity":"page"`, "!alice")
		f.wantSilences(0)
	})
}

func TestADependencyCoversOnlyIfItsAlertWasDelivered(t *testing.T) {
	for name, row := range map[string]struct {
		before, after func(*fixture)
		covers        bool
	}{
		"silenced from its start": {before: func(f *fixture) { f.silence("check", "apple", time.Hour) }},
		"silenced after it":       {after: func(f *fixture) { f.silence("check", "apple", time.Hour) }, covers: true},
		"acknowledged":            {after: (*fixture).acknowledge, covers: true},
		"silenced after a failure": {
			before: func(f *fixture) { f.on("chat", status(500)) }, after: func(f *fixture) { f.silence("check", "apple", time.Hour) },
		},
		"acknowledged while Alertmanager lacks it": {before: func(f *fixture) { f.on("manager", status(500)) }, after: (*fixture).acknowledge},
		"silenced in Alertmanager": {before: func(f *fixture) {
			m := f.startManager(time.Second, time.Second)
			m.locked(func() { m.silenced = true })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				s := startShops(f)
				s.apply("berry", func(c *check.Check) { c.Spec.DependsOn = "apple" })
				if row.before != nil {
					row.before(f)
				}
				s.set(spec.OutcomeFailure, "apple")
				f.sleep(fewMinutes)
				if row.after != nil {
					row.after(f)
				}
				f.on("chat", nil)
				f.forget(time.Minute)
				s.set(spec.OutcomeFailure, "berry")
				if row.covers {
					f.wantQuiet(2 * fewMinutes)
				} else {
					f.wantText(fewMinutes, "chat", "http://berry/")
				}
			})
		})
	}
}

func TestATargetDoesNotWaitForTheAlertOfASilencedDependency(t *testing.T) {
	run(t, func(f *fixture) {
		s := startShops(f)
		s.apply("berry", func(c *check.Check) { c.Spec.DependsOn = "apple" })
		f.silence("check", "apple", time.Hour)
		s.set(spec.OutcomeFailure, "apple", "berry")
		f.wantText(90*time.Second, "hook", "http://berry/")
	})
}

func TestAnAcknowledgedAlertDoesNotCoverForItsSilencedTarget(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Chats: f.cfg.Chats}
		s := startShops(f)
		s.apply("berry", func(c *check.Check) { c.Spec.DependsOn = "apple" })
		s.apply("cherry", func(c *check.Check) { c.Spec.DependsOn = "berry" })
		f.silence("check", "apple", time.Hour)
		f.silence("check", "berry", time.Hour)
		s.set(spec.OutcomeFailure, "apple", "berry")
		f.sleep(fewMinutes)
		unconfirmed := f.Alerts()[1]
		f.acknowledgeAlert(unconfirmed)
		f.wantText(time.Minute, "chat", "alice", "!berry")
		s.set(spec.OutcomeFailure, "cherry")
		f.wantText(fewMinutes, "chat", "http://cherry/")
	})
}

func TestASilencedOutageDoesNotEndASentWarning(t *testing.T) {
	run(t, func(f *fixture) {
		s := startShops(f)
		s.set(spec.OutcomeWarning, "apple")
		f.forget(fewMinutes)
		f.silence("check", "apple", time.Hour)
		s.set(spec.OutcomeFailure, "apple")
		f.wantQuiet(fewMinutes)
		f.deleteSilence("apple")
		f.want(time.Minute, "hook", "CheckDown", "CheckWarning now Down")
	})
}

// countedSilences counts how often the rules ask about each check.
type countedSilences struct {
	rules.Silences
	asked map[string]int
}

func (s countedSilences) Withholds(key rules.Key, alert *rules.Alert, target verdict.TargetID) bool {
	s.asked[target.Check.Name]++
	return s.Silences.Withholds(key, alert, target)
}

func TestASilenceMakesTheRulesVisitOnlyItsOwnAlerts(t *testing.T) {
	run(t, func(f *fixture) {
		// With an Alertmanager, the rules would get silences from the start.
		f.cfg.Alertmanagers = nil
		asked := map[string]int{}
		f.deps.Rules = append(f.deps.Rules, func(e *rules.Evaluation) {
			if e.Silences != nil {
				e.Silences = countedSilences{e.Silences, asked}
			}
		})
		wantAsked := func(name string) {
			f.sleep(time.Minute)
			f.steps <- func(*rules.Evaluation) {
				if len(asked) != 1 || asked[name] == 0 {
					t.Errorf("after a change of the silence of %s, the rules have asked about %v", name, asked)
				}
				clear(asked)
			}
			f.sleep(2 * time.Second)
		}
		startShops(f).set(spec.OutcomeFailure, "apple", "berry", "cherry")
		f.forget(fewMinutes)
		for _, name := range []string{"apple", "berry"} {
			f.silence("check", name, time.Hour)
			wantAsked(name)
		}
		for _, name := range []string{"apple", "berry"} {
			f.deleteSilence(name)
			wantAsked(name)
		}
	})
}
