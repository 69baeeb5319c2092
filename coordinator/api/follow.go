package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxFollowed limits the number of probe results in one message from an agent.
	maxFollowed = 256
	// rebindWait is how long WatchProbeResults waits after a pod has left its node, so that it can
	// tell the client the new node.
	// This is enough time to schedule the pod if any node fits.
	rebindWait = 3 * time.Second
)

// WatchProbeResults relays a pod's new probe results from its agent to the client. The coordinator
// does not buffer them. If the client is slow, the agent drops results and reports how many it
// dropped.
func (s *probeService) WatchProbeResults(
	req *musterv1.WatchProbeResultsRequest, stream musterv1.ProbeService_WatchProbeResultsServer,
) error {
	p, err := s.reachablePod(req.GetNamespace(), req.GetPod())
	if err != nil {
		return err
	}
	if err := checkHasProbe(&p, req.GetContainer(), req.GetKind()); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	ended := make(chan string, 1)
	go func() {
		ended <- s.waitForProbesToEnd(ctx, &p)
		cancel()
	}()
	ask := &agentv1.Ask{Question: &agentv1.Ask_Follow{Follow: &agentv1.FollowAsk{
		Uid: p.UID, Container: req.GetContainer(), Kind: req.GetKind(),
	}}}
	err = s.ask(ctx, p.Node(), ask, func(a *agentv1.AnswerRequest) error {
		f := a.GetFollowed()
		if n := len(f.GetResults()); n > maxFollowed {
			return fmt.Errorf("node %s sent %d results in one message, more than %d", p.Node(), n, maxFollowed)
		}
		return stream.Send(&musterv1.WatchProbeResultsResponse{Results: f.GetResults(), Dropped: f.GetDropped()})
	})
	cancel()
	if why := <-ended; why != "" {
		return stream.Send(&musterv1.WatchProbeResultsResponse{Ended: why})
	}
	if err == nil {
		return status.Errorf(codes.Unavailable, "node %s closed the stream unexpectedly", p.Node())
	}
	return err
}

// checkHasProbe checks that the pod has a probe of the given kind in the given container. An empty
// container name matches any container, and an unspecified kind matches any kind.
func checkHasProbe(p *fleet.Pod, container string, kind musterv1.ProbeKind) error {
	kinds := spec.ProbeKinds[:]
	if k, err := optionalKind("kind", kind); err != nil {
		return err
	} else if k != 0 {
		kinds = []spec.ProbeKind{k}
	}
	if err := checkContainer(p, "container", container); err != nil {
		return err
	}
	for _, c := range p.Spec.AllContainers() {
		selected := container == "" || container == c.Name
		if selected && slices.ContainsFunc(kinds, func(k spec.ProbeKind) bool { return c.Probe(k) != nil }) {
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

// waitForProbesToEnd waits until the pod finishes, is deleted, or is moved or assigned to its node
// again. It returns a message that explains what happened, or "" if ctx is done first.
func (s *probeService) waitForProbesToEnd(ctx context.Context, original *fleet.Pod) string {
	var timeout <-chan time.Time
	for {
		changed := s.deps.Cache.Changed()
		why, unbound := probesEnded(s.deps.Cache.View(), original)
		if why != "" {
			return why
		}
		if unbound && timeout == nil {
			timeout = time.After(rebindWait)
		}
		select {
		case <-ctx.Done():
			return ""
		case <-timeout:
			return fmt.Sprintf("pod %s has left node %s", original.Key(), original.Node())
		case <-changed:
		}
	}
}

// probesEnded explains why a pod's probes have stopped, or returns "" if they are still running. It
// compares the pod's original state with the current state in v. If the pod has no node now, it
// returns "" and sets unbound to true.
func probesEnded(v *store.View, original *fleet.Pod) (why string, unbound bool) {
	p, ok := fleet.LookupPod(v, original.Key())
	if !ok || p.UID != original.UID {
		return fmt.Sprintf("pod %s is gone", original.Key()), false
	}
	switch h := p.Current(); {
	case p.Binding == nil:
		return "", true
	case p.Node() != original.Node():
		return fmt.Sprintf("pod %s has moved from node %s to %s", original.Key(), original.Node(), p.Node()), false
	case p.Epoch != original.Epoch:
		return fmt.Sprintf("pod %s was bound to node %s again", original.Key(), p.Node()), false
	case h != nil && h.Status.Phase.Final():
		return fmt.Sprintf("pod %s has ended: %s", original.Key(), h.Status.Phase), false
	}
	return "", false
}
