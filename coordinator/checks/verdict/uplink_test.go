package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

func TestFailuresFromBeforeTheReturnOfASuspectZoneMakeNoTargetDown(t *testing.T) {
	// breakUplink cuts off zone a for 90 s. The only node of zone b is suspect all the time.
	breakUplink := func(t *testing.T) *world {
		w := newWorld(t, "a", "a", "a", "b")
		w.apply("web", 1)
		w.table.InheritSuspect("n4", w.now)
		w.eachStep = func() { w.table.nodes["n4"].lastDoubt = w.now }
		w.run(time.Minute)
		w.failAll()
		w.setReady("n4", false)
		w.run(90 * time.Second)
		w.want("web", check.Unknown, check.ReasonUnconfirmed)
		return w
	}
	reconnect := func(w *world) {
		w.agents["n4"].Connected = w.now
		w.setReady("n4", true)
	}
	t.Run("the target is healthy", func(t *testing.T) {
		w := breakUplink(t)
		w.fail(nil)
		reconnect(w)
		w.run(time.Minute)
		w.want("web", check.Up, "")
		if got := w.verdicts("web", 0); strings.Contains(got, "Down") {
			t.Errorf("the verdicts were %s", got)
		}
	})
	t.Run("the target still fails", func(t *testing.T) {
		w := breakUplink(t)
		reconnect(w)
		w.run(time.Minute)
		w.want("web", check.Down, check.ReasonTimeout)

		reconnect(w)
		w.run(time.Second)
		w.want("web", check.Down, check.ReasonTimeout)
	})
}
