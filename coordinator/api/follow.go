package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// maxFollowed limits the number of probe results in one message from an agent.
	maxFollowed = 256
	// rebindWait is how long to wait for the new node of an unbound pod. Scheduling takes less time if any node fits.
	rebindWait = 3 * time.Second
)

// WatchProbeResults relays a pod's new probe results from its agent. The coordinator buffers nothing. If the client is slow, the
// agent drops results and reports their number.
func (s *probeService) WatchProbeResults(req *musterv1.WatchProbeResultsRequest, stream musterv1.ProbeService_WatchProbeResultsServer) error {
	p, err := s.held(req.GetNamespace(), req.GetPod())
	if err != nil {
		return err
	}
	if err := followable(&p, req.GetContainer(), req.GetKind()); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	over := make(chan string, 1)
	go func() {
		over <- s.untilOver(ctx, &p)
		cancel()
	}()
	ask := &agentv1.Ask{Question: &agentv1.Ask_Follow{Follow: &agentv1.FollowAsk{Uid: p.UID, Container: req.GetContainer(), Kind: req.GetKind()}}}
	err = s.deps.Sessions.Ask(ctx, p.Node(), ask, func(a *agentv1.AnswerRequest) error {
		if e := a.GetError(); e != nil {
			return answered(e)
		}
		f := a.GetFollowed()
		if n := len(f.GetResults()); n > maxFollowed {
			return fmt.Errorf("node %s sent %d results in one message, more than %d", p.Node(), n, maxFollowed)
		}
		return stream.Send(&musterv1.WatchProbeResultsResponse{Results: f.GetResults(), Dropped: f.GetDropped()})
	})
	cancel()
	if why := <-over; why != "" {
		return stream.Send(&musterv1.WatchProbeResultsResponse{Ended: why})
	}
	if err == nil {
		return status.Errorf(codes.Unavailable, "node %s closed the stream unexpectedly", p.Node())
	}
	return err
}

// checkHasProbe returns an error unless the pod has a matching probe. An empty container or kind matches all.
func followable(p *fleet.Pod, container string, kind musterv1.ProbeKind) error {
	kinds := spec.ProbeKinds[:]
	if kind != musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED {
		k, err := wire.ProbeKindFromProto(kind)
		if err != nil {
			return invalid("kind", err.Error())
		}
		kinds = []spec.ProbeKind{k}
	}
	if container != "" && p.Spec.Container(container) == nil {
		var have []string
		for _, c := range p.Spec.AllContainers() {
			have = append(have, c.Name)
		}
		return invalid("container", fmt.Sprintf("pod %s has no container %q, it has %v", p.Key(), container, have))
	}
	for _, c := range p.Spec.AllContainers() {
		if (container == "" || container == c.Name) && slices.ContainsFunc(kinds, func(k spec.ProbeKind) bool { return c.Probe(k) != nil }) {
			return nil
		}
	}
	what := "probe"
	if len(kinds) == 1 {
		what = kinds[0].String() + " probe"
	}
	if container != "" {
		what += " in container " + container
	}
	return invalid("pod", fmt.Sprintf("pod %s has no %s: there is nothing to follow", p.Key(), what))
}

// waitForProbesToEnd waits until the pod finishes or leaves its binding, and returns the reason. It returns "" if ctx ends first.
func (s *probeService) untilOver(ctx context.Context, was *fleet.Pod) string {
	var patience <-chan time.Time
	for {
		changed := s.deps.Cache.Changed()
		why, left := over(s.deps.Cache.View(), was)
		if why != "" {
			return why
		}
		if left && patience == nil {
			patience = time.After(rebindWait)
		}
		select {
		case <-ctx.Done():
			return ""
		case <-patience:
			return fmt.Sprintf("pod %s has left node %s", was.Key(), was.Node())
		case <-changed:
		}
	}
}

// probesEnded returns the reason why the probes of the original binding have stopped, or "". If the pod currently has no node, it
// sets unbound instead.
func over(v *store.View, was *fleet.Pod) (why string, left bool) {
	p, ok := fleet.LookupPod(v, was.Key())
	if !ok || p.UID != was.UID {
		return fmt.Sprintf("pod %s is gone", was.Key()), false
	}
	switch h := p.Current(); {
	case p.Binding == nil:
		return "", true
	case p.Node() != was.Node():
		return fmt.Sprintf("pod %s has moved from node %s to %s", was.Key(), was.Node(), p.Node()), false
	case p.Epoch != was.Epoch:
		return fmt.Sprintf("pod %s was bound to node %s again", was.Key(), p.Node()), false
	case h != nil && h.Status.Phase.Final():
		return fmt.Sprintf("pod %s has ended: %s", was.Key(), h.Status.Phase), false
	}
	return "", false
}
