package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// GetNodeDiagnosis explains the latest trouble of a node, for "muster why".
func (s *nodeService) GetNodeDiagnosis(
	_ context.Context, req *musterv1.GetNodeDiagnosisRequest,
) (*musterv1.GetNodeDiagnosisResponse, error) {
	view := s.deps.Cache.View()
	node, ok := fleet.LookupNode(view, req.GetName())
	if !ok {
		return nil, fmt.Errorf("node %s: %w", req.GetName(), store.ErrNotFound)
	}
	input := &diagnosis.NodeInput{Now: s.deps.Now(), Name: node.Name, Status: node.Status}
	input.Moves = findMoves(view, func(m *spec.Failover) bool { return m.From == node.Name })
	owners := map[string]bool{}
	if node.User != nil && node.User.LastCordon != nil {
		input.Cordon = node.User.LastCordon
		for _, p := range input.Cordon.Pods {
			owners[p.Owner] = true
		}
	}
	s.deps.Fleet.Read(func(f *fleet.Index) {
		for name, pods := range f.ByNode {
			for _, p := range pods {
				mayBeReplacement := p.Owner != nil && owners[p.Owner.UID]
				relevant := name == node.Name || mayBeReplacement
				if relevant && !p.Phase().Final() {
					input.Pods = append(input.Pods, diagnosis.PlacedPod{Pod: p.Pod, Node: name})
				}
			}
		}
	})
	slices.SortFunc(input.Pods, func(a, b diagnosis.PlacedPod) int { return strings.Compare(a.Name, b.Name) })
	result := diagnosis.DiagnoseNode(input)
	if node.Retired() {
		result.Summary = scalein.Cause
	}
	if why := s.deps.Leader.Frozen(); why != "" && node.Verdict() != spec.VerdictReady {
		result.Notes = append(result.Notes, "failover is frozen: "+why)
	}
	result.Notes = append(result.Notes, drainNotes(&node)...)
	return &musterv1.GetNodeDiagnosisResponse{Diagnosis: wire.NodeDiagnosisToProto(&result)}, nil
}

// cordonOfUpdate returns the LastCordon for a node that a user writes. old is the stored node, or
// nil. The eviction of a workload's pod leaves no record, so the cordon lists the node's pods.
func (a *API) cordonOfUpdate(old, node *spec.Node) *spec.NodeCordon {
	if old == nil {
		old = &spec.Node{}
	}
	switch {
	case old.Unschedulable == node.Unschedulable:
		return old.LastCordon
	case node.Unschedulable:
		pods := a.podsToEvict(node.Name)
		return &spec.NodeCordon{StartTime: a.deps.Now(), Pods: pods[:min(len(pods), spec.MaxCordonedPods)]}
	case old.LastCordon == nil:
		return nil // version 0.1.0 has cordoned the node
	}
	remaining := a.podsToEvict(node.Name)
	left := slices.DeleteFunc(slices.Clone(old.LastCordon.Pods), func(p spec.CordonedPod) bool { return slices.Contains(remaining, p) })
	return &spec.NodeCordon{StartTime: old.LastCordon.StartTime, EndTime: a.deps.Now(), Pods: left}
}

func (a *API) podsToEvict(node string) (pods []spec.CordonedPod) {
	a.deps.Fleet.Read(func(f *fleet.Index) {
		for _, p := range f.ByNode[node] {
			if !needsEviction(p) || p.Deleting() {
				continue
			}
			pod := spec.CordonedPod{Namespace: p.Namespace, Name: p.Name, UID: p.UID}
			if p.Owner != nil {
				pod.Owner = p.Owner.UID
			}
			pods = append(pods, pod)
		}
	})
	return pods
}
