package verdict

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

func withTargets(urls ...string) func(*check.Check) {
	return func(c *check.Check) { c.Spec.Targets = urls }
}

// afterAnOutage returns a world in which the targets of the check "web" have been Down for a while,
// and are Up.
func afterAnOutage(t *testing.T, urls ...string) *world {
	w := newWorld(t, "a", "b", "c")
	w.apply("web", 0, withTargets(urls...))
	w.run(time.Minute)
	w.failAll()
	w.run(2 * time.Minute)
	w.fail(nil)
	w.run(time.Minute)
	return w
}

func TestOnlyAnEditThatReplacesOneURLKeepsItsHistory(t *testing.T) {
	const a, b, c, d = "http://a/", "http://b/", "http://c/", "http://d/"
	for _, tc := range []struct {
		before, after []string
		keeps         bool
	}{
		{[]string{a}, []string{c}, true},
		{[]string{a, b}, []string{c, b}, true},
		{[]string{a}, []string{a, c}, false},
		{[]string{a}, []string{c, d}, false},
		{[]string{a, b}, []string{c}, false},
		{[]string{a, b}, []string{c, d}, false},
	} {
		w := afterAnOutage(t, tc.before...)
		name := w.checks["web"].Key()
		uptime := *w.table.Target(TargetID{Check: name, URL: a}, w.now).Uptime
		w.apply("web", 0, withTargets(tc.after...))
		id := TargetID{Check: name, URL: c}
		got := w.table.Target(id, w.now)
		if kept := got.Uptime != nil && *got.Uptime == uptime && uptime < 1; kept != tc.keeps || got.Verdict != check.Unknown {
			t.Errorf("%v to %v: got %+v", tc.before, tc.after, got)
		}
		w.run(time.Minute)
		w.restart(time.Second)
		marked := slices.ContainsFunc(w.table.Record(id).Transitions, func(s check.Transition) bool { return s.URLChanged })
		if got := w.table.Target(id, w.now); marked != tc.keeps || (*got.Uptime < 1) != tc.keeps || got.Verdict != check.Up {
			t.Errorf("%v to %v, after a restart: marked is %t, got %+v", tc.before, tc.after, marked, got)
		}
	}
}

func TestThePreviousURLDecidesNothingAboutTheNewOne(t *testing.T) {
	w := afterAnOutage(t, "http://10.0.0.1/")
	for range 3 {
		w.failAll()
		w.run(45 * time.Second)
		w.fail(nil)
		w.run(45 * time.Second)
	}
	name := w.checks["web"].Key()
	if old := w.table.Targets(name, w.now)[0]; !old.Flapping || old.Verdict != check.Up {
		t.Fatalf("before the edit: %+v", old)
	}
	w.apply("web", 0, withTargets("http://10.0.0.2/"))
	if w.table.Serving(name)[netip.MustParseAddr("10.0.0.2")] {
		t.Error("the new address gets traffic without a vote")
	}
	got := w.table.Targets(name, w.now)[0]
	seen := maps.Collect(w.table.Facts(TargetID{Check: name, URL: got.Target}).Backward())
	if len(seen) != 1 || got.Flapping || !got.Since.Equal(w.now) {
		t.Errorf("got %+v, and the alert rules see %+v", got, seen)
	}
}

func TestEachHostKeepsItsOwnHistoryWhenAllURLsChange(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.apply("web", 0, withTargets("http://a/", "http://b:8443/"))
	w.run(time.Minute)
	w.fail(func(_, url string) bool { return url == "http://b:8443/" })
	w.run(2 * time.Minute)
	w.fail(nil)
	w.apply("web", 0, withTargets("http://b/api", "http://b/app", "http://a/shop"))
	w.run(time.Minute)
	w.restart(time.Second)
	for url, want := range map[string]string{"http://a/shop": "true 0", "http://b/api": "true 1", "http://b/app": "false 0"} {
		history := w.table.History(TargetID{Check: w.checks["web"].Key(), URL: url}, w.now)
		inherited := slices.ContainsFunc(history.Transitions, func(s check.Transition) bool { return s.URLChanged })
		if got := fmt.Sprint(inherited, len(history.Outages)); got != want {
			t.Errorf("%s: got %s, want %s", url, got, want)
		}
	}
}
