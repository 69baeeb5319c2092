package api

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// targetFilter is a validated CheckTargetFilter. Empty fields match everything.
type targetFilter struct {
	namespace, name, node string
	labels                spec.Selector
	verdict               check.Verdict
	since                 time.Duration
}

func parseTargetFilter(f *musterv1.CheckTargetFilter, maxSince time.Duration) (*targetFilter, error) {
	labels, err := selector(f.GetLabelSelector())
	if err != nil {
		return nil, err
	}
	since, err := parseDuration("filter.since", f.GetSince(), maxSince)
	if err != nil {
		return nil, err
	}
	wanted, err := wire.CheckVerdictFromProto(f.GetVerdict())
	if err != nil {
		return nil, invalid("filter.verdict", err.Error())
	}
	return &targetFilter{namespace: f.GetNamespace(), name: f.GetName(), node: f.GetNode(), labels: labels, verdict: wanted, since: since}, nil
}

// keys returns the range in which the matching targets are.
func (f *targetFilter) keys() ordered.Range {
	return ordered.Range{Prefix: ordered.Prefix(f.namespace, f.name)}
}

func (f *targetFilter) matchesName(n spec.ObjectName) bool {
	return matchesName(kind.Request{Namespace: f.namespace, Name: f.name}, n)
}

func (f *targetFilter) matches(target verdict.Outline) bool {
	verdictMatches := f.verdict == "" || f.verdict == target.Verdict
	nodeMatches := f.node == "" || slices.Contains(target.Nodes, f.node)
	return verdictMatches && nodeMatches && f.matchesName(target.Check.Key()) && f.labels.Matches(target.Check.Labels)
}

func idOfTarget(target *check.TargetStatus) verdict.TargetID {
	return verdict.TargetID{Check: target.Check, URL: target.Target, Node: target.Node}
}

// targetFormat has the fields of a request that select the details of each target.
type targetFormat struct {
	since       time.Duration
	includeDays bool
}

// targetCopy has what a message about a target needs from the table. Votes wait while it is read,
// but not while it is encoded.
type targetCopy struct {
	status *check.TargetStatus
	// history and results are set only if the format needs them.
	history *check.TargetRecord
	results []check.Result
	time    time.Time
}

// read copies a target that exists.
func (f targetFormat) read(t *verdict.Table, id verdict.TargetID, now time.Time) targetCopy {
	target := targetCopy{status: t.Target(id, now), time: now}
	if f.since > 0 || f.includeDays {
		target.history = t.History(id, now)
	}
	if f.includeDays {
		target.results = t.Results(id, verdict.RecentAttempts)
	}
	return target
}

func (f targetFormat) encode(target targetCopy) *musterv1.CheckTarget {
	r := target.history
	if f.since > 0 {
		measureUptime(target.status, r, target.time.Add(-f.since), target.time)
	}
	pb := wire.CheckTargetToProto(target.status)
	if !f.includeDays {
		return pb
	}
	brief := &check.TargetRecord{CreateTime: r.CreateTime, Days: r.Days, TransitionsSince: r.TransitionsSince}
	for _, state := range r.Transitions {
		brief.Transitions = append(brief.Transitions, check.Transition{Time: state.Time, Verdict: state.Verdict, Paused: state.Paused})
	}
	pb.History, pb.HistoryTime = wire.TargetRecordToProto(brief), timestamppb.New(target.time)
	for _, result := range target.results {
		pb.RecentOutcomes = append(pb.RecentOutcomes, wire.OutcomeToProto(result.Attempt.Outcome))
	}
	if len(target.results) > 0 {
		pb.RecentSince = timestamppb.New(target.results[0].Attempt.Time)
	}
	return pb
}

// targets returns the matching targets of a range.
func (s *checkService) targets(keys ordered.Range, filter *targetFilter, format targetFormat) iter.Seq2[string, targetCopy] {
	return checks.Read(s.deps.Checks, s.deps.Checks.IDs(keys), func(t *verdict.Table, id verdict.TargetID, now time.Time) (targetCopy, bool) {
		if outline, exists := t.Outline(id); !exists || !filter.matches(outline) {
			return targetCopy{}, false
		}
		return format.read(t, id, now), true
	})
}

func (s *checkService) ListCheckTargets(
	_ context.Context, req *musterv1.ListCheckTargetsRequest,
) (*musterv1.ListCheckTargetsResponse, error) {
	filter, err := parseTargetFilter(req.GetFilter(), maxUptimeRange)
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	format := targetFormat{filter.since, req.GetIncludeDays()}
	targets, next := page(p, s.targets(p.remaining(filter.namespace, filter.name), filter, format), format.encode)
	return &musterv1.ListCheckTargetsResponse{Targets: targets, NextPageToken: next}, nil
}

type watchedTargetKey struct {
	id     verdict.TargetID
	format targetFormat
}

// watchedTarget is a state of a target that watches share.
type watchedTarget struct {
	// read is a time.Now before which the state includes all changes.
	read    time.Time
	outline verdict.Outline
	// message encodes the target at its first call. The result must not be modified.
	message func() *musterv1.CheckTarget
}

// targetAfter returns a state of a target after the time of a change, or nil if it does not exist.
func (s *checkService) targetAfter(changed time.Time, id verdict.TargetID, format targetFormat) *watchedTarget {
	return s.watchedTargets.update(watchedTargetKey{id, format}, func(latest *watchedTarget) (current *watchedTarget) {
		if latest != nil && latest.read.After(changed) {
			return latest
		}
		s.deps.Checks.Do(func(t *verdict.Table, now time.Time) {
			if outline, exists := t.Outline(id); exists {
				target := format.read(t, id, now)
				current = &watchedTarget{time.Now(), outline, sync.OnceValue(func() *musterv1.CheckTarget { return format.encode(target) })}
			}
		})
		return current
	})
}

func (s *checkService) WatchCheckTargets(
	req *musterv1.WatchCheckTargetsRequest, stream musterv1.CheckService_WatchCheckTargetsServer,
) error {
	filter, err := parseTargetFilter(req.GetFilter(), maxUptimeRange)
	if err != nil {
		return err
	}
	format := targetFormat{filter.since, req.GetIncludeDays()}
	send := func(change musterv1.ChangeType, target *musterv1.CheckTarget) error {
		return stream.Send(&musterv1.WatchCheckTargetsResponse{Type: change, Target: target})
	}
	w := s.deps.Checks.Watch(filter.matchesName)
	defer w.Close()
	sent := map[verdict.TargetID]bool{}
	for _, target := range s.targets(filter.keys(), filter, format) {
		sent[idOfTarget(target.status)] = true
		if err := send(musterv1.ChangeType_CHANGE_TYPE_ADDED, format.encode(target)); err != nil {
			return err
		}
	}
	if err := send(musterv1.ChangeType_CHANGE_TYPE_SYNCED, nil); err != nil {
		return err
	}
	for {
		changes, err := w.Next(stream.Context())
		if err != nil {
			return err
		}
		for id, changed := range changes {
			target := s.targetAfter(changed, id, format)
			switch matches := target != nil && filter.matches(target.outline); {
			case matches && sent[id]:
				err = send(musterv1.ChangeType_CHANGE_TYPE_MODIFIED, target.message())
			case matches:
				sent[id] = true
				err = send(musterv1.ChangeType_CHANGE_TYPE_ADDED, target.message())
			case sent[id]:
				delete(sent, id)
				gone := &check.TargetStatus{Check: id.Check, Target: id.URL, Node: id.Node}
				err = send(musterv1.ChangeType_CHANGE_TYPE_DELETED, wire.CheckTargetToProto(gone))
			}
			if err != nil {
				return err
			}
		}
	}
}
