package placement

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestShortestTolerationApplies(t *testing.T) {
	a, b := spec.Taint{Key: "a", Effect: spec.NoExecute}, spec.Taint{Key: "b", Effect: spec.NoExecute}
	all := func(key string, seconds ...int64) spec.Toleration {
		out := spec.Toleration{Key: key, Operator: spec.TolerationExists}
		for _, s := range seconds {
			out.Seconds = &s
		}
		return out
	}
	for name, tc := range map[string]struct {
		tolerations []spec.Toleration
		taints      []spec.Taint
		taint       spec.Taint
		left        time.Duration
		forever     bool
	}{
		"no taint":       {forever: true},
		"another effect": {taints: []spec.Taint{{Key: "a", Effect: spec.NoSchedule}}, forever: true},
		"not tolerated":  {taints: []spec.Taint{a}, taint: a},
		"tolerated":      {tolerations: []spec.Toleration{all("a")}, taints: []spec.Taint{a}, forever: true},
		"limited time": {
			tolerations: []spec.Toleration{all("a", 30)}, taints: []spec.Taint{a}, taint: a, left: 30 * time.Second,
		},
		"negative seconds": {tolerations: []spec.Toleration{all("a", -5)}, taints: []spec.Taint{a}, taint: a},
		"huge number of seconds": {
			tolerations: []spec.Toleration{all("a", 1<<62)}, taints: []spec.Taint{a}, taint: a, left: maxToleration,
		},
		"one unlimited, one limited": {
			tolerations: []spec.Toleration{all("a"), all("b", 9)}, taints: []spec.Taint{a, b}, taint: b, left: 9 * time.Second,
		},
		"one limited, one not tolerated": {tolerations: []spec.Toleration{all("a", 30)}, taints: []spec.Taint{a, b}, taint: b},
		"first matching toleration": {
			tolerations: []spec.Toleration{all("", 4), all("a")}, taints: []spec.Taint{a}, taint: a, left: 4 * time.Second,
		},
	} {
		taint, left, forever := Tolerance(tc.tolerations, tc.taints)
		if forever != tc.forever || !forever && (taint != tc.taint || left != tc.left) {
			t.Errorf("%s: %v for %v, for ever %v", name, taint, left, forever)
		}
	}
}
