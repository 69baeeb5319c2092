package alert

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/spec"
)

// The names of the alerts.
const (
	checkDown, checkWarning = "CheckDown", "CheckWarning"
	nodeSuspect             = "CheckNodeSuspect"
	checksUnknown           = "ChecksUnknown"
)

// maxLabels limits the labels that an alert takes from its check, so that records and requests stay small.
const maxLabels = 16

// key identifies an alert.
type key struct {
	Name string
	// Target is set for checkDown and checkWarning. Subject is the node of nodeSuspect, or the cause of checksUnknown.
	Target  verdict.TargetID
	Subject string
}

func targetKey(id verdict.TargetID, state spec.CheckVerdict) key {
	return key{Name: "Check" + string(state), Target: id}
}

func (k key) hasTarget() bool { return k.Target.URL != "" }

// alert is one state of an alert, in Alertmanager's format. It is never modified.
type alert struct {
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
	// EndsAt is zero while the alert fires.
	EndsAt time.Time `json:"endsAt"`
}

func (a *alert) firing() bool { return a.EndsAt.IsZero() }

// ended returns the last state of a firing alert.
func (a *alert) ended(resolution string, now time.Time) *alert {
	last := *a
	last.EndsAt = now
	last.Annotations = maps.Clone(a.Annotations)
	last.Annotations["resolution"] = resolution
	return &last
}

// changes returns the new state of each alert that begins or ends. starting means that the evidence about nodes is still incomplete,
// because the term has just begun.
func changes(table *verdict.Table, firing map[key]*alert, now time.Time, starting bool) map[key]*alert {
	changed := map[key]*alert{}
	wanted := wantedAlerts(table, firing, now)
	for k, create := range wanted {
		tooEarly := starting && k.Name == checksUnknown
		if firing[k] == nil && !tooEarly {
			changed[k] = create()
		}
	}
	for k, state := range firing {
		tooEarly := starting && !k.hasTarget()
		if wanted[k] == nil && !tooEarly {
			changed[k] = state.ended(resolution(table, k, now), now)
		}
	}
	return changed
}

// wantedAlerts returns the alerts that should fire. It does not create them, because most of them fire already.
func wantedAlerts(table *verdict.Table, firing map[key]*alert, now time.Time) map[key]func() *alert {
	wanted := map[key]func() *alert{}
	problems := table.Problems(func(id verdict.TargetID) spec.CheckVerdict { return firingVerdict(firing, id) }, now)

	// Each target with a problem has an alert.
	for id, problem := range problems.Targets {
		wanted[targetKey(id, problem.Verdict)] = func() *alert { return targetAlert(id, problem) }
	}

	// Each suspect node has an alert.
	for node, since := range table.Suspects() {
		wanted[key{Name: nodeSuspect, Subject: node}] = func() *alert {
			return newAlert(nodeSuspect, since, map[string]string{"node": node},
				"Node "+node+" fails many targets that other nodes reach", "Its votes don't count until it recovers. Look at its network.")
		}
	}

	// The Unknown targets share one alert for each cause, so that a check with a mistake can't hide the loss of all nodes.
	for cause, ids := range map[string][]verdict.TargetID{"nodes": problems.UnknownByNodes, "checks": problems.UnknownByChecks} {
		if len(ids) == 0 {
			continue
		}
		wanted[key{Name: checksUnknown, Subject: cause}] = func() *alert {
			example := table.Target(ids[0], now)
			return newAlert(checksUnknown, now, map[string]string{"cause": cause},
				fmt.Sprintf("%d of %d targets are Unknown", len(ids), table.Len()),
				fmt.Sprintf("For example check/%s: %s", example.Check.Name, example.Message))
		}
	}
	return wanted
}

// firingVerdict returns the verdict of a target's alert, or "".
func firingVerdict(firing map[key]*alert, id verdict.TargetID) spec.CheckVerdict {
	switch {
	case firing[key{Name: checkDown, Target: id}] != nil:
		return spec.CheckDown
	case firing[key{Name: checkWarning, Target: id}] != nil:
		return spec.CheckWarning
	}
	return ""
}

// resolution says why an alert has ended.
func resolution(table *verdict.Table, k key, now time.Time) string {
	switch target := table.Target(k.Target, now); {
	case !k.hasTarget():
		return "resolved"
	case target == nil:
		return "no longer checked"
	case target.Paused || table.Check(target.Check).Spec.NoAlert:
		return "paused"
	default:
		return "now " + string(target.Verdict)
	}
}

// notInLabel matches what Alertmanager refuses in the name of a label.
var notInLabel = regexp.MustCompile(`^[0-9]|\W`)

// targetAlert returns the alert for a problem. The reason is an annotation, because a changed label would make a second alert.
func targetAlert(id verdict.TargetID, problem verdict.Problem) *alert {
	labels := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(problem.Check.Labels)) {
		if value := problem.Check.Labels[name]; value != "" && len(labels) < maxLabels {
			labels[notInLabel.ReplaceAllString(name, "_")] = value
		}
	}
	labels["namespace"] = id.Check.Namespace
	labels["check"] = id.Check.Name
	labels["instance"] = id.URL
	summary := fmt.Sprintf("%s is %s (check/%s)", id.URL, problem.Verdict, id.Check.Name)
	state := newAlert(targetKey(id, problem.Verdict).Name, problem.Since, labels, summary, problem.Message)
	state.Annotations["reason"] = string(problem.Reason)
	return state
}

func newAlert(name string, since time.Time, labels map[string]string, summary, description string) *alert {
	labels["alertname"] = name
	if name == checkDown {
		labels["severity"] = cmp.Or(labels["severity"], "critical")
	} else {
		labels["severity"] = "warning"
	}
	return &alert{Labels: labels, Annotations: map[string]string{"summary": summary, "description": description}, StartsAt: since}
}
