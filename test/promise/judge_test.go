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

// span is the time in which a webhook has an open alert that names a subject.
type span struct {
	notification
	receiver string
	// subject is a target's URL or a node's name. It is the alert's name for others.
	subject  string
	from, to time.Duration
}

func (n notification) name() string { return n.Labels["alertname"] }

// isOver is also true for the start of a gap, which comes together with its end.
func (n notification) isOver() bool { return n.Status == "resolved" || n.name() == "MonitoringGap" }

// subjects returns what a person reads in a notification as still wrong, or as just ended.
func (n notification) subjects() (subjects []string) {
	for line := range strings.Lines(n.Annotations["targets"]) {
		subjects = append(subjects, strings.Fields(line)[0])
	}
	for _, label := range []string{"instance", "node", "alertname"} {
		if len(subjects) == 0 && n.Labels[label] != "" {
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
	// violations has the first violation of each kind and subject. demands counts what the judge has required, by rule.
	violations map[string]string
	demands    map[string]int
}

func judgeMessages(w *world, messages []message) *judge {
	j := &judge{w, messages, map[string][]*span{}, map[string]string{}, map[string]int{}}
	j.readWebhook("default")
	j.readWebhook("team")
	for _, t := range w.targets {
		j.requireNamed(t)
		j.requireCauses(t.url, t.limit(), func(f fault) int { return j.allowedAlerts(f, t) })
		j.requireTrueDown(t)
	}
	for _, n := range w.nodes {
		j.requireNodeNamed(n)
		j.requireCauses(n.name, someMinutes, func(f fault) int { return j.allowedNodeAlerts(f, n) })
	}
	j.requireCauses("NotificationsFailing", someMinutes, func(f fault) int { return oneIf(slices.Contains(receiverFaults, f.kind)) })
	j.requireCauses("MonitoringGap", someMinutes, func(f fault) int { return oneIf(f.isGap()) })
	j.requireGapsNamed()
	j.requireChat()
	j.requireHeartbeat()
	return j
}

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
			j.require(!repeated || mayRepeat, "2, no repeat", n.name(), m.at)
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
				if n.Status == "resolved" || !slices.Contains(subjects, s.subject) {
					s.to = m.at
				}
				return s.to == m.at
			})
		}
	}
}

// mayRepeat reports whether the acceptance of a message was lost, on its way or with the leader, or a restore has followed.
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

// isOpen reports whether a webhook has an open alert about a subject. An empty severity matches all.
func (j *judge) isOpen(receiver, subject, severity string, at time.Duration) bool {
	return slices.ContainsFunc(j.spans[subject], func(s *span) bool {
		return s.receiver == receiver && s.from <= at && at < s.to && strings.HasPrefix(s.Labels["severity"], severity)
	})
}

// isGap reports whether a fault is more than a quick takeover.
func (f fault) isGap() bool { return f.kind == restore || f.subject == "" && f.to-f.from > 10*second }

// watches reports whether the cluster can keep rule 1 during a time, apart from its receivers.
func (j *judge) watches(from, to time.Duration) bool {
	return !slices.ContainsFunc(j.faults, func(f fault) bool { return f.overlaps(from, to) && f.isGap() })
}

func (j *judge) accepts(receiver string, at time.Duration) bool {
	return !j.happens(at-retryTime, at, receiver, receiverFaults...)
}

// eachTimeAfter calls do for each time at which a condition has held for a duration, while the cluster has watched.
func (j *judge) eachTimeAfter(duration time.Duration, holds func(at time.Duration) bool, do func(at time.Duration)) {
	var since time.Duration
	for at := time.Duration(0); at < j.length; at += judgeEvery {
		if !holds(at) || !j.watches(at-judgeEvery, at) {
			since = at + judgeEvery
		} else if at-since >= duration {
			do(at)
		}
	}
}

func (j *judge) broken(t target, from, to time.Duration) bool {
	return slices.ContainsFunc(j.faults, func(f fault) bool { return f.overlaps(from, to) && j.breaks(f, t) })
}

// witnesses returns the nodes that may probe a target and can report: the honest ones, and one that claims passes.
func (j *judge) witnesses(t target, at time.Duration) (honest, claimingPass []node) {
	for _, n := range j.nodes {
		eligible := t.from == "" || t.from == n.zone
		switch {
		case !eligible || !j.connected(n, at):
		case j.has(at, n.name, liesPass):
			claimingPass = append(claimingPass, n)
		case !j.has(at, n.name, lies...):
			honest = append(honest, n)
		}
	}
	return honest, claimingPass
}

// need returns the severity of the alert that a target's state needs, or "". No prober can see through the lie of its only witness.
func (j *judge) need(t target, at time.Duration) string {
	if t.noAlert || j.has(at, t.name, paused) {
		return ""
	}
	honest, liars := j.witnesses(t, at)
	blind := len(honest) == 0 || j.has(at, t.name, noSecret)
	fails := j.broken(t, at, at) || !j.linked(home, t.site, at)
	switch {
	case fails && !blind && len(liars) > 0 && !liars[0].outpost:
		return "warning"
	case fails && !blind:
		return "critical"
	case len(liars) > 0:
		return ""
	case blind || j.has(at, t.name, slow):
		return "warning"
	}
	return ""
}

// told reports whether a target is named at its receiver, or covered by an alert about one of its dependencies.
func (j *judge) told(t target, severity string, at time.Duration) bool {
	dependencies := j.dependencies(t.simulatedCheck)
	return j.isOpen(t.receiver, t.url, severity, at) || slices.ContainsFunc(j.targets, func(other target) bool {
		return slices.Contains(dependencies, other.name) && j.isOpen(t.receiver, other.url, "critical", at)
	})
}

// requireNamed checks the rules 1 and 3 for a target. One alert may take some minutes to follow another one that has covered the target.
func (j *judge) requireNamed(t target) {
	needs := map[time.Duration]string{}
	for at := time.Duration(0); at < j.length; at += judgeEvery {
		needs[at] = j.need(t, at)
	}
	limit := t.limit()
	if j.happens(0, j.length, "", wrongClock) { // it can restart the wait; see docs/limits.md
		limit += t.alertAfter
	}
	j.eachTimeAfter(limit, func(at time.Duration) bool {
		needed := needs[at] != ""
		j.demands["1, named"] += oneIf(needed)
		return needed && !j.told(t, "", at) && !j.isOpen("default", t.url, "", at)
	}, func(at time.Duration) {
		j.require(!j.accepts(t.receiver, at) || !j.accepts("default", at), "1, named", t.url, at)
	})
	untold := func(at time.Duration) bool { return needs[at] == "critical" && !j.told(t, "critical", at) }
	j.eachTimeAfter(limit, untold, func(at time.Duration) {
		j.require(!j.accepts(t.receiver, at), "1, an outage is critical", t.url, at)
	})
	undeliverable := func(at time.Duration) bool { return untold(at) && j.has(at, t.receiver, rejects) }
	j.eachTimeAfter(limit+someMinutes, undeliverable, func(at time.Duration) {
		j.require(len(j.to("heartbeat", at-judgeEvery, at)) == 0, "3, the heartbeat stops", t.url, at)
		for _, other := range []string{"default", "team"} {
			j.require(!j.accepts(other, at) || j.isOpen(other, "NotificationsFailing", "", at), "3, the others are told", other, at)
		}
	})
}

func (j *judge) requireNodeNamed(n node) {
	j.eachTimeAfter(someMinutes, func(at time.Duration) bool { return !j.connected(n, at) }, func(at time.Duration) {
		j.require(!j.accepts("default", at) || j.isOpen("default", n.name, "", at), "1, a lost node is named", n.name, at)
	})
}

func (j *judge) requireGapsNamed() {
	for _, f := range j.faults {
		limit := f.to + someMinutes
		if f.subject == "" && f.to-f.from > 2*minute && j.watches(f.to, limit) && j.accepts("default", limit) {
			named := slices.ContainsFunc(j.to("default", f.to, limit), func(m message) bool {
				return slices.ContainsFunc(m.Alerts, func(n notification) bool { return n.name() == "MonitoringGap" && n.Status == "firing" })
			})
			j.require(named, "3, a gap is named", "", f.to)
		}
	}
}

// allowedAlerts returns the number of alerts about a target that a fault may cause.
func (j *judge) allowedAlerts(f fault, t target) int {
	switch {
	case j.breaks(f, t) && f.good > 0: // a break can look like a recovery: the first one if it is long, and one in which muster loses time
		// After a wrong clock, the loss of a zone looks new for two periods. The outage is then unconfirmed until its first break.
		losesTime := j.happens(f.from-2*t.period, f.to, "", wrongClock) || !j.watches(f.from, f.to)
		return 1 + oneIf(f.good+t.period >= min(2*t.alertAfter, minute)) + oneIf(losesTime)
	case j.breaks(f, t):
		return 1
	case f.kind == slow || f.kind == noSecret:
		return oneIf(f.subject == t.name)
	case f.kind == liesFail: // if the liar is the only witness, the target is Down until the node is suspect, and then Unknown
		return 1 + oneIf(t.from != "")
	case f.kind == noUplink && t.site != home:
		return 1
	case f.kind == noUplink || f.kind == noPower || f.kind == liesSilence:
		for at := f.from; at < f.to; at += judgeEvery {
			if honest, _ := j.witnesses(t, at); len(honest) == 0 {
				return 1
			}
		}
	}
	return 0
}

func (j *judge) allowedNodeAlerts(f fault, n node) int {
	if f.kind == noUplink {
		return oneIf(n.zone != home)
	}
	return oneIf(slices.Contains([]faultKind{noPower, liesFail}, f.kind) && slices.Contains([]string{n.name, n.zone}, f.subject))
}

// settled returns when the messages about a fault must be over: a limit after its end, and after what has delayed them.
func (j *judge) settled(end, limit time.Duration, receiver string) time.Duration {
	settled := end + limit
	for _, f := range j.faults {
		delays := f.subject == "" || f.subject == receiver
		if delays && f.overlaps(end, settled) {
			settled = max(settled, f.to+limit)
		}
		if f.kind == restore && f.from-f.offset < settled && end < f.to {
			settled = max(settled, f.to+limit)
		}
	}
	return settled
}

// requireCauses checks rule 2 for a subject. Its trouble lasts from a cause until all overlapping ones have settled.
func (j *judge) requireCauses(subject string, limit time.Duration, allowed func(fault) int) {
	type trouble struct {
		from, to       time.Duration
		causes, alerts int
	}
	for _, receiver := range []string{"default", "team"} {
		var troubles []*trouble
		for _, f := range j.faults {
			alerts := allowed(f)
			if alerts == 0 {
				continue
			}
			if len(troubles) == 0 || troubles[len(troubles)-1].to < f.from {
				troubles = append(troubles, &trouble{from: f.from})
			}
			current := troubles[len(troubles)-1]
			current.to = max(current.to, j.settled(f.to, limit, receiver))
			current.alerts += alerts + oneIf(current.causes > 0) // the end of a second cause can uncover the first
			current.causes++
		}
		for _, s := range j.spans[subject] {
			if s.receiver != receiver {
				continue
			}
			i := slices.IndexFunc(troubles, func(t *trouble) bool { return t.from <= s.from && s.from <= t.to })
			j.require(i >= 0, "2, what is healthy gives none", subject, s.from)
			if i < 0 {
				continue
			}
			troubles[i].alerts--
			j.require(troubles[i].alerts+j.newEvidence(s, troubles[i].from) >= 0, "2, one alert for one cause", subject, s.from)
			forgotten := j.happens(s.from, troubles[i].to, "", restore)
			j.require(s.to <= troubles[i].to || forgotten, "2, an end follows", subject, s.from)
		}
	}
}

// newEvidence counts the events before an alert that change what muster can know or may say: a witness comes or goes, a pause ends,
// a dependency changes, or a restore brings back an old state. Takeovers, edits and wrong clocks are not among them.
func (j *judge) newEvidence(s *span, since time.Duration) (events int) {
	for _, f := range j.faults {
		changesWitness := f.kind == noPower || f.kind == noUplink || slices.Contains(lies, f.kind)
		ownPause := f.kind == paused && strings.Contains(s.subject, f.subject)
		if changesWitness || ownPause || j.breaksDependency(f, s.subject) || f.kind == restore {
			events += oneIf(since < f.from && f.from < s.from) + oneIf(since < f.to && f.to <= s.from)
			events += oneIf(f.good > 0 && f.overlaps(since, s.from)) // a break of the dependency confirms the target's own outage
		}
	}
	flaps := func(f fault) bool { return f.good > 0 && f.subject == s.subject && f.overlaps(since, s.from) }
	if slices.ContainsFunc(j.faults, flaps) { // each new alert has a first break
		return 2 * events
	}
	return events
}

// breaksDependency reports whether a fault hits a dependency of a target, without breaking that target too.
func (j *judge) breaksDependency(f fault, url string) bool {
	return slices.ContainsFunc(j.targets, func(t target) bool {
		isSubject := func(dependency string) bool {
			blinded := f.kind == noSecret && f.subject == dependency
			return blinded || strings.HasPrefix(f.subject, "http://"+dependency)
		}
		return t.url == url && slices.ContainsFunc(j.dependencies(t.simulatedCheck), isSubject)
	})
}

// requireTrueDown checks that a broken uplink or a lie is not blamed on a target. That needs an honest witness in another zone.
func (j *judge) requireTrueDown(t target) {
	for _, s := range j.spans[t.url] {
		excused := slices.ContainsFunc(j.faults, func(f fault) bool {
			if s.from < f.from || s.from > j.settled(f.to, t.limit(), s.receiver) {
				return false
			}
			honest, _ := j.witnesses(t, f.from-second)
			oneZone := !slices.ContainsFunc(honest, func(n node) bool { return n.zone != home })
			misled := slices.ContainsFunc(j.nodes, func(n node) bool { return j.misleads(n, f) })
			misled = misled || j.happens(f.from, f.from+3*minute, "", wrongClock) // the loss of the other zone can look old
			cutOff := f.kind == noUplink && (oneZone || misled)
			onlyWitness := f.kind == liesFail && t.from != ""
			return j.breaks(f, t) || cutOff || onlyWitness
		})
		repeated := s != j.spans[t.url][0] && j.happens(0, s.from, "", restore)
		j.require(s.name() != "CheckDown" || excused || repeated, "2, only a broken target is Down", t.url, s.from)
	}
}

// misleads reports whether a node lies while its reports count as evidence about a broken uplink.
func (j *judge) misleads(n node, uplink fault) bool {
	if n.zone == home {
		return j.happens(uplink.from, uplink.to, n.name, liesPass, liesFail)
	}
	return j.has(uplink.to, n.name, liesFail)
}

// requireChat checks that the chat hears of everything that the webhook "default" gets, and of nothing else.
func (j *judge) requireChat() {
	undisturbed := func(at time.Duration) bool {
		return !slices.ContainsFunc(j.faults, func(f fault) bool {
			return slices.Contains([]string{"", "chat", "default"}, f.subject) && f.overlaps(at-someMinutes, at+collectTime)
		})
	}
	for _, m := range j.to("default", 0, j.length-collectTime) {
		j.require(!undisturbed(m.at) || len(j.to("chat", m.at, m.at+collectTime)) > 0, "1, the chat is told", "", m.at)
	}
	for _, m := range j.to("chat", 0, j.length) {
		j.require(!undisturbed(m.at) || len(j.to("default", m.at-collectTime, m.at)) > 0, "2, the chat gets only news", "", m.at)
	}
}

func (j *judge) requireHeartbeat() {
	works := func(at time.Duration) bool {
		return j.accepts("default", at) && j.accepts("team", at) && j.accepts("chat", at)
	}
	j.eachTimeAfter(2*minute, works, func(at time.Duration) {
		j.require(len(j.to("heartbeat", at-2*minute, at)) > 0, "3, the heartbeat continues", "", at)
	})
}
