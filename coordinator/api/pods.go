package api

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type podService struct {
	musterv1.UnimplementedPodServiceServer
	*API
}

// podToProto returns a pod as clients see it, with its status and binding.
func podToProto(v *store.View, p *fleet.Pod) *musterv1.Pod {
	shown := *p.Pod
	shown.Revision = p.Revision
	pb := wire.PodToProto(&shown)
	status := fleet.PodStatus(v, p)
	pb.Status = wire.PodStatusToProto(&status)
	pb.Node, pb.Epoch = p.Node(), p.Epoch
	class := p.FailoverClass()
	if p.Binding != nil {
		class = p.Binding.Class
	}
	pb.FailoverClass = wire.FailoverClassToProto(class)
	return pb
}

func podSortKey(p *fleet.Pod) string { return ordered.Key(p.Namespace, p.Name) }

func listedPod(v *store.View, name spec.ObjectName) (*fleet.Pod, bool) {
	p, ok := fleet.LookupPod(v, name)
	return &p, ok
}

// lookupPod returns the pod with the given namespace and name, and the view of the cache in which
// it was found.
func (a *API) lookupPod(namespace, name string) (fleet.Pod, *store.View, error) {
	n, err := objectName(namespace, name)
	v := a.deps.Cache.View()
	p, ok := fleet.LookupPod(v, n)
	if err == nil && !ok {
		err = notFound("pod", n)
	}
	return p, v, err
}

// checkContainer returns a field error if the pod has no container with the given name. An empty
// name is accepted.
func checkContainer(p *fleet.Pod, field, name string) error {
	if name == "" || p.Spec.Container(name) != nil {
		return nil
	}
	var names []string
	for _, c := range p.Spec.AllContainers() {
		names = append(names, c.Name)
	}
	return invalid(field, fmt.Sprintf("pod %s has no container %q, it has %v", p.Key(), name, names))
}

func (s *podService) get(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	p, v, err := s.lookupPod(req.Namespace, req.Name)
	if err != nil {
		return resp, err
	}
	return kind.Response{Object: podToProto(v, &p)}, nil
}

// podMatcher returns a function that reports whether a pod matches the request's filter.
func podMatcher(req kind.Request) (func(*fleet.Pod) bool, error) {
	match, err := metaMatcher(req)
	return func(p *fleet.Pod) bool { return (req.Node == "" || req.Node == p.Node()) && match(&p.Meta) }, err
}

func (s *podService) list(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	match, err := podMatcher(req)
	if err != nil {
		return resp, err
	}
	p, err := parsePaging(req.PageSize, req.PageToken)
	if err != nil {
		return resp, err
	}
	pods, v := s.orders.pods.scan(p.remaining(req.Namespace, req.Name), match)
	resp.Revision = v.Revision()
	resp.Objects, resp.NextPageToken = page(p, pods, func(pod *fleet.Pod) kind.Message { return podToProto(v, pod) })
	return resp, nil
}

func (s *podService) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	match, err := podMatcher(req)
	if err != nil {
		return err
	}
	return watcher{
		kind:     kind.Pod,
		families: append([]store.Family{store.NodeStatus}, fleet.PodFamilies...),
		all: func() (names []spec.ObjectName) {
			pods, _ := s.orders.pods.scan(ordered.Range{Prefix: ordered.Prefix(req.Namespace)}, match)
			for _, p := range pods {
				names = append(names, p.Key())
			}
			return names
		},
		affected: func(v *store.View, c store.Change, known sentObjects) []spec.ObjectName {
			if c.Key.Family != store.NodeStatus || known == nil {
				return affectedPods(v, c)
			}
			// A node's status has changed. This cannot make additional pods match the filter, so
			// check only the pods that the client already has.
			var names []spec.ObjectName
			for name, p := range known {
				if p.object.(*musterv1.Pod).GetNode() == c.Key.Name {
					names = append(names, name.Value())
				}
			}
			return names
		},
		lookup: func(v *store.View, name spec.ObjectName, _ time.Time) *version {
			p, ok := fleet.LookupPod(v, name)
			if !ok || !match(&p) {
				return nil
			}
			return s.versions[kind.Pod].get(name, freshness{revision: v.Revision()}, func() kind.Message { return podToProto(v, &p) })
		},
	}.run(ctx, s.deps.Cache, req, paced(ctx, s.deps.AgentsReturning, send))
}

// affectedPods returns the pods that may be affected by the change c. A change of a node's verdict
// affects the status of all pods on that node.
func affectedPods(v *store.View, c store.Change) []spec.ObjectName {
	if _, _, old := c.Key.OldBinding(); old {
		return nil
	}
	switch {
	case fleet.IsPodRecord(c.Key):
		return []spec.ObjectName{{Namespace: c.Key.Namespace, Name: c.Key.Name}}
	case c.Key.Family == store.NodeStatus:
		var names []spec.ObjectName
		for rec := range v.All(store.Bindings) {
			if rec.Value.(*spec.Binding).Node == c.Key.Name {
				names = append(names, rec.Key.ObjectName())
			}
		}
		return names
	}
	return nil
}

// pods returns the implementation of Create and Update for pods. The other methods are implemented
// by podService.
func (a *API) pods() *resource {
	return &resource{API: a, kind: kind.Pod, beforeWrite: a.preparePod, afterWrite: a.completePodResponse}
}

// preparePod warns if a new pod fits on no node. It also handles an update that sets nodeName to
// the node on which the scheduler has already placed the pod. Kubernetes accepts such an update, so
// preparePod clears nodeName and warns, and the update succeeds.
func (a *API) preparePod(req kind.Request, old, object spec.Object, resp *kind.Response) {
	pod := object.(*spec.Pod)
	if old == nil && !req.ValidateOnly {
		a.warnOfMissingAccount(pod, resp)
		if why := a.deps.Leader.Explain(pod); why != "" {
			resp.Warnings = append(resp.Warnings, why)
		}
	} else if old != nil && pod.Spec.NodeName != "" {
		if p, ok := fleet.LookupPod(a.deps.Cache.View(), pod.Key()); ok && p.Spec.NodeName == "" && p.Node() == pod.Spec.NodeName {
			pod.Spec.NodeName = ""
			resp.Warnings = append(resp.Warnings, "spec.nodeName: ignored: the pod is on that node, but can still move; "+
				"to keep it there, delete it and apply it again")
		}
	}
}

// warnOfMissingAccount warns if a pod names a ServiceAccount that does not exist. Kubernetes would
// refuse such a pod. A dry run does not warn, because the account may be in the same file, and a
// dry run does not store it.
func (a *API) warnOfMissingAccount(pod *spec.Pod, resp *kind.Response) {
	key := store.Key{Family: store.ServiceAccounts, Namespace: pod.Namespace, Name: pod.Spec.ServiceAccount()}
	if _, _, ok := store.Get[*spec.ServiceAccount](a.deps.Cache.View(), key); !ok && key.Name != "default" {
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("serviceAccountName: %q does not exist yet, so it gives no pull secrets", key.Name))
	}
}

// completePodResponse adds the pod's status and node to the response of a write. For a dry run of a
// new pod, it adds the node that the scheduler would choose. If no node fits, it appends the reason
// as the last warning.
func (a *API) completePodResponse(req kind.Request, old, object spec.Object, resp *kind.Response) {
	pod := object.(*spec.Pod)
	v := a.deps.Cache.View()
	p, ok := fleet.LookupPod(v, pod.Key())
	if ok && !req.ValidateOnly {
		resp.Object = podToProto(v, &p)
	}
	if old == nil && req.ValidateOnly {
		node, why := a.deps.Leader.DryRun(pod)
		resp.Object.(*musterv1.Pod).Node = node
		if why != "" {
			resp.Warnings = append(resp.Warnings, why)
		}
	}
	if ok && old != nil && p.Binding != nil && p.Binding.Class != spec.Fenced &&
		pod.FailoverClass() == spec.Fenced && old.(*spec.Pod).FailoverClass() != spec.Fenced {
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("the running instance is still %s: if its node is lost, you must move it yourself; "+
			"\"muster move %s -n %s\" starts it elsewhere as fenced", p.Binding.Class, pod.Name, pod.Namespace))
	}
}

func (s *podService) DeletePod(ctx context.Context, req *musterv1.DeletePodRequest) (*musterv1.DeletePodResponse, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	pod, err := retryOnConflict(func() (*spec.Pod, error) { return s.markDeleted(ctx, name, req) })
	if err != nil {
		return nil, err
	}
	if req.GetAllowSecondCopy() {
		if _, err := retryOnConflict(func() (any, error) { return nil, s.deps.Leader.Forget(ctx, name) }); err != nil {
			return nil, err
		}
	}
	return &musterv1.DeletePodResponse{Pod: wire.PodToProto(pod)}, nil
}

// markDeleted sets a pod's deletion time. If the pod is already being deleted, the request can only
// shorten the grace period.
func (s *podService) markDeleted(ctx context.Context, name spec.ObjectName, req *musterv1.DeletePodRequest) (*spec.Pod, error) {
	stored, revision, err := s.pods().read(ctx, name, req.GetUid())
	if err != nil {
		return nil, err
	}
	old := stored.(*spec.Pod)
	grace := old.Spec.TerminationGrace
	if g := req.GetGrace(); g != nil {
		grace = g.AsDuration()
		if grace < 0 {
			return nil, invalid("grace", "must be greater than or equal to 0")
		}
	}
	if old.Deleting() && grace >= old.DeleteGrace {
		return old, nil
	}
	pod := old.Clone()
	pod.DeleteGrace = grace
	if !old.Deleting() {
		pod.DeleteTime = s.deps.Now()
	}
	_, err = s.commit(ctx, revision, store.Write{Key: store.PodKey(name), Value: pod})
	return pod, err
}

func (s *podService) MovePod(ctx context.Context, req *musterv1.MovePodRequest) (*musterv1.MovePodResponse, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	if err := s.deps.Leader.Move(ctx, name, req.GetAcceptRisk()); err != nil {
		return nil, err
	}
	v := s.deps.Cache.View()
	p, ok := fleet.LookupPod(v, name)
	if !ok {
		return nil, notFound("pod", name)
	}
	return &musterv1.MovePodResponse{Pod: podToProto(v, &p)}, nil
}

// reachablePod looks up a pod. It returns leader.ErrNotBound if the pod has no node, and
// ErrNodeUnreachable if the node's agent is not connected.
func (a *API) reachablePod(namespace, name string) (fleet.Pod, error) {
	p, _, err := a.lookupPod(namespace, name)
	switch {
	case err != nil:
	case p.Binding == nil:
		err = fmt.Errorf("pod %s %w", p.Key(), leader.ErrNotBound)
	case !a.deps.Sessions.Connected(p.Node()):
		err = fmt.Errorf("pod %s on node %q: %w", p.Key(), p.Node(), ErrNodeUnreachable)
	}
	return p, err
}

func (s *podService) ReadPodLogs(req *musterv1.ReadPodLogsRequest, stream musterv1.PodService_ReadPodLogsServer) error {
	p, err := s.reachablePod(req.GetNamespace(), req.GetName())
	if err != nil {
		return err
	}
	container := req.GetContainer()
	if container == "" {
		if len(p.Spec.Containers) != 1 {
			return invalid("container", fmt.Sprintf("the pod has %d containers: choose one with -c", len(p.Spec.Containers)))
		}
		container = p.Spec.Containers[0].Name
	}
	ask := &agentv1.Ask{Question: &agentv1.Ask_Logs{Logs: &agentv1.LogsAsk{
		Uid: p.UID, Container: container, Previous: req.GetPrevious(), Follow: req.GetFollow(),
		Tail: req.Tail, Since: req.GetSince(), Timestamps: req.GetTimestamps(),
	}}}
	return s.ask(stream.Context(), p.Node(), ask, func(a *agentv1.AnswerRequest) error {
		if len(a.GetData()) == 0 {
			return nil
		}
		return stream.Send(&musterv1.ReadPodLogsResponse{Data: a.GetData()})
	})
}
