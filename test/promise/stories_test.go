package promise

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

const web1, web2 = "http://web1.test/", "http://web2.test/"

// during returns a fault between two minutes of the history.
func during(from, to time.Duration, subject string, kind faultKind) fault {
	return newFault(subject, kind, from*minute, to*minute)
}

func (f fault) flapping(bad, good time.Duration) fault {
	return f.split(always(bad*second), always(good*second))
}

func leaderChange(at time.Duration, kind faultKind, offset time.Duration) fault {
	return newFault("", kind, at*minute, at*minute+3*second).withOffset(offset)
}

// reboot returns the faults of a machine that is drained at a minute, is off for some time, and is
// uncordoned after that.
func reboot(at time.Duration, node string, away, announced time.Duration) []fault {
	off := at*minute + 10*second
	return []fault{newFault(node, drained, at*minute, off+away+20*second).withOffset(announced), newFault(node, noPower, off, off+away)}
}

// shortStories has the stories that also run with -short.
var shortStories = []string{"takeovers and an edit", "broken uplink", "restore after a recovery"}

// The judge allows some messages in doubt. These stories have few faults, and state exactly what a
// person gets.
func TestEachCauseGivesOneMessageAndOneAtItsEnd(t *testing.T) {
	quickly := func(w *world) { w.check("web").period = 5 * second }
	patiently := func(w *world) { w.check("web").alertAfter = 5 * minute }
	backup := func(w *world) { w.addJob("backup", 100*second, 30*second) }
	answering := func(w *world) {
		w.check("shop").answers = true
		w.check("cart").answers = true
	}
	outage := during(6, 20, web1, refuses)
	shortTerms := during(5, 18, "", takeover).flapping(3, 37)
	for name, story := range map[string]struct {
		layout string
		change func(*world)
		faults []fault
		// alerts has the names of the alerts with their subjects, sorted. chats counts the chat's
		// messages.
		alerts string
		chats  int
	}{
		"short outage": {"aaa", quickly, []fault{during(2, 3, web1, refuses).flapping(40, 20)}, "", 0},
		"outage":       {"aaa", nil, []fault{outage}, "CheckDown web1", 2},
		"two outages":  {"aaa", nil, []fault{outage, during(25, 30, web1, hangs)}, "CheckDown web1, CheckDown web1", 4},
		"crash loop":   {"aaa", quickly, []fault{outage.flapping(50, 10)}, "CheckDown web1", 2},
		"long crashes": {"aaa", quickly, []fault{outage.flapping(80, 10)}, "CheckDown web1", 2},
		"rare crashes": {"aaa", quickly, []fault{outage.flapping(20, 100)}, "CheckDown web1", 2},
		"slow":         {"aaa", quickly, []fault{during(6, 20, "web", slow)}, "CheckWarning web1, CheckWarning web2, CheckWarning web3", 2},
		"crash loop for longer than the stored history": {"aaa", func(w *world) {
			quickly(w)
			w.check("web").alertAfter = 20 * minute
		}, []fault{during(2, 30, web1, refuses).flapping(20, 10), leaderChange(19, takeover, 0)}, "CheckDown web1", 2},
		"takeovers and an edit": {"aab", nil, []fault{
			outage, leaderChange(9, takeover, 0), during(10, 11, "web", edited), leaderChange(12, wrongClock, -30*minute),
		}, "CheckDown web1", 2},
		"clock ahead":      {"aaa", nil, []fault{leaderChange(2, wrongClock, 30*minute), outage}, "CheckDown web1", 2},
		"pause":            {"aaa", nil, []fault{during(2, 22, "web", paused), outage}, "", 0},
		"lying outpost":    {"aaao", nil, []fault{during(2, 25, "o4", liesPass), outage}, "ChecksUnconfirmed web1", 2},
		"crashes and lies": {"aaao", quickly, []fault{during(2, 25, "o4", liesPass), outage.flapping(50, 10)}, "ChecksUnconfirmed web1", 2},
		"late lie":         {"aaao", nil, []fault{outage, during(10, 25, "o4", liesPass)}, "CheckDown web1", 2},
		"broken node":      {"aaa", nil, []fault{during(6, 20, "a2", liesFail), leaderChange(12, takeover, 0)}, "CheckNodeSuspect a2", 2},
		"lost outpost":     {"aaaoo", nil, []fault{during(6, 20, "o4", noPower)}, "NodeLost o4", 2},
		"lost site": {
			"aab", nil, []fault{during(6, 20, "b", noPower)}, "ChecksUnconfirmed remote1, ChecksUnknown pinned1, NodeLost b3", 4,
		},
		"broken uplink": {
			"aab", nil, []fault{during(6, 20, home, noUplink), during(12, 13, "web", edited)},
			"ChecksUnconfirmed cart1 remote1 shop1 shop2 uplink1 uplink2 web1 web2 web3, ChecksUnknown pinned1, NodeLost b3", 4,
		},
		"restore after a recovery": {
			"aaa", nil, []fault{outage, during(6, 20, "a3", noPower), leaderChange(25, restore, 10*minute)},
			"CheckDown web1, ClusterRestored ClusterRestored, MonitoringGap MonitoringGap, NodeLost a3", 5,
		},
		"short loss of a site": {
			"aab", nil, []fault{newFault("b", noPower, 6*minute, 6*minute+150*second)},
			"ChecksUnconfirmed remote1, ChecksUnknown pinned1, NodeLost b3", 4,
		},
		"lost quorum": {
			"aaa", nil, []fault{during(2, 25, "a2", noPower), during(2, 25, "a3", noPower), outage},
			"ChecksUnconfirmed web1, NodeLost a2, NodeLost a3", 4,
		},
		"second mistake": {
			"aaa", nil, []fault{during(1, 25, "local", noSecret), during(6, 20, "web", noSecret)},
			"ChecksUnknown local1 local2, ChecksUnknown web1 web2 web3", 4,
		},
		"one of two mistakes ends": {
			"aaa", nil, []fault{during(1, 25, "local", noSecret), during(1, 8, "remote", noSecret), during(15, 20, "remote", noSecret)},
			"ChecksUnknown local1 local2 remote1, ChecksUnknown remote1", 5,
		},
		"dependency": {"aaa", func(w *world) {
			w.check("uplink").period = 5 * second
			w.check("shop").alertAfter = 0
		}, []fault{during(6, 20, "uplink", refuses)}, "CheckDown uplink1, CheckDown uplink2", 2},
		"dependency without alerts": {
			"aaa", func(w *world) { w.check("uplink").noAlert = true }, []fault{during(6, 20, "uplink", refuses)},
			"ChecksUnconfirmed shop1 shop2", 2,
		},
		"paused dependency": {
			"aaa", nil, []fault{during(2, 25, "uplink", paused), during(6, 20, "uplink", refuses)}, "ChecksUnconfirmed shop1 shop2", 2,
		},
		"dependency of another team": {
			"aaa", func(w *world) { w.check("uplink").receiver = "team" }, []fault{during(6, 20, "uplink", refuses)},
			"ChecksUnconfirmed shop1 shop2", 2,
		},
		"milder dependency": {"aaa", func(w *world) {
			w.check("uplink").severity = "info"
		}, []fault{during(6, 20, "uplink", refuses)}, "CheckDown uplink1, CheckDown uplink2, ChecksUnconfirmed shop1 shop2", 4},
		"dependency that is probed seldom": {"aaa", func(w *world) {
			answering(w)
			w.check("uplink").period = 3 * minute
			w.check("shop").alertAfter = 0
		}, []fault{during(6, 20, "uplink", refuses)}, "CheckDown uplink1, CheckDown uplink2", 3},
		"targets that are probed less often than their dependency": {"aaa", func(w *world) {
			answering(w)
			w.check("uplink").period = 5 * second
			w.check("uplink").alertAfter = 0
			w.check("shop").period = 3 * minute
			w.check("shop").alertAfter = 0
		}, []fault{during(6, 20, "uplink", refuses)}, "CheckDown uplink1, CheckDown uplink2", 2},
		"dependency in a crash loop": {
			"aaa", answering, []fault{during(6, 20, "uplink", refuses).flapping(80, 25)}, "CheckDown uplink1, CheckDown uplink2", 4,
		},
		"outage that outlasts its dependency": {
			"aaa", answering, []fault{during(6, 12, "uplink", refuses), during(7, 20, "shop", refuses)},
			"CheckDown shop1, CheckDown shop2, CheckDown uplink1, CheckDown uplink2", 5,
		},
		"no leader": {"aaa", nil, []fault{during(6, 9, "", takeover), during(6, 8, web2, refuses)}, "MonitoringGap MonitoringGap", 1},

		"crash every four minutes": {"aaa", nil, []fault{during(2, 28, web1, refuses).flapping(55, 185)}, "CheckDown web1", 2},
		"short crash every four minutes": {
			"aaa", quickly, []fault{during(2, 28, web1, refuses).flapping(50, 190)}, "CheckDown web1", 2,
		},
		"short outage every hour": {"aaa", nil, []fault{during(2, 64, web1, refuses).flapping(55, 3545)}, "", 0},
		"missing Secret in short terms": {
			"aaa", nil, []fault{shortTerms, during(6, 20, "remote", noSecret)}, "ChecksUnknown remote1, LeaderFlapping LeaderFlapping", 4,
		},
		"recovery in short terms": {
			"aaa", nil, []fault{during(2, 6, web1, refuses), shortTerms}, "CheckDown web1, LeaderFlapping LeaderFlapping", 4,
		},
		"windows that recur within the wait": {
			"aaa", patiently, []fault{windows("web", 5*minute, minute, 5*minute, 5), during(3, 29, web1, refuses)}, "CheckDown web1", 2,
		},
		"outage across windows": {"aaa", nil, []fault{windows("web", 5*minute, minute, 5*minute, 4), outage}, "CheckDown web1", 2},
		"rolling reboot": {"aaao", nil, slices.Concat(
			reboot(2, "a1", 100*second, 30*minute), reboot(5, "a2", 100*second, 30*minute), reboot(8, "a3", 100*second, 30*minute),
		), "", 0},
		"rolling reboot that follows the leader": {"aaa", nil, slices.Concat(
			reboot(2, "a1", 100*second, 30*minute), reboot(5, "a2", 100*second, 30*minute), reboot(8, "a3", 100*second, 30*minute),
			[]fault{takeoverFrom("a1", 130*second), takeoverFrom("a2", 310*second), takeoverFrom("a3", 490*second)},
		), "", 0},
		"handovers": {"aaa", nil, []fault{during(2, 8, "", handover).flapping(3, 37)}, "", 0},
		"machine that stays away after its drain": {"aab", nil, reboot(2, "a2", 12*minute, 5*minute), "NodeLost a2", 2},
		"failed run before a success": {
			"aaa", backup, []fault{newFault("backup", runsFail, 4*minute, 4*minute+22*second)}, "CheckDown backup", 2,
		},
		"overdue run before a success": {
			"aaa", backup, []fault{newFault("backup", runsMissing, 250*second, 340*second)}, "CheckDown backup", 2,
		},
		"job that is off for a window": {"aaa", backup, []fault{
			windows("backup", 10*minute, 5*minute, 10*minute, 1), newFault("backup", runsMissing, 10*minute, 15*minute+96*second),
		}, "", 0},
		"clock that steps ahead and back": {
			"aaa", backup, []fault{during(2, 4, theClock, clockStep).withOffset(hour), outage}, "CheckDown web1", 2,
		},
		"clock that steps back and ahead": {
			"aaa", backup, []fault{during(5, 12, theClock, clockStep).withOffset(-90 * second), outage}, "CheckDown web1", 2,
		},
		"outage under a silence":         {"aaa", nil, []fault{during(5, 25, "web", silenced), outage, leaderChange(12, takeover, 0)}, "", 0},
		"silence that ends in an outage": {"aaa", nil, []fault{during(5, 12, "web", silenced), outage}, "CheckDown web1", 2},
		"acknowledged outage": {
			"aaa", nil, []fault{outage, during(10, 11, "web", acknowledged), leaderChange(12, takeover, 0)}, "CheckDown web1", 3,
		},
		"acknowledged outage that outlasts its dependency": {"aaa", func(w *world) {
			answering(w)
			w.check("shop").secondReceiver = "team"
			w.check("cart").noAlert = true
		}, []fault{
			during(2, 8, "uplink", refuses), during(3, 20, "shop", refuses), during(6, 7, "shop", acknowledged),
		}, "CheckDown uplink1, CheckDown uplink2", 4},
		"silenced dependency": {
			"aaa", nil, []fault{during(5, 25, "shop", silenced), during(6, 20, "shop", refuses)}, "ChecksUnconfirmed cart1", 2,
		},
		"silenced machine": {"aaa", nil, []fault{during(5, 25, "a2", silenced), during(6, 20, "a2", noPower)}, "", 0},
		"ping that is lost in a gap": {
			"aaa", backup, []fault{during(6, 9, "", takeover)}, "ChecksUnknown backup, MonitoringGap MonitoringGap", 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !slices.Contains(shortStories, name) {
				testenv.Slow(t, "simulates half an hour")
			}
			t.Parallel()
			w := newWorld(story.layout)
			if story.change != nil {
				story.change(w)
			}
			w.add(story.faults...)
			j := runAndJudge(t, w)
			if got := j.alerts(); got != story.alerts {
				t.Errorf("alerts: got %q, want %q", got, story.alerts)
			}
			if got := j.to("chat", 0, w.length); len(got) > story.chats {
				t.Errorf("the chat got %d messages, want at most %d: %v", len(got), story.chats, got)
			}
		})
	}
}

// alerts describes the alerts that the webhook "default" got.
func (j *judge) alerts() string {
	alerts := map[string]string{}
	short := strings.NewReplacer("http://", "", "push://", "", ".test/", "")
	for _, s := range slices.Concat(slices.Collect(maps.Values(j.spans))...) {
		if s.receiver == "default" {
			alerts[fmt.Sprint(s.Fingerprint, s.from)] = s.name() + " " + short.Replace(strings.Join(s.subjects(), " "))
		}
	}
	return strings.Join(slices.Sorted(maps.Values(alerts)), ", ")
}

func TestManyTargetsThatFailTogetherGiveAtMostFiveChatMessages(t *testing.T) {
	testenv.Slow(t, "simulates 2,000 targets")
	for _, kind := range []faultKind{hangs, noSecret} {
		w := newWorld("aaa")
		w.addCheck(simulatedCheck{name: "east"}, 1000)
		w.addCheck(simulatedCheck{name: "west"}, 1000)
		w.add(during(1, 5, "east", kind), during(1, 5, "west", kind))
		w.length = 8 * minute
		j := &judge{world: w, messages: run(t, w)}
		named := map[string]bool{}
		for _, m := range j.to("default", 0, w.length) {
			for _, n := range m.Alerts {
				for _, subject := range n.subjects() {
					named[subject] = true
				}
			}
		}
		if chats := len(j.to("chat", 0, w.length)); chats < 2 || chats > 5 || len(named) != 2000 {
			t.Errorf("%s: the chat got %d messages, and the webhook %d targets", kind, chats, len(named))
		}
	}
}
