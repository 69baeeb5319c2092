package trouble

import (
	"slices"
	"time"
)

// probation is how long a pod of a new template must work before failures are no longer blamed on
// the rollout. A pod without a readiness probe is ready for a moment even if it always crashes.
const probation = 10 * time.Second

// templates follows the rollouts of a workload, by the hashes of its templates.
type templates struct {
	current string
	// isRolledOut is true if all pods have the current template, and are well.
	isRolledOut bool
	// proven is the last template that has worked. At first it is that of the oldest pod.
	proven string
	// undone is the previous template if the workload has returned from it to the proven one.
	undone string
}

// follow applies a new state of the workload. seen has the pods of the previous state.
func (t *templates) follow(w *Workload, seen map[string]*seenPod, now time.Time) {
	if t.proven == "" && len(w.Pods) > 0 {
		t.proven = slices.MinFunc(w.Pods, func(a, b Pod) int { return a.CreateTime.Compare(b.CreateTime) }).TemplateHash()
	}
	for _, p := range seen {
		if p.template == t.current && !p.wellSince.IsZero() && now.Sub(p.wellSince) >= probation {
			t.proven = t.current
		}
	}
	if w.Template == t.current {
		return
	}
	t.undone = ""
	if w.Template == t.proven {
		t.undone = t.current
	} else if t.isRolledOut {
		t.proven = t.current
	}
	t.current = w.Template
}
