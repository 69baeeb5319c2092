package api

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

type probeService struct {
	musterv1.UnimplementedProbeServiceServer
	*API
}

const (
	// maxResults is the largest number of results that ListProbeResults returns.
	maxResults = 10000
	// defaultResults limits the results of ListProbeResults if the request sets no limit.
	defaultResults = 100
)

// probeBatch is the maximum number of changes that WatchProbes reads from Deps.Probes at a time.
const probeBatch = 64

// filter converts the filter of a request to a probes.Filter. The label selector is matched against
// the current labels of the probe's pod.
func (s *probeService) filter(f *musterv1.ProbeFilter) (out probes.Filter, err error) {
	sel, err := selector(f.GetLabelSelector())
	if err != nil {
		return out, err
	}
	kind, err := optionalKind("filter.kind", f.GetKind())
	if err != nil {
		return out, err
	}
	verdict, err := wire.ProbeResultFromProto(f.GetVerdict())
	anyVerdict := f.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_UNSPECIFIED
	if err != nil && !anyVerdict {
		return out, invalid("filter.verdict", err.Error())
	}
	out = probes.Filter{Namespace: f.GetNamespace(), Pod: f.GetPod(), Node: f.GetNode()}
	out.Match = func(r *probes.Row) bool {
		switch {
		case f.GetContainer() != "" && f.GetContainer() != r.ID.Container,
			kind != 0 && kind != r.ID.Kind,
			!anyVerdict && verdict != r.Verdict:
			return false
		}
		if f.GetLabelSelector() == "" {
			return true
		}
		pod, _, ok := store.Get[*spec.Pod](s.deps.Cache.View(), store.PodKey(r.Pod))
		return ok && sel.Matches(pod.Labels)
	}
	return out, nil
}

func probeToProto(r *probes.Row) *musterv1.ProbeState {
	pb := wire.ProbeStateToProto(&r.ProbeState)
	pb.Node, pb.Stale = r.Node, r.Stale
	return pb
}

func (s *probeService) ListProbes(_ context.Context, req *musterv1.ListProbesRequest) (*musterv1.ListProbesResponse, error) {
	filter, err := s.filter(req.GetFilter())
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	states, next := page(p, s.deps.Probes.Scan(filter, p.after), func(row probes.Row) *musterv1.ProbeState {
		pb := probeToProto(&row)
		if req.GetIncludeRecent() {
			for _, a := range s.deps.Probes.Recent(row.ID) {
				pb.Recent = append(pb.Recent, wire.ProbeAttemptToProto(row.ID, &a))
			}
		}
		return pb
	})
	return &musterv1.ListProbesResponse{Probes: states, NextPageToken: next}, nil
}

func (s *probeService) ListVerdictChanges(
	_ context.Context, req *musterv1.ListVerdictChangesRequest,
) (*musterv1.ListVerdictChangesResponse, error) {
	kind, err := optionalKind("kind", req.GetKind())
	if err != nil {
		return nil, err
	}
	p, _, err := s.lookupPod(req.GetNamespace(), req.GetPod())
	if err != nil {
		return nil, err
	}
	if err := checkContainer(&p, "container", req.GetContainer()); err != nil {
		return nil, err
	}
	resp := &musterv1.ListVerdictChangesResponse{Epoch: p.Epoch}
	for _, c := range s.deps.Probes.Changes(s.deps.Cache, p.Pod) {
		containerMatches := req.GetContainer() == "" || req.GetContainer() == c.Container
		kindMatches := kind == 0 || kind == c.Kind
		if containerMatches && kindMatches {
			resp.Changes = append(resp.Changes, wire.VerdictChangeToProto(&c))
		}
	}
	return resp, nil
}

// optionalKind converts the probe kind in the named field of a request. It returns 0 if the field
// is unset.
func optionalKind(field string, k musterv1.ProbeKind) (spec.ProbeKind, error) {
	kind, err := wire.ProbeKindFromProto(k)
	if err != nil && k != musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED {
		return 0, invalid(field, err.Error())
	}
	return kind, nil
}

var changeTypes = map[probes.ChangeType]musterv1.ChangeType{
	probes.Added: musterv1.ChangeType_CHANGE_TYPE_ADDED, probes.Modified: musterv1.ChangeType_CHANGE_TYPE_MODIFIED,
	probes.Deleted: musterv1.ChangeType_CHANGE_TYPE_DELETED,
}

func (s *probeService) WatchProbes(req *musterv1.WatchProbesRequest, stream musterv1.ProbeService_WatchProbesServer) error {
	filter, err := s.filter(req.GetFilter())
	if err != nil {
		return err
	}
	sendPaced := paced(stream.Context(), s.deps.AgentsReturning, stream.Send)
	send := func(t musterv1.ChangeType, r *probes.Row) error {
		m := &musterv1.WatchProbesResponse{Type: t}
		if r != nil {
			m.Probe = probeToProto(r)
		}
		return sendPaced(m)
	}
	sub := s.deps.Probes.Subscribe(filter)
	defer sub.Close()
	for synced := false; ; {
		changes := sub.Take(probeBatch)
		for i := range changes {
			if err := send(changeTypes[changes[i].Type], &changes[i].Row); err != nil {
				return err
			}
		}
		if !synced && sub.Synced() {
			synced = true
			if err := send(musterv1.ChangeType_CHANGE_TYPE_SYNCED, nil); err != nil {
				return err
			}
		}
		if len(changes) == 0 && !wake.Wait(stream.Context(), sub.C()) {
			return stream.Context().Err()
		}
	}
}

func (s *probeService) ListProbeResults(
	ctx context.Context, req *musterv1.ListProbeResultsRequest,
) (*musterv1.ListProbeResultsResponse, error) {
	limit := req.GetLimit()
	switch {
	case limit < 0 || limit > maxResults:
		return nil, invalid("limit", fmt.Sprintf("%d, must be 0 to %d", limit, maxResults))
	case limit == 0:
		limit = defaultResults
	}
	p, err := s.reachablePod(req.GetNamespace(), req.GetPod())
	if err != nil {
		return nil, err
	}
	ask := &agentv1.Ask{Question: &agentv1.Ask_Results{Results: &agentv1.ResultsAsk{
		Uid: p.UID, Container: req.GetContainer(), Kind: req.GetKind(), Limit: limit,
	}}}
	results, err := s.askForAttempts(ctx, p.Node(), ask, int(limit), historyTimeout)
	if err != nil {
		return nil, err
	}
	return &musterv1.ListProbeResultsResponse{Results: results}, nil
}

// runProbesTimeout is a little longer than the 30 s that an agent allows for extra attempts.
const runProbesTimeout = 35 * time.Second

func (s *probeService) RunProbes(ctx context.Context, req *musterv1.RunProbesRequest) (*musterv1.RunProbesResponse, error) {
	p, err := s.reachablePod(req.GetNamespace(), req.GetPod())
	if err != nil {
		return nil, err
	}
	ask := &agentv1.Ask{Question: &agentv1.Ask_RunProbes{RunProbes: &agentv1.RunProbesAsk{Uid: p.UID}}}
	results, err := s.askForAttempts(ctx, p.Node(), ask, len(p.Spec.AllContainers())*len(spec.ProbeKinds), runProbesTimeout)
	if err != nil {
		return nil, err
	}
	return &musterv1.RunProbesResponse{Results: results}, nil
}

// askForAttempts sends a request that the node's agent answers with at most limit attempts.
func (s *probeService) askForAttempts(
	ctx context.Context, node string, ask *agentv1.Ask, limit int, timeout time.Duration,
) (results []*musterv1.ProbeAttempt, err error) {
	actx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = s.ask(actx, node, ask, func(a *agentv1.AnswerRequest) error {
		results = append(results, a.GetResults().GetResults()...)
		if len(results) > limit {
			return fmt.Errorf("node %s answered with more than %d results", node, limit)
		}
		return nil
	})
	if err != nil && ctx.Err() == nil && actx.Err() != nil {
		err = fmt.Errorf("node %q did not respond within %s: %w", node, timeout, ErrNodeUnreachable)
	}
	return results, err
}
