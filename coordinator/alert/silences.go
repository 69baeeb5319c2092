package alert

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// This file finds the silences that match each alert, and deletes those that are over. withhold.go
// applies them to the deliveries.

// clockMargin is how far the end of a silence may lie beyond its limit before it is moved back. Two
// leaders' clocks differ a little.
const clockMargin = time.Minute

// silences is the set of silences at one time. Only the field checks is modified, under Alerter.mu.
type silences struct {
	// plain is sorted by name. acknowledgements has the other silences, by the ID of their alert.
	plain            []compiledSilence
	acknowledgements map[string]*silence.Silence
	// stored and checks are the parts of the store from which the set and its matches follow.
	// firstEnd is when a silence ends next.
	stored, checks *store.View
	firstEnd       time.Time
}

type compiledSilence struct {
	*silence.Silence
	filter silence.Filter
}

// readSilences returns the silences that have not ended at a wall time, or nil if there is none. It
// reuses the filters of old.
func readSilences(view *store.View, now time.Time, old *silences) *silences {
	filters := map[*silence.Silence]silence.Filter{}
	if old != nil {
		for _, s := range old.plain {
			filters[s.Silence] = s.filter
		}
	}
	set := &silences{acknowledgements: map[string]*silence.Silence{}, stored: view.Only(store.Silences), checks: view.Only(store.Checks)}
	for s := range store.AllOf[*silence.Silence](view, store.Silences) {
		if !now.Before(s.Spec.EndTime) {
			continue
		}
		if set.firstEnd.IsZero() || s.Spec.EndTime.Before(set.firstEnd) {
			set.firstEnd = s.Spec.EndTime
		}
		if s.Spec.Acknowledgement != nil {
			set.acknowledgements[s.Spec.Acknowledgement.AlertID] = s
			continue
		}
		filter := filters[s]
		if filter == nil {
			filter, _ = silence.Compile(s.Spec.Matchers) // the API has validated them
		}
		if len(filter) > 0 {
			set.plain = append(set.plain, compiledSilence{s, filter})
		}
	}
	if set.firstEnd.IsZero() {
		return nil
	}
	slices.SortFunc(set.plain, func(a, b compiledSilence) int { return cmp.Compare(a.Name, b.Name) })
	return set
}

// isCurrent reports whether readSilences would return a set with the same silences. The set may be
// nil.
func (s *silences) isCurrent(view *store.View, now time.Time) bool {
	if s == nil {
		return view.Len(store.Silences) == 0
	}
	for range view.Since(s.stored, store.Silences) {
		return false
	}
	return now.Before(s.firstEnd)
}

// subject is a part of an alert that silences match on its own: a target, a node, or the whole
// alert.
type subject struct {
	labels map[string]string
	// target is set only in an alert about a group of targets. deleted is true if the subject is a
	// target whose check is gone.
	target  verdict.TargetID
	deleted bool
}

// subjectsOf returns the subjects of an alert. There is at least one.
func subjectsOf(key rules.Key, alert *rules.Alert, checks *store.View) (subjects []subject) {
	for _, id := range rules.TargetsOf(key, alert) {
		of, _, found := store.Get[*check.Check](checks, store.Checks.Key(id.Check))
		s := subject{labels: rules.LabelsAlone(key, alert, id, cmp.Or(of, &check.Check{})), deleted: !found}
		if len(alert.Targets) > 0 {
			s.target = id
		}
		subjects = append(subjects, s)
	}
	for _, node := range alert.Nodes {
		labels := maps.Clone(alert.Labels)
		labels["node"] = node
		subjects = append(subjects, subject{labels: labels})
	}
	if len(subjects) == 0 {
		return []subject{{labels: alert.Labels}}
	}
	return subjects
}

// match is the result of matching a set of silences with one state of an alert. It is never
// modified.
type match struct {
	silenced
	set *silences
	// silences is Status.Silences. targets has the elements of silenced.Targets.
	silences []*silence.Silence
	targets  map[verdict.TargetID]bool
}

// noMatch is the match of all alerts while there is no silence.
var noMatch = &match{}

// match returns what the silences do to an alert. The set may be nil. before is what they have done
// to its earlier states.
func (s *silences) match(key rules.Key, alert *rules.Alert, before silenced) *match {
	if s == nil || !silence.CanSilence(key.Name) {
		return noMatch
	}
	m := &match{set: s}
	if len(s.plain) > 0 {
		s.matchPlain(m, subjectsOf(key, alert, s.checks), before)
	}
	if taken := s.acknowledgements[alert.ID]; taken != nil {
		m.All = true
		m.Taken = acknowledgement{UID: taken.UID, User: taken.Spec.CreatedBy, Reason: taken.Spec.Reason}
		m.silences = slices.Insert(m.silences, 0, taken)
	}
	return m
}

func (s *silences) matchPlain(m *match, subjects []subject, before silenced) {
	m.All = true
	used := make([]bool, len(s.plain))
	for _, subject := range subjects {
		// A deleted check has no labels to match. Its targets stay silenced for the moment until
		// their alert ends.
		matched := subject.deleted && before.includes(subject.target)
		for i, candidate := range s.plain {
			if candidate.filter.Matches(subject.labels) {
				matched = true
				used[i] = true
			}
		}
		m.All = m.All && matched
		if matched && subject.target.URL != "" {
			m.Targets = append(m.Targets, subject.target)
		}
	}
	m.targets = setOf(m.Targets)
	for i, candidate := range s.plain {
		if used[i] {
			m.silences = append(m.silences, candidate.Silence)
		}
	}
}

// matchLocked returns what the current silences do to a record's alert.
func (a *Alerter) matchLocked(r *record) *match {
	if r.match == nil || r.match.set != a.silences {
		r.match = a.silences.match(r.Key, r.Alert, r.Silenced)
	}
	return r.match
}

// followSilencesLocked reads the silences again if they have changed. A new silence stops messages
// at once. The end of a silence takes effect only in settleSilencesLocked, because the rules must
// first end the alerts that a withheld one replaces.
func (a *Alerter) followSilencesLocked() {
	if a.deps.Cache == nil {
		return
	}
	view, now := a.deps.Cache.View(), a.deps.Clock.Read()
	if a.silences.isCurrent(view, now.Wall) {
		a.followChecksLocked(view)
		return
	}
	next := readSilences(view, now.Wall, a.silences)
	if next == nil && a.silences == nil { // the store has only silences that have ended
		return
	}
	a.silences = next
	a.silencesChanged = true
	for _, r := range a.records {
		a.rematchLocked(r)
	}
}

// followChecksLocked matches the alerts of the changed checks again, because silences match the
// labels that a check has now.
func (a *Alerter) followChecksLocked(view *store.View) {
	if a.silences == nil || len(a.silences.plain) == 0 || view.SameIn(a.silences.checks, store.Checks) {
		return
	}
	changed := map[spec.ObjectName]bool{}
	for key := range view.Since(a.silences.checks, store.Checks) {
		changed[key.ObjectName()] = true
	}
	a.silences.checks = view.Only(store.Checks)
	hasChanged := func(id verdict.TargetID) bool { return changed[id.Check] }
	for key, r := range a.records {
		if slices.ContainsFunc(rules.TargetsOf(key, r.Alert), hasChanged) {
			a.rematchLocked(r)
		}
	}
}

func (a *Alerter) rematchLocked(r *record) {
	before := r.match
	r.match = nil
	a.counts = nil
	m := a.matchLocked(r)
	if before == nil || !m.equal(before.silenced) {
		a.affected[r.Key] = true
	}
	if r.losesSilence(m) {
		a.unsettled = true
	} else {
		a.applyLocked(r, m)
	}
}

// settleSilencesLocked applies the silences after a run of the rules.
func (a *Alerter) settleSilencesLocked(e *rules.Evaluation, first bool) {
	if len(e.Changed) > 0 {
		a.counts = nil
	}
	if first || a.unsettled {
		a.unsettled = false
		for _, r := range a.records {
			a.applyLocked(r, a.matchLocked(r))
		}
		return
	}
	for key := range e.Changed {
		if r := a.records[key]; r != nil {
			a.applyLocked(r, a.matchLocked(r))
		}
	}
}

// ruleSilences implements rules.Silences for one evaluation.
type ruleSilences struct {
	alerter *Alerter
	// set is nil if the cluster has no silence of its own.
	set *silences
	// begun caches the matches of the alerts that have no record yet.
	begun map[*rules.Alert]*match
}

// silencesForRules returns the value of rules.Evaluation.Silences.
func (a *Alerter) silencesForRules() rules.Silences {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.followSilencesLocked()
	// After the end of the last silence, the rules must still learn which alerts it has affected.
	if a.silences == nil && !a.silencesChanged && len(a.cfg.Alertmanagers) == 0 {
		a.affected = map[rules.Key]bool{}
		return nil
	}
	a.silencesChanged = false
	return &ruleSilences{a, a.silences, map[*rules.Alert]*match{}}
}

// Matching implements rules.Silences.
func (s *ruleSilences) Matching(labels map[string]string) (names []string) {
	if s.set == nil {
		return nil
	}
	for _, candidate := range s.set.plain {
		if candidate.filter.Matches(labels) {
			names = append(names, candidate.Name)
		}
	}
	return names
}

// TakeAffected implements rules.Silences.
func (s *ruleSilences) TakeAffected() map[rules.Key]bool {
	a := s.alerter
	a.mu.Lock()
	defer a.mu.Unlock()
	taken := a.affected
	a.affected = map[rules.Key]bool{}
	return taken
}

// Withholds implements rules.Silences.
func (s *ruleSilences) Withholds(key rules.Key, alert *rules.Alert, target verdict.TargetID) bool {
	a := s.alerter
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.records[key]
	if r == nil || r.Alert.ID != alert.ID {
		if s.begun[alert] == nil {
			s.begun[alert] = s.set.match(key, alert, silenced{})
		}
		return s.begun[alert].stops(target)
	}
	m := a.matchLocked(r)
	for _, q := range a.queues {
		d, known := r.Deliveries[q.id]
		stopsAlert := m.All && r.withholds(q)
		isStopped := stopsAlert || m.targets[target]
		lacksIt := known && isStopped && !r.hasTold(d, target)
		if lacksIt || d.Suppressed {
			return true
		}
	}
	return len(r.Deliveries) == 0 && m.stops(target)
}

// stops reports whether a target, or with the zero target the whole alert, is silenced without an
// acknowledgement.
func (m *match) stops(target verdict.TargetID) bool {
	isSilenced := m.All || m.targets[target]
	return isSilenced && m.Taken.UID == ""
}

// Silenced returns the number of firing alerts that the silence with this name matches, in whole or
// in part.
func (a *Alerter) Silenced(name string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.followSilencesLocked()
	if a.counts != nil {
		return a.counts[name]
	}
	a.counts = map[string]int{}
	for _, r := range a.records {
		if !r.Alert.Firing() {
			continue
		}
		for _, s := range a.matchLocked(r).silences {
			a.counts[s.Name]++
		}
	}
	return a.counts[name]
}

// Select returns the firing alerts that a user wants to acknowledge, sorted by name and summary.
// They have the ID unless it is empty, and the valid matchers match at least one of their targets
// or nodes. Select waits up to 2 s until the alerts are stored, so that the next leader knows them
// by the same IDs.
func (a *Alerter) Select(ctx context.Context, id string, matchers []silence.Matcher) []Status {
	filter, err := silence.Compile(matchers)
	if err != nil {
		return nil
	}
	view := a.deps.Cache.View()
	selected := ordered.Values(a.Scan(ordered.Range{}, func(key rules.Key, state *rules.Alert) bool {
		if id != "" && id != state.ID {
			return false
		}
		return slices.ContainsFunc(subjectsOf(key, state, view), func(s subject) bool { return filter.Matches(s.labels) })
	}))
	slices.SortFunc(selected, func(a, b Status) int { return compare(a.Alert, b.Alert) })
	a.flush(ctx)
	return selected
}

// tidySilences deletes the silences that are over, until ctx ends. A failed write is repeated after
// a second. It sleeps while there is no silence.
func (a *Alerter) tidySilences(ctx context.Context) {
	hasSilences := func(view *store.View) bool { return view.Len(store.Silences) > 0 }
	for {
		if !a.deps.Cache.WaitUntil(ctx, hasSilences) || !wake.Sleep(ctx, time.Second) {
			return
		}
		changes := a.silenceChanges()
		if len(changes) == 0 {
			continue
		}
		// Store the ends of alerts first. Otherwise the next leader might find such an alert
		// without its acknowledgement, and send it again.
		a.flush(ctx)
		for _, txn := range changes {
			_, _ = a.deps.Store.Commit(ctx, txn)
		}
	}
}

// silenceChanges returns a transaction for each silence that is over, or that a wrong clock has
// made too long.
func (a *Alerter) silenceChanges() (changes []store.Txn) {
	now := a.deps.Clock.Read().Wall
	for stored := range a.deps.Cache.View().All(store.Silences) {
		s := stored.Value.(*silence.Silence)
		alertEnded := s.Spec.Acknowledgement != nil && a.Silenced(s.Name) == 0
		switch {
		case alertEnded || !now.Before(s.Spec.EndTime):
			changes = append(changes, store.Swap(stored.Key, stored.Revision, nil))
		case s.Spec.EndTime.Sub(now) > s.LongestDuration()+clockMargin:
			shorter := *s
			shorter.Spec.EndTime = now.Add(s.LongestDuration())
			changes = append(changes, store.Swap(stored.Key, stored.Revision, &shorter))
		}
	}
	return changes
}
