package api

import (
	"context"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type usageService struct {
	musterv1.UnimplementedUsageServiceServer
	*API
}

func (s *usageService) ListPodUsages(_ context.Context, req *musterv1.ListPodUsagesRequest) (*musterv1.ListPodUsagesResponse, error) {
	f := req.GetFilter()
	match, err := podMatcher(kind.Request{
		Namespace: f.GetNamespace(), Name: f.GetName(), Node: f.GetNode(), LabelSelector: f.GetLabelSelector(),
	})
	if err != nil {
		return nil, err
	}
	uses := func(p *fleet.Pod) bool {
		reported := p.Current()
		return match(p) && (reported == nil || !reported.Status.Phase.Final())
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	pods, _ := s.orders.pods.scan(p.remaining(f.GetNamespace(), f.GetName()), uses)
	usages, next := page(p, pods, s.podUsage)
	return &musterv1.ListPodUsagesResponse{Pods: usages, NextPageToken: next}, nil
}

// podUsage returns the resource usage of a pod's running containers.
func (s *usageService) podUsage(p *fleet.Pod) *musterv1.PodUsage {
	pb := &musterv1.PodUsage{
		Pod:  &musterv1.ObjectReference{Kind: "Pod", Namespace: p.Namespace, Name: p.Name, Uid: p.UID},
		Node: p.Node(), Usage: &musterv1.Usage{},
	}
	r := s.deps.Usage.Node(p.Node(), s.deps.Now())
	if r != nil {
		pb.Time, pb.Window = timestamppb.New(r.At), durationpb.New(r.Window)
	}
	reported := p.Current()
	if reported == nil {
		return pb
	}
	var sum spec.Usage
	for _, c := range p.Spec.AllContainers() {
		if st := reported.Status.Container(c.Name); st == nil || st.State.Running == nil {
			continue
		}
		u := r.Container(p.UID, p.Epoch, c.Name)
		sum = sum.Plus(u)
		pb.Containers = append(pb.Containers, &musterv1.ContainerUsage{Name: c.Name, Usage: wire.UsageToProto(u)})
	}
	if len(pb.GetContainers()) > 0 {
		pb.Usage = wire.UsageToProto(sum)
	}
	return pb
}

func (s *usageService) ListNodeUsages(_ context.Context, req *musterv1.ListNodeUsagesRequest) (*musterv1.ListNodeUsagesResponse, error) {
	sel, err := selector(req.GetLabelSelector())
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	match := func(n *fleet.Node) bool { return !n.Outpost() && sel.Matches(n.Meta().Labels) }
	nodes, _ := s.orders.nodes.scan(p.remaining(req.GetName()), match)
	usages, next := page(p, s.countPods(nodes), func(n countedNode) *musterv1.NodeUsage {
		pb := &musterv1.NodeUsage{
			Name: n.Name, Pods: n.pods, Machine: &musterv1.Usage{}, Agent: &musterv1.Usage{}, Supervisors: &musterv1.Usage{},
		}
		if n.Info != nil {
			pb.Allocatable = wire.NodeInfoToProto(n.Info).GetAllocatable()
		}
		if r := s.deps.Usage.Node(n.Name, s.deps.Now()); r != nil {
			pb.Time, pb.Window = timestamppb.New(r.At), durationpb.New(r.Window)
			pb.Machine, pb.Agent, pb.Supervisors = wire.UsageToProto(r.Machine), wire.UsageToProto(r.Agent), wire.UsageToProto(r.Supervisors)
			pb.Probes = wire.LatenessToProto(r.Probes)
		}
		return pb
	})
	return &musterv1.ListNodeUsagesResponse{Nodes: usages, NextPageToken: next}, nil
}

func (s *usageService) ListProbeUsages(_ context.Context, req *musterv1.ListProbeUsagesRequest) (*musterv1.ListProbeUsagesResponse, error) {
	filter, err := (&probeService{API: s.API}).filter(req.GetFilter())
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	v := s.deps.Cache.View()
	usages, next := page(p, s.deps.Probes.Scan(filter, p.after), func(r probes.Row) *musterv1.ProbeUsage { return s.probeUsage(v, &r) })
	return &musterv1.ListProbeUsagesResponse{Probes: usages, NextPageToken: next}, nil
}

// probeUsage returns the CPU cost of a probe. It omits the measurements if the node is
// disconnected, because they may be out of date.
func (s *usageService) probeUsage(v *store.View, r *probes.Row) *musterv1.ProbeUsage {
	shown := probeToProto(r)
	pb := &musterv1.ProbeUsage{
		Pod: shown.GetPod(), Container: shown.GetContainer(), Kind: shown.GetKind(), Handler: shown.GetHandler(), Node: shown.GetNode(),
	}
	if pod, _, ok := store.Get[*spec.Pod](v, store.PodKey(r.Pod)); ok && pod.UID == r.ID.PodUID {
		if c := pod.Spec.Container(r.ID.Container); c != nil {
			pb.LimitMilliCpu = c.Resources.Limits.MilliCPU
		}
	}
	if !s.deps.Sessions.Connected(r.Node) {
		return pb
	}
	cost := s.deps.Probes.Cost(r.ID, s.deps.Now())
	if cost.AttemptsPerMinute >= 0 {
		pb.AttemptsPerMinute = &cost.AttemptsPerMinute
	}
	if cost.CPU >= 0 {
		pb.CpuPerAttempt = durationpb.New(cost.CPU)
	}
	if minute := cost.PerMinute(); minute >= 0 {
		pb.CpuPerMinute = durationpb.New(minute)
		if pb.GetLimitMilliCpu() > 0 {
			share := minute.Minutes() * 1000 / float64(pb.GetLimitMilliCpu())
			pb.LimitShare = &share
		}
	}
	return pb
}
