package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// historyTimeout is how long to wait for an agent to send a pod's history. If the timeout expires,
// a diagnosis uses only the coordinator's data.
const historyTimeout = 5 * time.Second

// GetPodDiagnosis explains how a pod reached its current state, for "muster why".
func (s *podService) GetPodDiagnosis(ctx context.Context, req *musterv1.GetPodDiagnosisRequest) (*musterv1.GetPodDiagnosisResponse, error) {
	input, err := s.diagnosisInput(ctx, req)
	if err != nil {
		return nil, err
	}
	input.ShowAnswers = true
	result := diagnosis.Diagnose(input)
	node, _ := fleet.LookupNode(s.deps.Cache.View(), input.Node)
	result.Notes = append(result.Notes, drainNotes(&node)...)
	return &musterv1.GetPodDiagnosisResponse{Diagnosis: wire.DiagnosisToProto(&result)}, nil
}

func drainNotes(node *fleet.Node) []string {
	if node.User == nil || node.User.DrainEndTime.IsZero() {
		return nil
	}
	return []string{display.DrainNote(node.Name, node.User.DrainEndTime.UTC())}
}

// diagnosisInput collects the facts about a pod from the store, the leader and the pod's agent.
func (s *podService) diagnosisInput(ctx context.Context, req *musterv1.GetPodDiagnosisRequest) (*diagnosis.Input, error) {
	p, v, err := s.lookupPod(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	if err := checkContainer(&p, "container", req.GetContainer()); err != nil {
		return nil, err
	}
	f := &diagnosis.Input{Now: s.deps.Now(), Pod: p.Pod, Node: p.Node(), Status: fleet.PodStatus(v, &p), Container: req.GetContainer()}
	f.NodeStatus, _, _ = store.Get[*spec.NodeStatus](v, store.Key{Family: store.NodeStatus, Name: p.Node()})
	if node, ok := fleet.LookupNode(v, p.Node()); ok && node.Retired() {
		f.NodeStatus = new(*node.Status)
		f.NodeStatus.Cause = scalein.Cause
	}
	f.Moves = findMoves(v, func(m *spec.Failover) bool { return m.PodUID == p.UID })
	f.Epoch = p.Epoch
	f.Changes = s.deps.Probes.Changes(s.deps.Cache, p.Pod)
	for rec := range v.All(store.Events) {
		if e := rec.Value.(*spec.Event); e.Involved.UID == p.UID {
			f.Events = append(f.Events, *e)
		}
	}
	// When a pod moves and leaves a claim's data on its old node, an event reports that. The event
	// expires, although the data is still there.
	// So build the event again from the claim's state.
	for _, claim := range p.Spec.Claims() {
		if warning := s.claimWarning(p.Namespace, claim); warning != "" {
			f.Events = append(f.Events, spec.Event{Reason: spec.ReasonDataLeftBehind, Message: warning, LastTime: f.Now})
		}
	}
	if p.Binding == nil {
		f.Refusal = cmp.Or(s.deps.Leader.Explain(p.Pod), s.deps.Leader.ExplainWait(&p))
	} else {
		f.Fenced = p.Binding.Class == spec.Fenced && !p.Deleting()
		if p.Deleting() {
			f.Refusal = fleet.Stuck(v, &p)
		} else if f.NodeStatus != nil && f.NodeStatus.Verdict == spec.VerdictLost {
			f.Refusal = s.whyNotMoved(&p)
		} else if f.NodeStatus != nil && f.NodeStatus.Verdict == spec.VerdictPartitioned {
			f.Refusal = s.whyStaysPartitioned(&p, f.NodeStatus)
		} else if f.NodeStatus != nil && f.NodeStatus.Verdict == spec.VerdictReady && !p.Phase().Final() {
			f.Withheld = s.deps.Leader.ExplainWait(&p)
		}
		if fleet.Withheld(v, &p) {
			f.Withheld = p.WithheldReason()
		}
		samePod := func(r *probes.Row) bool { return r.ID.PodUID == p.UID }
		rows := s.deps.Probes.List(probes.Filter{Namespace: p.Namespace, Pod: p.Name, Match: samePod})
		for i := range rows {
			f.Probes = append(f.Probes, rows[i].ProbeState)
		}
		if f.Histories, f.AgentError, err = s.fetchHistories(ctx, &p, req.GetContainer()); err != nil {
			return nil, err
		}
		f.FromAgent = f.AgentError == ""
	}
	return f, nil
}

// Why returns the cause of a pod's state, for the text of an alert. If the pod's node is not Ready,
// it returns why the pod has not moved. The text never has the answer to a probe.
func (a *API) Why(ctx context.Context, name spec.ObjectName) string {
	view := a.deps.Cache.View()
	pod, _ := fleet.LookupPod(view, name)
	if node, ok := fleet.LookupNode(view, pod.Node()); ok && node.Verdict() != spec.VerdictReady && !pod.Phase().Final() {
		if node.Verdict() == spec.VerdictAgentDown {
			return "its agent is down, and pods stay for --agent-grace"
		}
		if node.Verdict() == spec.VerdictPartitioned {
			return cmp.Or(a.whyStaysPartitioned(&pod, node.Status), diagnosis.MovesAfterPartition)
		}
		return cmp.Or(a.whyNotMoved(&pod), "it may still run or write on "+node.Name)
	}
	input, err := (&podService{API: a}).diagnosisInput(ctx, &musterv1.GetPodDiagnosisRequest{Namespace: name.Namespace, Name: name.Name})
	if err != nil {
		return err.Error()
	}
	result := diagnosis.Diagnose(input)
	var attempt, end string
	for _, step := range result.Steps {
		if step.Attempt != nil {
			attempt = "; last probe: " + step.Text
		} else if step.Terminated != nil {
			end = "; last run: " + step.Text
		}
	}
	return result.Summary + attempt + end
}

// findMoves returns the failovers that match, oldest first.
func findMoves(v *store.View, matches func(*spec.Failover) bool) (all []spec.Failover) {
	for m := range store.AllOf[*spec.Failover](v, store.Failovers) {
		if matches(m) {
			all = append(all, *m)
		}
	}
	slices.SortFunc(all, func(a, b spec.Failover) int { return a.Time.Compare(b.Time) })
	return all
}

// fetchHistories requests the container histories of a pod from its agent. If the request fails,
// the second result explains the failure to the user. An error is returned only if ctx is done.
func (s *podService) fetchHistories(
	ctx context.Context, p *fleet.Pod, container string,
) (all []spec.ContainerHistory, unavailable string, err error) {
	ask := &agentv1.Ask{Question: &agentv1.Ask_History{History: &agentv1.HistoryAsk{Uid: p.UID, Container: container}}}
	actx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	err = s.ask(actx, p.Node(), ask, func(a *agentv1.AnswerRequest) error {
		if a.GetHistory() == nil {
			return nil
		}
		e, err := wire.ContainerHistoryFromProto(a.GetHistory())
		if err != nil {
			return fmt.Errorf("container history from node %s: %w", p.Node(), err)
		}
		all = append(all, *e)
		if len(all) > len(p.Spec.AllContainers()) {
			return fmt.Errorf("node %s answered for more containers than the pod has", p.Node())
		}
		return nil
	})
	switch {
	case err == nil:
		return all, "", nil
	case ctx.Err() != nil:
		return nil, "", ctx.Err()
	case errors.Is(err, agentapi.ErrNoSession):
		return nil, "it has no session", nil
	case errors.Is(err, context.DeadlineExceeded):
		return nil, fmt.Sprintf("it did not respond within %s", historyTimeout), nil
	}
	return nil, err.Error(), nil
}

// whyNotMoved explains why a pod is still bound to a lost node. It returns "" if nothing prevents
// the move.
func (a *API) whyNotMoved(p *fleet.Pod) string {
	if why := p.StayReason(); why != "" {
		return why
	}
	if why := a.deps.Leader.Frozen(); why != "" {
		return "failover is frozen: " + why
	}
	if why := a.deps.Leader.Explain(p.Pod); why != "" {
		return "the pod fits on no other node: " + why
	}
	return a.deps.Leader.ExplainWait(p)
}

// whyStaysPartitioned explains why a pod keeps running on a Partitioned node (one that the other
// nodes can't reach). It returns "" if the pod moves.
func (a *API) whyStaysPartitioned(p *fleet.Pod, node *spec.NodeStatus) string {
	if p.Stop != nil {
		return ""
	}
	if why := p.PartitionStayReason(node); why != "" {
		return why
	}
	if why := a.deps.Leader.Frozen(); why != "" {
		return "failover is frozen: " + why
	}
	if why := a.deps.Leader.ExplainMove(p); why != "" {
		return "the pod fits on no other node: " + why
	}
	return ""
}
