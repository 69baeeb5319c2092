package rules

import (
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
)

// These annotations name the user who has acknowledged an alert, and give that user's reason.
const (
	AcknowledgedBy     = "acknowledged_by"
	AcknowledgedReason = "acknowledged_reason"
)

// Silences is what the rules know about silences. A silenced alert begins and ends like any other,
// and only its messages stop.
type Silences interface {
	// Matching returns the sorted names of the silences that match these labels, without
	// acknowledgements.
	Matching(labels map[string]string) []string
	// Withholds reports whether a silence keeps a firing alert from a receiver that has never got
	// it. Such an alert covers no other.
	// The silence may also be an acknowledgement, or one in an Alertmanager.
	// The target selects one of the alert's targets, and is zero for other subjects.
	Withholds(key Key, alert *Alert, target verdict.TargetID) bool
	// TakeAffected returns the alerts for which Withholds may have changed since the last call.
	// That includes the effects of the first silence, and of the end of the last one.
	TakeAffected() map[Key]bool
}

// withholds reports whether an alert about the cluster fires, and a silence withholds it.
func (e *Evaluation) withholds(name, subject string) bool {
	key := keyOf(name, subject)
	return e.Silences != nil && e.Firing[key] != nil && e.Silences.Withholds(key, e.Firing[key], verdict.TargetID{})
}

// covers reports whether an alert about the cluster fires, and may take the place of the alerts
// about its effects.
func (e *Evaluation) covers(name, subject string) bool {
	return e.Firing[keyOf(name, subject)] != nil && !e.withholds(name, subject)
}

// silencesOf returns groupKey.silences for a target.
func (c *Checks) silencesOf(rule *targetRule, target *verdict.Facts) string {
	if c.Silences == nil || !rule.grouped {
		return ""
	}
	labels := labelsOf(rule, target.ID, target.Check)
	labels["cause"] = groupCauseOf(target)
	return strings.Join(c.Silences.Matching(withAllLabels(labels, target.Check)), " ")
}

// LabelsAlone returns the labels by which silences match one target of an alert. They are those of
// an alert about this target alone, and the further labels that its check has now.
func LabelsAlone(key Key, alert *Alert, id verdict.TargetID, of *check.Check) map[string]string {
	rule := ruleOf(key)
	if rule == nil || !rule.grouped {
		return withAllLabels(maps.Clone(alert.Labels), of)
	}
	labels := labelsOf(rule, id, of)
	labels["cause"] = alert.Labels["cause"]
	labels["batch"] = alert.Labels["batch"]
	return withAllLabels(labels, of)
}

// withAllLabels adds the missing labels of a check. An alert carries only some of them, and only as
// they were at its start.
func withAllLabels(labels map[string]string, of *check.Check) map[string]string {
	for _, key := range slices.Sorted(maps.Keys(of.Labels)) {
		if name := check.RoutingLabelName(key); labels[name] == "" {
			labels[name] = of.Labels[key]
		}
	}
	return labels
}

// Without returns an alert about a group of targets as a receiver gets it while some of them are
// silenced. Its texts name the hidden targets neither as bad nor as recovered. Its labels stay,
// because they identify it.
func Without(key Key, alert *Alert, hidden []verdict.TargetID) *Alert {
	rule := ruleOf(key)
	if len(hidden) == 0 || rule == nil || !rule.grouped {
		return alert
	}
	isHidden := map[verdict.TargetID]bool{}
	hiddenLabels := map[string]bool{}
	for _, id := range hidden {
		isHidden[id] = true
		hiddenLabels[label(id)] = true
	}
	var ids []verdict.TargetID
	var reasons []string
	for i, id := range alert.Targets {
		if isHidden[id] {
			continue
		}
		ids = append(ids, id)
		if i < len(alert.Reasons) {
			reasons = append(reasons, alert.Reasons[i])
		}
	}
	rest := *alert
	rest.Annotations = maps.Clone(alert.Annotations)
	if len(ids) == 0 {
		rule.nameNoTarget(&rest)
	} else if len(ids) < len(alert.Targets) {
		rule.nameTargets(&rest, ids, reasons)
	}
	recovered := slices.DeleteFunc(strings.Split(alert.Annotations["recovered"], "\n"), func(line string) bool {
		name, _, _ := strings.Cut(line, ") is ")
		return line == "" || hiddenLabels[name+")"]
	})
	delete(rest.Annotations, "recovered")
	if len(recovered) > 0 {
		rest.Annotations["recovered"] = strings.Join(recovered, "\n")
	}
	return &rest
}

// nameNoTarget is like nameTargets, for a message that only reports recoveries, because all other
// targets are silenced.
func (r *targetRule) nameNoTarget(alert *Alert) {
	alert.Targets = nil
	alert.Reasons = nil
	alert.Page = "/checks"
	alert.Annotations["title"] = r.title + ": only silenced targets"
	alert.Annotations["summary"] = "Only silenced targets are still " + r.adjective
	alert.Annotations["description"] = ""
	alert.Annotations["targets"] = ""
}
