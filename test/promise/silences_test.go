package promise

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file draws silences and acknowledgements, makes them as a user does, and judges their
// effects.

// drawSilences lets users react to the trouble in half of the histories. Its own source keeps the
// other faults of a seed the same.
func (d *drawer) drawSilences() {
	d.random = rand.New(rand.NewPCG(d.seed, 1))
	if d.oneIn(2) {
		return
	}
	if d.oneIn(4) { // a dependency fails under a silence, so it covers nothing
		outage := d.sometime(pick(d.random, "uplink", "shop"), refuses, 15*minute)
		d.add(outage, newFault(outage.subject, silenced, outage.from, outage.to))
	}
	troubles := slices.Clone(d.faults)
	for range 8 {
		trouble := pick(d.random, troubles...)
		subject := d.subjectNear(trouble)
		// Most alerts begin one or two minutes after their trouble.
		from := trouble.from + pick(d.random, -minute, d.between(0, 3*minute), d.between(0, trouble.length()))
		f := newFault(subject, silenced, from, min(from+d.shortOrLong(), d.calm))
		if d.oneIn(3) {
			f = newFault(subject, acknowledged, from+2*minute, min(from+2*minute+d.shortOrLong(), d.calm))
		}
		if d.oneIn(2) {
			f.offset = hour
		}
		if f.length() > 0 && !d.conflicts(f) {
			d.add(f)
		}
	}
}

// subjectNear returns a check, a target or a node whose alerts a fault may cause or delay.
func (d *drawer) subjectNear(f fault) string {
	var subjects []string
	for _, t := range slices.Concat(d.targets, d.jobs) {
		if f.subject == t.name || f.subject == t.url {
			subjects = append(subjects, t.name, t.url)
		}
	}
	for _, n := range d.nodes {
		if f.subject == n.name || f.subject == n.zone {
			subjects = append(subjects, n.name)
		}
	}
	if len(subjects) == 0 || d.oneIn(8) {
		return d.target().name
	}
	return pick(d.random, subjects...)
}

// taking is what a user has learned from a successful acknowledgement.
type taking struct {
	at     time.Duration
	labels map[string]string
	// targets has the URLs in an alert about several targets. deleted is when the user deletes the
	// acknowledgement, or the history's end.
	targets []string
	deleted time.Duration
}

func (w *world) matchersFor(subject string) []silence.Matcher {
	if strings.Contains(subject, "://") {
		return []silence.Matcher{{Name: "instance", MatchType: silence.Equal, Value: subject}}
	}
	if slices.ContainsFunc(w.nodes, func(n node) bool { return n.name == subject }) {
		return silence.ForNode(subject)
	}
	return silence.ForCheck(spec.ObjectName{Namespace: "default", Name: subject})
}

func (c *cluster) stepSilence(f fault, at time.Duration) {
	key := store.Key{Family: store.Silences, Name: fmt.Sprintf("silence-%x-%d", f.subject, f.from/second)}
	// A wrong clock could extend the silence, so the user then deletes it in time.
	isDeleted := f.offset > 0 || c.happens(f.from, c.length, theClock, clockStep)
	switch {
	case at == f.from:
		end := c.wallTime().Add(f.length() + f.offset)
		c.put(key, &silence.Silence{Meta: spec.Meta{Name: key.Name}, Spec: silence.Spec{Matchers: c.matchersFor(f.subject), EndTime: end}})
	case at == f.to && isDeleted:
		c.put(key, nil)
	}
}

func (c *cluster) stepAcknowledgement(f fault, at time.Duration) {
	user := fmt.Sprint("user-", f.from)
	if at == f.to && f.offset > 0 {
		for s := range store.AllOf[*silence.Silence](c.cache.View(), store.Silences) {
			if s.Spec.CreatedBy == user {
				c.put(store.Key{Family: store.Silences, Name: s.Name}, nil)
			}
		}
	}
	if at != f.from || c.leader == nil {
		return
	}
	for _, a := range c.leader.alerter.Select(c.leader.ctx, "", c.matchersFor(f.subject)) {
		s := silence.NewAcknowledgement(silence.Acknowledgement{AlertID: a.ID}, a.Labels, user, "", c.wallTime())
		s.UID = user
		if key := (store.Key{Family: store.Silences, Name: s.Name}); c.cache.View().Lookup(key) == nil {
			c.put(key, s)
			t := taking{at: at, labels: a.Labels, deleted: c.length}
			for _, id := range a.Targets {
				t.targets = append(t.targets, id.URL)
			}
			if f.offset > 0 {
				t.deleted = f.to
			}
			c.takings = append(c.takings, t)
		}
	}
}

// isAcknowledgement reports whether a stored record is one. A restore brings these back, together
// with their alerts.
func isAcknowledgement(record store.Record) bool {
	s, ok := record.Value.(*silence.Silence)
	return ok && s.Spec.Acknowledgement != nil
}

// silences reports whether a fault is a silence for a target's URL or a node's name.
func (f *fault) silences(subject string) bool {
	if f.kind != silenced {
		return false
	}
	name := strings.TrimRight(strings.TrimSuffix(subject, ".test/"), "0123456789")
	return f.subject == subject || name == "http://"+f.subject || name == "push://"+f.subject
}

// mayBeSilenced reports whether a subject has a silence at some moment of a time.
func (w *world) mayBeSilenced(subject string, from, to time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool { return f.overlaps(from, to) && f.silences(subject) })
}

// isSilenced reports whether a subject surely has a silence. A clock that steps ahead may end a
// silence early.
func (w *world) isSilenced(subject string, at time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool {
		if !f.silences(subject) || !f.contains(at-second, at) {
			return false
		}
		for t := f.from; t <= at; t += second {
			if t+w.clockError(t) >= f.to+f.offset+w.clockError(f.from) {
				return false
			}
		}
		return true
	})
}

// liftTime is the time with a leader after which the message of an ended silence must have come.
const liftTime = 15 * second

// isExcused reports whether a silence may still keep a subject's alert from the receivers.
func (j *judge) isExcused(subject string, at time.Duration) bool {
	return slices.ContainsFunc(j.faults, func(f fault) bool {
		return f.silences(subject) && f.from <= at && at <= j.watched[""].after(f.to, liftTime)
	})
}

// isTakenUnnamed reports whether a user has acknowledged an alert that a receiver may lack for a
// target, and that acknowledgement still lasts. A silence may have kept the target out of the
// message, or a dependency may have covered it for one of two receivers. The acknowledgement
// applies to the whole alert, so the end of that silence or cover sends nothing.
func (j *judge) isTakenUnnamed(subject target, suffices alertFilter, at time.Duration) bool {
	return slices.ContainsFunc(j.takings, func(t taking) bool {
		isSilenced := slices.Contains(t.targets, subject.url) && j.mayBeSilenced(subject.url, t.at, t.at)
		isCovered := t.labels["instance"] == subject.url && j.check(subject.name).secondReceiver != ""
		mayLack := isSilenced || isCovered
		if at < t.at || at > t.deleted || !mayLack || !suffices(t.labels) {
			return false
		}
		isEnd := func(n notification) bool { return n.isOver() && maps.Equal(n.Labels, t.labels) }
		return !slices.ContainsFunc(j.messages, func(m message) bool {
			return t.at < m.at && m.at < at && slices.ContainsFunc(m.Alerts, isEnd)
		})
	})
}

// mayBeLifted reports whether a silence or an acknowledgement of an alert may have ended between
// two of its messages.
func (j *judge) mayBeLifted(n notification, first, again time.Duration) bool {
	isTaken := slices.ContainsFunc(j.takings, func(t taking) bool {
		return first-second <= t.at && t.at <= again && maps.Equal(t.labels, n.Labels)
	})
	return isTaken || slices.ContainsFunc(n.subjects(), func(subject string) bool { return j.mayBeSilenced(subject, first-second, again) })
}

// isHeldBack reports whether a message may come later than its alert has begun, because of a
// silence or an acknowledgement.
func (j *judge) isHeldBack(s *span) bool {
	return s.Annotations["acknowledged_by"] != "" || j.mayBeSilenced(s.subject, j.troubleSince(s.receiver, s.from), s.from)
}

// troubleSince returns the earliest time at which a message may have become due, if a receiver has
// got it at the given time.
func (j *judge) troubleSince(receiver string, at time.Duration) time.Duration {
	since := at - liftTime
	for _, f := range slices.Backward(j.faults) {
		isRefused := f.subject == receiver && slices.Contains(receiverFaults, f.kind)
		delays := isRefused || slices.Contains(leaderFaults, f.kind)
		if delays && f.overlaps(since-retryTime, at) {
			since = min(since, f.from-liftTime)
		}
	}
	return since
}

// usersAct reports whether any silence is present in a time, or any alert was acknowledged before
// its end.
func (j *judge) usersAct(from, to time.Duration) bool {
	isTaken := len(j.takings) > 0 && j.takings[0].at <= to
	return isTaken || j.hasSilence(from, to)
}

// hasSilence reports whether any subject has a silence at some moment of a time.
func (w *world) hasSilence(from, to time.Duration) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool { return f.kind == silenced && f.overlaps(from, to) })
}

// requireSilencesKept checks that a webhook gets no silenced subject as a problem, and no end of an
// alert that it never had.
func (j *judge) requireSilencesKept(receiver string) {
	told := map[string]bool{}
	for _, m := range j.to(receiver, 0, j.length) {
		for _, n := range m.Alerts {
			// A silence for a node does not name the coordinator on its machine, unless both are
			// away.
			if n.name() == "CoordinatorFlapping" {
				continue
			}
			for _, subject := range n.subjects() {
				if n.Status == "firing" {
					told[n.Fingerprint+subject] = true
				}
				if !j.isSilenced(subject, m.at) {
					continue
				}
				isProblem := n.Status == "firing" && n.Annotations["acknowledged_by"] == ""
				j.require(!isProblem, "silence, a silenced subject gives none", subject, m.at)
				inDoubt := j.happens(0, m.at, "", leaderFaults...)
				j.require(told[n.Fingerprint+subject] || inDoubt, "silence, only a sent alert gets its end", subject, m.at)
			}
		}
	}
}

// requireTakingsTold checks that a webhook learns who has taken an alert that it has, and that no
// other alert counts as taken.
func (j *judge) requireTakingsTold(receiver string) {
	// states returns the notifications about an acknowledged alert in a time.
	states := func(t taking, from, to time.Duration) (found []notification) {
		for _, m := range j.to(receiver, from, to) {
			found = append(found, slices.DeleteFunc(slices.Clone(m.Alerts), func(n notification) bool { return !maps.Equal(n.Labels, t.labels) })...)
		}
		return found
	}
	for _, t := range j.takings {
		before := states(t, 0, t.at-second)
		isOpen := len(before) > 0 && !before[len(before)-1].isOver()
		limit := j.watched[""].after(t.at, liftTime)
		if isOpen && j.accepts(receiver, t.at) && j.accepts(receiver, limit) && !j.happens(t.at, limit, "", restore) {
			isTold := slices.ContainsFunc(states(t, t.at, limit), func(n notification) bool {
				return n.Annotations["acknowledged_by"] != "" || n.isOver()
			})
			j.require(isTold, "silence, the receivers learn who has taken an alert", t.labels["alertname"], t.at)
		}
	}
	for _, m := range j.to(receiver, 0, j.length) {
		for _, n := range m.Alerts {
			if n.Annotations["acknowledged_by"] == "" {
				continue
			}
			isTaken := slices.ContainsFunc(j.takings, func(t taking) bool {
				hasEnded := slices.ContainsFunc(states(t, t.at+second, m.at-second), notification.isOver)
				return t.at <= m.at && maps.Equal(t.labels, n.Labels) && !hasEnded
			})
			j.require(isTaken || j.happens(0, m.at, "", restore), "silence, an acknowledgement ends with its alert", n.name(), m.at)
		}
	}
}
