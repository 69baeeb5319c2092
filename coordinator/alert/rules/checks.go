package rules

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxGroupBytes limits the total length of the target names in one alert, in bytes. Further
	// targets get another alert.
	maxGroupBytes = 32 << 10
	// explainedTargets applies to an alert about several targets. Only this many targets at
	// the top of its list can have their own reason shown.
	explainedTargets = 10
)

// Checks has the rules about targets, and about suspect nodes (nodes that fail many targets which
// other nodes reach). It visits only the targets that are due; see agenda.go.
type Checks struct {
	*Evaluation
	table  *verdict.Table
	basis  basis
	index  *alertIndex
	agenda *agenda
	// drained is Evaluation.Drained as of the previous evaluation.
	drained map[string]bool
}

// NewChecks returns the rules for a new leader. Their first evaluation visits all targets and
// alerts.
func NewChecks() *Checks { return &Checks{} }

// Evaluate begins and ends the alerts. It must be part of each evaluation, and run after
// [Cluster.Evaluate].
func (c *Checks) Evaluate(e *Evaluation, table *verdict.Table) {
	// The clock has stepped since the evaluation began, so the table's times can't be compared with
	// e.Now. The next evaluation can do that, and visits everything.
	if table.ClockOffset() != e.ClockOffset {
		c.basis = basis{}
		return
	}
	c.Evaluation = e
	c.table = table
	due := c.takeWork()
	c.beginRunAlerts(due)
	c.beginAlerts(due)
	c.updateAlerts(due)
	c.countRuns(due)
	c.updateSuspects()
	// The index follows the updates only now, so their order has no effect.
	for key := range e.Changed {
		c.refresh(key)
	}
}

// MarkNotified records in the history of targets that a receiver has accepted these alerts.
func MarkNotified(table *verdict.Table, alerts map[Key]*Alert, now time.Time) {
	for key, alert := range alerts {
		state := check.Unknown
		if len(alert.Targets) == 0 {
			state = check.Verdict(strings.TrimPrefix(key.Name, "Check"))
		}
		for _, id := range TargetsOf(key, alert) {
			if alert.Firing() {
				table.SetNotified(id, state, now)
			}
		}
	}
}

// TargetsOf returns the targets that an alert is about. It is empty for other subjects.
func TargetsOf(key Key, alert *Alert) []verdict.TargetID {
	if key.Target.URL != "" {
		return []verdict.TargetID{key.Target}
	}
	return alert.Targets
}

// groupKey identifies the targets that may share one alert.
type groupKey struct {
	rule                *targetRule
	cause, receiverList string
	// silences keeps silenced targets out of the alerts about other targets.
	silences string
}

// group has the due targets with one groupKey.
type group struct {
	groupKey
	receivers []string
	targets   []*verdict.Facts
	// complete is true if one of the targets has waited long enough for others.
	complete bool
}

func (c *Checks) beginAlerts(due work) {
	groups := map[groupKey]*group{}
	for _, target := range due.targets {
		if !c.table.IsUnwell(target.ID) {
			continue
		}
		rule := c.ruleFor(target)
		if c.leftToRuns(rule, target) {
			continue
		}
		decided, receivers := c.decideStart(rule, target)
		if decided == alreadyNamed {
			c.beginHiddenCertificate(target)
		}
		if !decided.isDue() {
			continue
		}
		key := groupKey{rule, groupCauseOf(target), fmt.Sprint(asReceivers(receivers)), c.silencesOf(rule, target)}
		if groups[key] == nil {
			groups[key] = &group{groupKey: key, receivers: receivers}
		}
		groups[key].targets = append(groups[key].targets, target)
		if decided == begins {
			groups[key].complete = true
		}
	}
	// One cause may hit checks with different lists of receivers. Groups that share a receiver
	// begin together, so that it gets one message.
	waiting := slices.Collect(maps.Values(groups))
	isComplete := func(g *group) bool { return g.complete }
	for i := slices.IndexFunc(waiting, isComplete); i >= 0; i = slices.IndexFunc(waiting, isComplete) {
		first := waiting[i]
		waiting = slices.Delete(waiting, i, i+1)
		c.beginGroup(first)
		for _, other := range waiting {
			other.complete = other.complete || c.shareMessage(first, other)
		}
	}
}

// shareMessage reports whether two groups have the same cause, and a common receiver.
func (c *Checks) shareMessage(a, b *group) bool {
	if a.rule != b.rule || a.cause != b.cause || a.silences != b.silences {
		return false
	}
	reached := c.Route(a.receivers)
	return slices.ContainsFunc(c.Route(b.receivers), func(name string) bool { return slices.Contains(reached, name) })
}

func (c *Checks) beginGroup(g *group) {
	slices.SortFunc(g.targets, func(a, b *verdict.Facts) int {
		return cmp.Or(cmp.Compare(a.ID.Check.Name, b.ID.Check.Name), cmp.Compare(a.ID.URL, b.ID.URL), cmp.Compare(a.ID.Node, b.ID.Node))
	})
	first, size := 0, 0
	for i, target := range g.targets {
		size += len(label(target.ID))
		if !g.rule.grouped || size >= maxGroupBytes || i == len(g.targets)-1 {
			c.begin(g.rule, g.receivers, g.targets[first:i+1]...)
			first, size = i+1, 0
		}
	}
}

// beginHiddenCertificate begins the alert about an expiring certificate, if the target's reason
// hides it. A target may fail from one node for months, and would otherwise go Down without a
// warning about its certificate.
func (c *Checks) beginHiddenCertificate(target *verdict.Facts) {
	isHidden := hasFailuresWarning(target) && !target.ExpiringCertificate.IsZero()
	isNamed := c.index.names(target.ID, certificateRule) || c.index.covers(target.ID, certificateRule.replacedBy...)
	if !isHidden || isNamed || c.isDrained(target) {
		return
	}
	expiring := *target
	expiring.State.Time = c.Now
	expiring.State.Reason = check.ReasonCertificateExpires
	expiring.State.Message = "the certificate expires on " + target.ExpiringCertificate.UTC().Format(time.DateOnly)
	expiring.Warning = target.Passing
	c.begin(certificateRule, target.Check.Spec.Receivers, &expiring)
}

// groupCauseOf returns the value of the label "cause" for an alert about a group that includes this
// target.
func groupCauseOf(target *verdict.Facts) string {
	switch {
	case target.State.Reason == check.ReasonDependency:
		return "dependency"
	case target.State.Reason == check.ReasonUnconfirmed || len(target.Unready) > 0:
		return "nodes"
	}
	return "checks"
}

// begin fires a new alert about the given targets. The alert gets only those labels that have the
// same value for all these targets.
func (c *Checks) begin(rule *targetRule, receivers []string, targets ...*verdict.Facts) {
	alert := c.describe(rule, targets)
	alert.Receivers = asReceivers(receivers)
	alert.Labels = labelsOf(rule, targets[0].ID, targets[0].Check)
	for _, target := range targets[1:] {
		own := labelsOf(rule, target.ID, target.Check)
		maps.DeleteFunc(alert.Labels, func(name, value string) bool { return own[name] != value })
	}
	alert.Labels["severity"] = cmp.Or(alert.Labels["severity"], rule.severity)
	key := Key{Name: rule.name, Target: targets[0].ID, Subject: rule.cause}
	if rule.cause != "" {
		alert.Labels["cause"] = rule.cause
	}
	// Give each alert about a group of targets a unique label "batch". Alertmanager identifies an
	// alert by its labels. Without this label, it would treat the alert about a second group as a
	// repeat of the first alert.
	if rule.grouped {
		key = Key{Name: rule.name, Subject: fmt.Sprintf("%.6x", sha256.Sum256(fmt.Append(nil, key, c.Now)))}
		alert.Labels["cause"] = groupCauseOf(targets[0])
		alert.Labels["batch"] = key.Subject
	}
	c.Fire(key, alert)
	c.index.set(key, alert, c.Silences)
}

// updateAlerts updates the due alerts, and those that a new alert may replace.
func (c *Checks) updateAlerts(due work) {
	for key, alert := range c.Changed {
		for _, id := range TargetsOf(key, alert) {
			for _, n := range c.index.namings[id] {
				due.alerts[n.key] = true
			}
		}
	}
	for key := range due.alerts {
		if c.Changed[key] == nil {
			c.updateAlert(ruleOf(key), key, c.Firing[key])
		}
	}
}

// updateAlert updates a firing alert about targets. It ends the alert if all targets have
// recovered. Otherwise it removes the recovered targets, or applies a higher severity, or a change
// of the receivers, of Alert.Paused or of the annotation last_hop (the last router that answers on
// the path to the target).
func (c *Checks) updateAlert(rule *targetRule, key Key, alert *Alert) {
	var remaining []*verdict.Facts
	var recovered []string
	last := ending{resolution: "resolved", since: c.Now}
	due, longOverdue := false, false
	for _, id := range TargetsOf(key, alert) {
		target := c.table.Facts(id)
		end := c.decideEnd(rule, target)
		if end.resolution == "" {
			remaining = append(remaining, target)
			continue
		}
		// The target may stay in the alert for a while, because it waits for the others.
		c.poll(id)
		recovered = append(recovered, label(id)+" is "+end.resolution)
		due = due || !end.awaitsGroup
		longOverdue = longOverdue || end.longOverdue
		if len(recovered) > 1 {
			end.resolution = jointResolution(end.resolution, last.resolution)
		}
		last = end
	}
	stillBad := func(target *verdict.Facts) bool { return rule.continues(target.State) }
	paused := c.allInRecurringWindows(remaining)
	raised := rule.raisedSeverity(alert, remaining)
	switch receivers := c.currentReceivers(rule, alert, remaining); {
	case len(remaining) == 0:
		c.End(key, last.resolution, last.since)
	case longOverdue, due && slices.ContainsFunc(remaining, stillBad):
		next := c.describe(rule, remaining)
		next.Labels, next.StartsAt = alert.Labels, alert.StartsAt
		next.Receivers = receivers
		next.Annotations["recovered"] = strings.TrimSpace(strings.Join(recovered, "\n") + "\n" + alert.Annotations["recovered"])
		c.Fire(key, next)
	case raised != "":
		// Receivers route by the severity, and an acknowledgement must end. So a new alert replaces
		// this one.
		next := *alert
		next.Labels = maps.Clone(alert.Labels)
		next.Labels["severity"] = raised
		next.Receivers = receivers
		c.Fire(key, &next)
	case !slices.Equal(receivers, alert.Receivers) || paused != alert.Paused:
		next := *alert
		next.Receivers = receivers
		next.Paused = paused
		c.Fire(key, &next)
	case !rule.grouped && remaining[0].LastHop != "" && remaining[0].LastHop != alert.Annotations[LastHop]:
		next := *alert
		next.Annotations = maps.Clone(alert.Annotations)
		next.Annotations[LastHop] = remaining[0].LastHop
		c.Fire(key, &next)
	}
}

func (c *Checks) allInRecurringWindows(targets []*verdict.Facts) bool {
	for _, target := range targets {
		if !inRecurringWindow(target.Check, c.Now) {
			return false
		}
	}
	return true
}

func label(id verdict.TargetID) string { return id.Name() + " (check/" + id.Check.Name + ")" }

// explain returns why a target is not Up.
func explain(target *verdict.Facts) string {
	if target.Nodes > 0 && len(target.Unready) == target.Nodes {
		return "its nodes are not Ready: " + strings.Join(target.Unready, ", ")
	}
	return cmp.Or(target.State.Message, "it is Up, but not steady yet")
}

// describe returns an alert about targets. The caller adds the labels and the receivers. The reason
// of the verdict is an annotation and not a label. It can change during an outage, and receivers
// would take a changed label for a second alert.
func (c *Checks) describe(rule *targetRule, targets []*verdict.Facts) *Alert {
	first := targets[0]
	var ids []verdict.TargetID
	var reasons []string
	for i, target := range targets {
		ids = append(ids, target.ID)
		if i < explainedTargets {
			reasons = append(reasons, explain(target))
		}
	}
	since := c.Now
	if rule.begins(first.State) {
		since = first.State.Time
	}
	alert := New(rule.name, rule.severity, since, "", "", "")
	maps.Copy(alert.Annotations, guideOf(targets))
	rule.nameTargets(alert, ids, reasons)
	if past := measure(first, rule.begins, c.Now); rule.begins(first.State) && past.flapping() {
		alert.Annotations["description"] += " (flapping: " + past.describeFlapping() + ")"
	}
	if rule.grouped {
		return alert
	}
	alert.Annotations["reason"] = string(first.State.Reason)
	alert.Node = first.ID.Node
	if first.Check.Spec.Probe.Push == nil && first.ID.Node == "" {
		alert.Annotations["votes"] = describeVotes(first)
	}
	if first.LastHop != "" {
		alert.Annotations[LastHop] = first.LastHop
	}
	return alert
}

// nameTargets sets the texts and the page of an alert for one or more targets. reasons explains the
// first of them, and may be empty.
func (r *targetRule) nameTargets(alert *Alert, ids []verdict.TargetID, reasons []string) {
	id := ids[0]
	subject := check.TargetName(cmp.Or(alert.Annotations[DisplayName], id.Check.Name), id.Node)
	summary := fmt.Sprintf("%s is %s (check/%s)", id.Name(), r.adjective, id.Check.Name)
	alert.Page = pageOf(id)
	example := ""
	if len(ids) > 1 {
		subject = fmt.Sprint(len(ids), " targets")
		summary = subject + " are " + r.adjective
		example = "For example check/" + id.Check.Name + ": "
		alert.Page = "/checks"
	}
	alert.Annotations["title"] = r.title + ": " + subject
	alert.Annotations["summary"] = summary
	alert.Annotations["description"] = ""
	if len(reasons) > 0 {
		alert.Annotations["description"] = example + reasons[0]
	}
	if !r.grouped {
		return
	}
	var lines []string
	for i, id := range ids {
		lines = append(lines, label(id))
		if i < len(reasons) && reasons[i] != reasons[0] {
			lines[i] += ": " + reasons[i]
		}
	}
	alert.Targets = ids
	alert.Reasons = reasons
	alert.Annotations["targets"] = strings.Join(lines, "\n")
}

// pageOf returns Alert.Page for an alert about one target.
func pageOf(id verdict.TargetID) string {
	query := url.Values{"namespace": {id.Check.Namespace}, "name": {id.Check.Name}, "target": {id.URL}}
	if id.Node != "" {
		query.Set("node", id.Node)
	}
	return "/target?" + query.Encode()
}

func describeVotes(target *verdict.Facts) string {
	text := fmt.Sprintf("%d of %d nodes warn", target.Warning, target.Nodes)
	if uptime.IsDown(target.State) || target.State.Reason == check.ReasonPartial {
		text = fmt.Sprintf("%d of %d nodes fail", target.Failing, target.Nodes)
	}
	if missing := target.Nodes - target.Passing - target.Failing; missing > 0 {
		text += fmt.Sprintf(" (%d without a result)", missing)
	}
	return text
}

// labelsOf returns the labels that a target gives to a rule's alert.
func labelsOf(rule *targetRule, id verdict.TargetID, of *check.Check) map[string]string {
	labels := of.RoutingLabels()
	labels["alertname"] = rule.name
	labels["namespace"] = id.Check.Namespace
	labels["check"] = id.Check.Name
	labels["instance"] = id.URL
	labels["severity"] = rule.severityOf(of)
	if id.Node == "" {
		return labels
	}
	// The check may have its own label "node". That label gets the same name as in the metrics.
	if own := labels["node"]; own != "" {
		labels["exported_node"] = own
	}
	labels["node"] = id.Node
	return labels
}

// mildSeverities has the severities that are not critical, lowest first.
var mildSeverities = []string{"none", "info", Warning}

// severityRank orders severities. Each value that a check may set is critical, unless it is one of
// mildSeverities.
func severityRank(severity string) int {
	if i := slices.Index(mildSeverities, severity); i >= 0 {
		return i
	}
	return len(mildSeverities)
}

// raisedSeverity returns the highest severity that the targets' checks now set, if it is higher
// than the alert's. Otherwise it returns "".
func (r *targetRule) raisedSeverity(alert *Alert, targets []*verdict.Facts) (raised string) {
	rank := severityRank(alert.Labels["severity"])
	for _, target := range targets {
		if own := r.severityOf(target.Check); severityRank(own) > rank {
			raised = own
			rank = severityRank(own)
		}
	}
	return raised
}

// updateSuspects keeps one alert firing for each suspect node, which is a node that fails many
// targets that other nodes reach. These alerts are the only stored record of the suspect nodes, so
// a new leader restores the list from them.
func (c *Checks) updateSuspects() {
	for key := range c.index.suspects {
		alert := c.Firing[key]
		c.table.InheritSuspect(key.Subject, alert.Agreed, c.Now)
		switch agreed := c.table.Agreement(key.Subject, c.Now); {
		case c.table.Suspects()[key.Subject].IsZero():
			c.End(key, "resolved", c.Now)
		case agreed != alert.Agreed:
			next := *alert
			next.Agreed = agreed
			c.Fire(key, &next)
		}
	}
	for node, since := range c.table.Suspects() {
		if key := (Key{Name: CheckNodeSuspect, Subject: node}); c.Firing[key] == nil && !c.Drained[node] {
			alert := New(CheckNodeSuspect, Warning, since, "Suspect: "+node,
				"Node "+node+" fails many targets that other nodes reach", "Its results don't count until it recovers. Look at its network.")
			alert.Labels["node"] = node
			alert.Page = "/node?name=" + node
			c.Fire(key, alert)
		}
	}
}
