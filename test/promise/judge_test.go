package promise

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// someMinutes is the limit of the promise.
	someMinutes = 5 * minute
	// retryTime is how long a receiver that works again may wait for its notifications.
	retryTime = 2 * minute
	// collectTime is how long a chat may collect changes.
	collectTime = 2*minute + second
	// judgeEvery is the time between two comparisons of a receiver's open alerts with the world.
	judgeEvery = 5 * second
)

// limit returns "some minutes" for a check's targets.
func (c *simulatedCheck) limit() time.Duration { return someMinutes + c.alertAfter + 2*c.period }

// unit returns the time by which the promise about repeated trouble is measured: a wait that is
// longer than the default stretches it.
func (c *simulatedCheck) unit() time.Duration { return max(c.alertAfter, minute) }

// memory returns the time in which bad spells add up. After a relapse, an alert may keep firing for
// half of that.
func (c *simulatedCheck) memory() time.Duration { return 20 * c.unit() }

// longestInterval returns the longest time between two attempts of a node; see periodSeconds in
// docs/reference/checks.md.
func (c *simulatedCheck) longestInterval() time.Duration { return c.period * 11 / 10 }

// resolution returns how late the attempts may show that a spell has ended.
func (c *simulatedCheck) resolution(kind faultKind) time.Duration {
	if kind == hangs {
		return c.longestInterval() + 15*second
	}
	return c.longestInterval() + 5*second
}

// shortestSeen returns the shortest spell that the attempts surely see: each node has an attempt in
// it, and the time to repeat that.
func (c *simulatedCheck) shortestSeen(kind faultKind) time.Duration {
	if kind == hangs {
		return c.longestInterval() + 40*second
	}
	return c.longestInterval() + 15*second
}

// span is the time in which a webhook has an open alert that names a subject.
type span struct {
	notification
	receiver string
	// subject is a target's URL or a machine's name. It is the alert's name for others.
	subject  string
	from, to time.Duration
}

func (n notification) name() string { return n.Labels["alertname"] }

// isOver is also true for the start of a gap or a restore, which comes together with its end.
func (n notification) isOver() bool {
	return n.Status == "resolved" || n.name() == "MonitoringGap" || n.name() == "ClusterRestored"
}

// subjects returns what a person reads in a notification as still wrong, or as just ended.
func (n notification) subjects() (subjects []string) {
	targets, isGroup := n.Annotations["targets"]
	for line := range strings.Lines(targets) {
		subjects = append(subjects, strings.Fields(line)[0])
	}
	for _, label := range []string{"instance", "node", "coordinator", "alertname"} {
		if len(subjects) == 0 && !isGroup && n.Labels[label] != "" {
			subjects = []string{n.Labels[label]}
		}
	}
	return subjects
}

// judge compares a world with the messages that were sent in it.
type judge struct {
	*world
	messages []message
	spans    map[string][]*span // by subject
	// watched has the time with a leader and without a pause, by the name of the check. The name ""
	// has all time with a leader.
	watched map[string]timeline
	// knownWitnesses caches the results of witnesses, which most targets share.
	knownWitnesses map[viewpoint]witnessSet
	// violations has the first violation of each kind and subject. demands counts what the judge
	// has required, by rule.
	violations map[string]string
	demands    map[string]int
}

func judgeMessages(w *world, messages []message) *judge {
	j := &judge{
		world: w, messages: messages, spans: map[string][]*span{}, watched: map[string]timeline{"": w.watchedTime("")},
		violations: map[string]string{}, demands: map[string]int{}, knownWitnesses: map[viewpoint]witnessSet{},
	}
	for _, c := range w.checks {
		j.watched[c.name] = w.watchedTime(c.name)
	}
	for _, receiver := range []string{"default", "team"} {
		j.readWebhook(receiver)
		j.requireSilencesKept(receiver)
		j.requireTakingsTold(receiver)
	}
	for _, t := range w.targets {
		needs := sample(w.length, func(at time.Duration) string { return j.need(t, at) })
		for _, receiver := range t.receivers() {
			j.requireNamed(t.seenBy(receiver), needs)
			j.requireShareNamed(t.seenBy(receiver), needs)
		}
		j.requireCoveredQuiet(t)
		causes := j.targetCauses(t)
		j.requireCauses(t.url, t.simulatedCheck, causes)
		j.requireShortSpellsQuiet(t, causes)
		j.requirePausesQuiet(t)
		j.requireTrueDown(t)
	}
	for _, c := range w.checks {
		j.requireDowntime(c)
	}
	for _, job := range w.jobs {
		j.requireJob(job)
		j.requirePausesQuiet(job)
	}
	for _, n := range w.nodes {
		j.requireNodeNamed(n)
		j.requireCauses(n.name, noCheck, j.causes(func(f fault) int { return j.allowedNodeAlerts(f, n) }))
		j.requireDrainsQuiet(n)
	}
	j.requireCauses("NotificationsFailing", noCheck, j.causes(func(f fault) int { return oneIf(slices.Contains(receiverFaults, f.kind)) }))
	j.requireCauses("MonitoringGap", noCheck, j.causes(func(f fault) int { return oneIf(f.isGap()) }))
	j.requireCauses("ClusterRestored", noCheck, j.causes(func(f fault) int { return oneIf(f.kind == restore) }))
	j.requireEventsNamed("MonitoringGap", "3, a gap is named", func(f fault) bool { return f.isGap() && f.length() > 2*minute })
	j.requireEventsNamed("ClusterRestored", "3, a restore is named", func(f fault) bool { return f.kind == restore })
	j.requireShortTermsNamed()
	j.requireCauses("LeaderFlapping", noCheck, j.shortTermCauses())
	j.requireChat()
	j.requireHeartbeat()
	return j
}

// noCheck stands for the check of a subject that is no target. It has no wait and no period.
var noCheck = &simulatedCheck{}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

func (j *judge) require(holds bool, rule, subject string, at time.Duration) {
	j.demands[rule]++
	if !holds && j.violations[rule+subject] == "" {
		j.violations[rule+subject] = fmt.Sprintf("rule %s: %s at %v", rule, subject, at)
	}
}

// readWebhook turns a webhook's messages into spans.
func (j *judge) readWebhook(receiver string) {
	open := map[string][]*span{}
	last := map[string]span{}
	for _, m := range j.to(receiver, 0, j.length) {
		for _, n := range m.Alerts {
			before := last[n.Fingerprint]
			last[n.Fingerprint] = span{notification: n, from: m.at}
			repeated := before.Status == n.Status && before.StartsAt.Equal(n.StartsAt) && maps.Equal(before.Annotations, n.Annotations)
			mayRepeat := j.mayRepeat(receiver, before.from, m.at)
			j.require(!repeated || mayRepeat || j.mayBeLifted(n, before.from, m.at), "2, no repeat", n.name(), m.at)
			if before.Status == "resolved" && mayRepeat && n.isOver() {
				if n.Status == "firing" {
					last[n.Fingerprint] = before
				}
				continue
			}
			subjects := n.subjects()
			for _, subject := range subjects {
				if !slices.ContainsFunc(open[n.Fingerprint], func(s *span) bool { return s.subject == subject }) {
					s := &span{n, receiver, subject, m.at, j.length}
					open[n.Fingerprint] = append(open[n.Fingerprint], s)
					j.spans[subject] = append(j.spans[subject], s)
				}
			}
			open[n.Fingerprint] = slices.DeleteFunc(open[n.Fingerprint], func(s *span) bool {
				// A message leaves out a silenced target, which is then still open.
				isLeftOut := j.isExcused(s.subject, m.at) && !strings.Contains(n.Annotations["recovered"], s.subject)
				hasLeft := !slices.Contains(subjects, s.subject) && !isLeftOut
				if n.Status == "resolved" || hasLeft {
					s.to = m.at
				}
				return s.to == m.at
			})
		}
	}
}

// mayRepeat reports whether the acceptance of a message was lost, on its way or with the leader, or
// a restore has followed.
func (j *judge) mayRepeat(receiver string, first, again time.Duration) bool {
	return j.has(first, receiver, losesAnswer) || j.happens(first, first+second, "", leaderFaults...) || j.happens(first, again, "", restore)
}

func (j *judge) to(receiver string, from, to time.Duration) (messages []message) {
	for _, m := range j.messages {
		if m.receiver == receiver && from <= m.at && m.at <= to {
			messages = append(messages, m)
		}
	}
	return messages
}

// isOpen reports whether a webhook has an open alert about a subject, whose labels suffice.
func (j *judge) isOpen(receiver, subject string, suffices alertFilter, at time.Duration) bool {
	return slices.ContainsFunc(j.spans[subject], func(s *span) bool {
		return s.from <= at && at < s.to && s.receiver == receiver && suffices(s.Labels)
	})
}

// alertFilter selects alerts by their labels.
type alertFilter func(labels map[string]string) bool

func anyAlert(map[string]string) bool { return true }

// isOutageAlert selects the alerts about outages that are as severe as the check's own.
func (c *simulatedCheck) isOutageAlert(labels map[string]string) bool {
	isOutage := labels["alertname"] == "CheckDown" || labels["alertname"] == "ChecksUnconfirmed"
	return isOutage && isAsSevere(labels["severity"], c.severity)
}

func isAsSevere(severity, other string) bool {
	mild := []string{"warning", "info"}
	return slices.Index(mild, severity) <= slices.Index(mild, other)
}

// wasOpen reports whether a webhook had an open alert about a subject at some moment of a time. An
// alert counts even if its start and its end came in one message.
func (j *judge) wasOpen(receiver, subject string, from, to time.Duration) bool {
	return slices.ContainsFunc(j.spans[subject], func(s *span) bool { return s.receiver == receiver && s.from <= to && from <= s.to })
}

func (j *judge) accepts(receiver string, at time.Duration) bool {
	return !j.happens(at-retryTime, at, receiver, receiverFaults...)
}

// isPrompt reports whether nothing can have delayed a message that a receiver got at a time.
func (j *judge) isPrompt(receiver string, at time.Duration) bool {
	return j.accepts(receiver, at) && !j.happens(at-minute, at, "", leaderFaults...)
}

// eachTimeAfter calls do for each time at which a condition has held for a duration. Time in which
// a check is not watched neither counts nor restarts the count. Only a restore forgets.
func (j *judge) eachTimeAfter(c *simulatedCheck, duration time.Duration, holds func(at time.Duration) bool, do func(at time.Duration)) {
	watched := j.watched[c.name]
	var since time.Duration
	for at := time.Duration(0); at < j.length; at += judgeEvery {
		switch {
		case !holds(at) || j.happens(at-judgeEvery, at, "", restore):
			since = at + judgeEvery
		case watched.between(since, at) >= duration && watched.includes(at):
			do(at)
		}
	}
}

// viewpoint is a time, and the zone that must probe a target.
type viewpoint struct {
	zone string
	at   time.Duration
}

type witnessSet struct{ honest, claimingPass []node }

// witnesses returns the nodes that may probe a target and can report: the honest ones, and one that
// claims passes.
func (j *judge) witnesses(t target, at time.Duration) (honest, claimingPass []node) {
	key := viewpoint{t.from, at}
	if known, ok := j.knownWitnesses[key]; ok {
		return known.honest, known.claimingPass
	}
	for _, n := range j.nodes {
		switch {
		case !t.allows(n) || !j.connected(n, at):
		case j.has(at, n.name, liesPass):
			claimingPass = append(claimingPass, n)
		case !j.has(at, n.name, lies...):
			honest = append(honest, n)
		}
	}
	j.knownWitnesses[key] = witnessSet{honest, claimingPass}
	return honest, claimingPass
}

// requireChat checks that the chat hears of everything that the webhook "default" gets, and of
// nothing else.
func (j *judge) requireChat() {
	undisturbed := func(at time.Duration) bool {
		from, to := at-someMinutes, at+someMinutes
		fails := j.happens(from, to, "chat", receiverFaults...) || j.happens(from, to, "default", receiverFaults...)
		return !fails && !j.hasGap(from, to) && !j.happens(from, to, "", wrongClock)
	}
	delay := func(at time.Duration) time.Duration {
		if j.happens(at-someMinutes, at+collectTime, "", leaderFaults...) {
			return someMinutes
		}
		return collectTime
	}
	for _, m := range j.to("default", 0, j.length-someMinutes) {
		// A silence may stop the message while the chat collects it.
		isStopped := j.hasSilence(m.at, m.at+delay(m.at))
		j.require(!undisturbed(m.at) || isStopped || len(j.to("chat", m.at, m.at+delay(m.at))) > 0, "1, the chat is told", "", m.at)
	}
	for _, m := range j.to("chat", 0, j.length) {
		// The webhook may have refused an alert until a silence began. Then only the chat has that
		// alert, and gets its end.
		onlyChatHasIt := j.happens(0, m.at, "default", receiverFaults...) && j.hasSilence(m.at-delay(m.at), m.at)
		isNews := len(j.to("default", m.at-delay(m.at), m.at)) > 0
		j.require(!undisturbed(m.at) || onlyChatHasIt || isNews, "2, the chat gets only news", "", m.at)
	}
}

func (j *judge) requireHeartbeat() {
	shortTerms := j.shortTermCauses()
	works := func(at time.Duration) bool {
		delivers := j.accepts("default", at) && j.accepts("team", at) && j.accepts("chat", at)
		leaderFlaps := slices.ContainsFunc(shortTerms, func(c cause) bool { return c.overlaps(at, at) })
		return delivers && !leaderFlaps && !j.hasGap(at-judgeEvery, at)
	}
	j.eachTimeAfter(noCheck, 2*minute, works, func(at time.Duration) {
		j.require(len(j.to("heartbeat", at-2*minute, at)) > 0, "3, the heartbeat continues", "", at)
	})
}
