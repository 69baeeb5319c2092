package discovery

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file decides what happens to the stored checks and targets that the source no longer lists.
// They stay for a grace time, so that their history survives a redeployment. During that time they
// are paused, because their servers are usually gone too.

// listed must be called with the number of objects in each list that the source returns. An empty
// list may come from a wrong selector or namespace. So after an empty list, the round deletes no
// checks, unless --allow-empty is set.
func (r *round) listed(title string, objects int) {
	if objects == 0 && !r.AllowEmpty {
		r.incomplete = note{title, "the list is empty, so nothing is removed without --allow-empty"}
	}
}

// mayPrune reports whether the source has listed all its objects, so that the others are really
// absent.
func (r *round) mayPrune() bool { return r.incomplete.problem == "" }

// noteAbsent is called for a stored check or target that the source does not list. It returns when
// the grace time ends, which begins with the first round of an unbroken absence. isGone reports
// whether it has ended. If the round may not prune, the results are zero.
func (r *round) noteAbsent(key string, grace time.Duration) (graceEnd time.Time, isGone bool) {
	if !r.mayPrune() {
		r.warn(r.incomplete.title, r.incomplete.problem)
		return time.Time{}, false
	}
	since, wasAbsent := r.wasAbsent[key]
	if !wasAbsent {
		since = r.start
	}
	r.absent[key] = since
	graceEnd = since.Add(grace)
	return graceEnd, !r.start.Before(graceEnd)
}

// absenceOf returns the pause for those targets of a stored check that the source does not list.
//
// The first round after graceEnd removes the targets, and the pause lasts until that round has had
// its time. It ends by itself, so the targets alert again if this process dies or the source fails.
// A round that may not prune neither begins nor extends a pause.
func (r *round) absenceOf(stored *musterv1.Check, unlisted []string, graceEnd time.Time) check.Absence {
	if r.mayPrune() {
		return check.Absence{Targets: unlisted, Until: graceEnd.Add(r.Interval + sourceTimeout + r.clockOffset)}
	}
	earlier := check.ReadAbsence(stored.GetMeta().GetAnnotations(), stored.GetSpec().GetTargets())
	earlier.Targets = slices.DeleteFunc(earlier.Targets, func(target string) bool { return !slices.Contains(unlisted, target) })
	return earlier
}

// planAbsent returns the write for a stored check that the source does not list, if it needs one.
func (r *round) planAbsent(stored *musterv1.Check) []write {
	meta := stored.Meta
	graceEnd, isGone := r.noteAbsent(meta.Name, r.PruneAfter)
	if isGone {
		return []write{{kind.Delete, kind.Request{Namespace: r.Namespace, Name: meta.Name, UID: meta.Uid, Revision: meta.Revision}}}
	}
	return writeAbsence(stored, r.absenceOf(stored, stored.GetSpec().GetTargets(), graceEnd))
}

// writeAbsence returns the update that changes only the absence of a stored check. It returns no
// write if the check has that absence.
func writeAbsence(stored *musterv1.Check, absence check.Absence) []write {
	annotations := map[string]string{}
	maps.Copy(annotations, stored.Meta.Annotations)
	absence.Write(annotations, stored.GetSpec().GetTargets())
	if maps.Equal(annotations, stored.Meta.Annotations) {
		return nil
	}
	updated := &musterv1.Check{Meta: proto.CloneOf(stored.Meta), Spec: stored.Spec}
	updated.Meta.Annotations = annotations
	return []write{{kind.Update, kind.Request{Name: stored.Meta.Name, Object: updated}}}
}

// resolveUnlisted decides about the targets of a stored check that a list no longer has. It returns
// the targets that the check gets for them in this round, and their pause.
//
// A successor replaces its target at once, because the coordinator moves a history only within one
// update. The other targets stay until the source has been read once more, because a file may have
// been only half written.
func (r *round) resolveUnlisted(stored *musterv1.Check, unlisted []string, successors map[string]string) ([]string, check.Absence) {
	var added, kept []string
	var lastEnd time.Time
	for _, target := range unlisted {
		if next := successors[target]; next != "" {
			added = append(added, next)
			continue
		}
		graceEnd, isGone := r.noteAbsent(stored.Meta.Name+" "+target, min(r.PruneAfter, r.Interval))
		if !isGone {
			kept = append(kept, target)
			lastEnd = spec.Later(lastEnd, graceEnd)
		}
	}
	return slices.Concat(added, kept), r.absenceOf(stored, kept, lastEnd)
}
