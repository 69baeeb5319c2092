package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// maxUptimeRange is the longest time for which uptime can be requested.
const maxUptimeRange = check.KeptDays * spec.Day

// parseDuration returns the value of an optional field, or 0.
func parseDuration(field string, d *durationpb.Duration, limit time.Duration) (time.Duration, error) {
	switch {
	case d.AsDuration() < 0:
		return 0, invalid(field, "must not be negative")
	case d.AsDuration() > limit:
		return 0, invalid(field, fmt.Sprintf("must be at most %d days", limit/spec.Day))
	}
	return d.AsDuration(), nil
}

// history returns a target's history up to now, or nil if the target does not exist.
func (a *API) history(id verdict.TargetID) (record *check.TargetRecord, at time.Time) {
	a.deps.Checks.Do(func(t *verdict.Table, now time.Time) { record, at = t.History(id, now), now })
	return record, at
}

// setUptime sets a target's uptime and downtime. The parameter since is the length of the measured
// period, which ends now. If it is 0, setUptime does nothing.
func (a *API) setUptime(target *check.TargetStatus, since time.Duration) {
	if since == 0 {
		return
	}
	if record, now := a.history(idOfTarget(target)); record != nil {
		measureUptime(target, record, now.Add(-since), now)
	}
}

func measureUptime(target *check.TargetStatus, history *check.TargetRecord, from, to time.Time) {
	m := history.Measure(from, to)
	target.Uptime, target.Downtime = m.Uptime(), &m.Down
	target.UptimeStart, target.Measured = m.Start, m.Measured
}

// lookupOneTarget is like lookupTarget, but always selects one target. A request may omit the URL
// only if the check has exactly one. The same holds for the node.
func (s *checkService) lookupOneTarget(req targetRequest, node string) (verdict.TargetID, error) {
	id, check, err := s.lookupTarget(req)
	if err != nil {
		return id, err
	}
	if id.URL == "" && len(check.Spec.Targets) > 1 {
		return id, invalid("target", "required, because the check has several targets")
	}
	id.URL = cmp.Or(id.URL, check.Spec.Targets[0])
	id.Node = node
	var matches []verdict.TargetID
	s.deps.Checks.Do(func(t *verdict.Table, _ time.Time) { matches = t.Find(id) })
	switch len(matches) {
	case 0:
		return id, fmt.Errorf("target %q of check %s: %w", id.Name(), id.Check, store.ErrNotFound)
	case 1:
		return matches[0], nil
	}
	return id, invalid("node", "required, because the check has from.eachNode and several nodes")
}

func (s *checkService) GetCheckHistory(_ context.Context, req *musterv1.GetCheckHistoryRequest) (*musterv1.GetCheckHistoryResponse, error) {
	id, err := s.lookupOneTarget(req, req.GetNode())
	if err != nil {
		return nil, err
	}
	record, _ := s.history(id)
	if record == nil {
		return nil, notFound("check", id.Check)
	}
	record.Transitions = slices.Clone(record.Transitions)
	// To save space, the message of an old transition is deleted, but the outage that began with
	// the transition still has it. Copy the message back from that outage.
	for i, state := range record.Transitions {
		for _, outage := range record.Outages {
			if state.Message == "" && outage.StartTime.Equal(state.Time) && outage.Reason == state.Reason {
				record.Transitions[i].Message = outage.Message
			}
		}
	}
	return &musterv1.GetCheckHistoryResponse{History: wire.TargetRecordToProto(record)}, nil
}

func (s *checkService) GetCheckSeries(_ context.Context, req *musterv1.GetCheckSeriesRequest) (*musterv1.GetCheckSeriesResponse, error) {
	id, err := s.lookupOneTarget(req, req.GetNode())
	if err != nil {
		return nil, err
	}
	since, err := parseDuration("since", req.GetSince(), math.MaxInt64)
	if err != nil {
		return nil, err
	}
	step, err := parseDuration("step", req.GetStep(), 30*spec.Day)
	if err != nil {
		return nil, err
	}
	since = cmp.Or(since, spec.Day)
	var points []check.Point
	kept := false
	s.deps.Checks.Do(func(t *verdict.Table, now time.Time) {
		points, kept = t.Points(id, now.Add(-since), now, cmp.Or(step, t.Series.Step(since)))
	})
	resp := &musterv1.GetCheckSeriesResponse{Points: wire.CheckPointsToProto(points)}
	if !kept {
		resp.Warnings = []string{"the latency of " + id.Name() + " is not kept: raise the cluster's setting --check-history-targets"}
	}
	return resp, nil
}
