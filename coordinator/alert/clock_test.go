package alert

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/clock/clocktest"
)

// forEachClockChange runs a test with a function that changes the leader's clock, by a step or by a
// takeover.
func forEachClockChange(t *testing.T, test func(f *fixture, ahead time.Duration, change func())) {
	for _, ahead := range []time.Duration{time.Hour, -time.Hour, 90 * time.Second, -90 * time.Second} {
		for _, way := range []string{"step", "takeover"} {
			t.Run(way+" "+ahead.String(), func(t *testing.T) {
				run(t, func(f *fixture) {
					machine := clocktest.Boot(0)
					f.cfg = Config{Webhooks: []string{hookURL, "http://chat"}, RepeatInterval: 10 * time.Minute, ClusterAlerts: true}
					f.deps.Clock = clock.New(machine.Source(), 0)
					f.restart()
					test(f, ahead, func() {
						if way == "step" {
							machine.Step(ahead)
							return
						}
						f.deps.Clock = clock.New(clocktest.Boot(ahead).Source(), ahead)
						f.restart()
					})
				})
			})
		}
	}
}

func TestChangeOfTheClockMovesNoReminderAndKeepsTheLengthOfAnAlert(t *testing.T) {
	forEachClockChange(t, func(f *fixture, ahead time.Duration, change func()) {
		f.fire("a")
		f.want(time.Minute, "hook", "a")
		change()
		f.want(8*time.Minute, "hook")
		if age := time.Now().Add(ahead).Sub(f.Alerts()[0].StartsAt); age.Round(time.Minute) != 9*time.Minute {
			f.t.Errorf("the alert is %v old", age)
		}
		f.want(2*time.Minute, "hook", "a")
		f.end("a")
		f.sleep(2 * time.Second)
		ended := f.take("hook")[0].Alerts[0]
		endsNow := time.Now().Add(ahead).Sub(ended.EndsAt).Abs() < 3*time.Second
		if ended.EndsAt.Sub(ended.StartsAt) != 11*time.Minute || !endsNow {
			f.t.Errorf("the alert has lasted from %v to %v", ended.StartsAt, ended.EndsAt)
		}
	})
}

func TestChangeOfTheClockKeepsTheWaitForAFailingReceiver(t *testing.T) {
	forEachClockChange(t, func(f *fixture, ahead time.Duration, change func()) {
		f.on("hook", status(503))
		f.fire("a")
		f.want(time.Minute, "chat", "a")
		change()
		f.want(50*time.Second, "chat")
		f.want(20*time.Second, "chat", rules.NotificationsFailing)
		for _, r := range f.Receivers() {
			if age := time.Now().Add(ahead).Sub(r.FailingSince); r.Error != "" && age.Round(time.Minute) != 2*time.Minute {
				f.t.Errorf("the receiver has failed for %v", age)
			}
		}
	})
}
