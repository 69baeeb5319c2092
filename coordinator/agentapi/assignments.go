package agentapi

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// sendPods sends an agent its assignments, the restart limiter's decisions for those pods, and the
// images to pull in advance.
func (d *Dispatch) sendPods(stream connectStream, s *session, full bool) error {
	v := d.deps.Cache.View()
	if full {
		if err := d.waitIndexed(s.ctx, v.Revision()); err != nil {
			return err
		}
	}
	pods, err := d.sendAssignments(stream, s, v, full)
	if err != nil {
		return err
	}
	if err := d.sendRestartPermits(stream, s, v, pods); err != nil {
		return err
	}
	if err := d.announceDeadEndpoints(stream, s); err != nil {
		return err
	}
	return d.sendStandbyImages(stream, s)
}

// sendAssignments sends the changes to the node's pods, or all pods if full is true. It returns the
// node's pods, sorted by UID.
func (d *Dispatch) sendAssignments(stream connectStream, s *session, v *store.View, full bool) ([]fleet.Pod, error) {
	// After a restore from a snapshot, some pods are left out of the assignments for a while, and
	// the agent is told to keep their data. Read the state of this recovery before the pods,
	// because the recovery may end between the two reads. In the other order, the message could
	// leave a pod out and also allow the agent to delete that pod's data.
	var spare, retain bool
	if d.deps.Restored != nil {
		spare = d.deps.Restored.SpareOthers(v)
		_, retain = d.deps.Restored.Pending(v)
	}
	pods := d.assigned(s, v)
	slices.SortFunc(pods, func(a, b fleet.Pod) int { return strings.Compare(a.UID, b.UID) })
	// ConfigMaps and Secrets must arrive before the pods that use them.
	if err := d.sendConfigs(stream, s, v, pods, full); err != nil {
		return nil, err
	}
	now := make(map[string]bool, len(pods))
	agentHas := slices.Sorted(slices.Values(s.known.GetPods()))
	var set []*agentv1.Assignment
	var fresh []fleet.Pod
	for i := range pods {
		p := &pods[i]
		now[p.UID] = true
		is := sentPod{name: p.Key(), epoch: p.Epoch, revision: p.PodRevision, stop: p.Stop != nil, ending: p.Stop != nil || p.Deleting()}
		was, known := s.sent[p.UID]
		volumes, claimRevisions := d.volumesOf(v, s, p)
		if known {
			is.handle = was.handle
		}
		is.accountRevision = p.AccountRevision
		is.claimRevisions = claimRevisions
		unchanged := known && *was == is
		if unchanged || d.draining(s, p) {
			continue
		}
		if !known || was.epoch != is.epoch {
			d.declare(p)
			s.mu.Lock()
			if known {
				s.handles.undeclare(p.UID, was.epoch)
			}
			is.handle = s.handles.declare(p, d.deps.Probes)
			s.mu.Unlock()
			fresh = append(fresh, *p)
		}
		s.sent[p.UID] = new(is)
		a := assignment(p, is.handle)
		a.Volumes = wire.AssignedVolumesToProto(volumes)
		a.PodDigest = wire.Digest(p.UID, p.PodRevision, p.AccountRevision, d.origin)
		if _, ok := slices.BinarySearch(agentHas, a.GetPodDigest()); ok {
			d.addDigests(a, s, p)
		} else {
			a.Pod = wire.PodToProto(p.Pod)
			a.Pod.Meta.Revision = p.PodRevision
		}
		// A pod with restartPolicy Never must not run twice, so tell the agent if it may have
		// started before. The stored status may not show the start if the agent has lost its data
		// directory, or if the binding was restored from a snapshot.
		a.MayHaveStarted = p.RunsOnce() && (p.Started() || p.BoundToOther(s.incarnation.DataDirID) || p.Epoch <= d.cfg.Generation)
		_, a.LimitRestarts = d.deps.Restarts.Permit(v, p)
		set = append(set, a)
	}
	var removed []*agentv1.PodRef
	for uid, was := range s.sent {
		if !now[uid] {
			removed = append(removed, &agentv1.PodRef{Uid: uid, Epoch: was.epoch})
			delete(s.sent, uid)
			s.mu.Lock()
			s.handles.undeclare(uid, was.epoch)
			s.mu.Unlock()
			d.deps.Probes.Forget(uid, was.epoch)
		}
	}
	released := d.released.Load().on(s.node)
	if !full && len(set)+len(removed) == 0 && spare == s.sentSpare && retain == s.sentRetain && slices.Equal(released, s.sentReleased) {
		return pods, nil
	}
	s.sentSpare = spare
	s.sentRetain = retain
	s.sentReleased = released
	same := func(a *agentv1.Assignment) *agentv1.Assignment { return a }
	err := wire.SendChunks(set, removed, same, func(chunk []*agentv1.Assignment, removed []*agentv1.PodRef, more bool) error {
		m := &agentv1.Assignments{
			Revision: v.Revision(), Full: full, Assignments: chunk, Removed: removed, More: more, SpareOthers: spare, RetainData: retain,
			ReleasedVolumes: released,
		}
		return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Assignments{Assignments: m}})
	})
	if err != nil {
		return nil, err
	}
	for i := range fresh {
		d.deps.Delivered(fresh[i].UID, fresh[i].Epoch)
	}
	return pods, nil
}

// addDigests adds the digests of a pod's stored status and probe verdicts to its assignment. A
// reconnecting agent compares them with its own state. An earlier session of the node can't change
// the stored status afterwards. Its writes require the node's old lease record, which the new
// session has replaced.
func (d *Dispatch) addDigests(a *agentv1.Assignment, s *session, p *fleet.Pod) {
	if status := p.Current(); status != nil {
		a.StatusDigest = wire.StatusDigest(status)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if of, _ := s.handles.find(a.GetFirstProbeHandle(), nil); of != nil {
		a.VerdictDigests = d.deps.Probes.Digests(of.probes)
	}
}

// assignment returns a pod's assignment without the pod itself.
func assignment(p *fleet.Pod, handle uint32) *agentv1.Assignment {
	a := &agentv1.Assignment{
		Epoch: p.Epoch, Class: wire.FailoverClassToProto(p.Binding.Class), FirstProbeHandle: handle,
		Failover: p.Binding.Cause != spec.CauseScheduled, Restored: p.Binding.Cause == spec.CauseRestored,
	}
	if p.Stop != nil {
		a.Stop, a.StopReason = true, wire.Enum[musterv1.StopReason](p.Stop.Reason)
	}
	if r := p.Reported; p.Spec.ActiveDeadline > 0 && r != nil && r.UID == p.UID && !r.Status.StartTime.IsZero() {
		a.StartTime = timestamppb.New(r.Status.StartTime)
	}
	switch now := p.Current(); {
	case now != nil:
		a.Finished = now.Status.Phase.Final()
	case p.Reported != nil: // carry over the restart counts from an earlier binding
		a.Restarts = map[string]int32{}
		for _, c := range slices.Concat(p.Reported.Status.InitContainers, p.Reported.Status.Containers) {
			a.Restarts[c.Name] = c.Restarts
		}
	}
	return a
}

// assigned returns the pods that the session's node should run, according to v. It considers only
// the pods in the index d.byNode and the pods already sent to the agent. The index may be older
// than v, so the caller must call waitIndexed before a full sync.
func (d *Dispatch) assigned(s *session, v *store.View) []fleet.Pod {
	names := map[spec.ObjectName]bool{}
	for _, was := range s.sent {
		names[was.name] = true
	}
	d.mu.Lock()
	maps.Copy(names, d.byNode[s.node])
	d.mu.Unlock()
	pods := make([]fleet.Pod, 0, len(names))
	for n := range names {
		if p, ok := fleet.LookupPod(v, n); ok && p.Node() == s.node && d.shouldRun(v, &p) {
			withheld := p.Withheld(s.incarnation.DataDirID) && !p.Deleting()
			if withheld || p.MayStillWrite(s.incarnation.DataDirID) {
				// The pod was bound to a previous agent of the node, and may still run there. Skip
				// it, so that the current agent neither starts it nor reports it as finished.
				continue
			}
			p.InheritPullSecrets(v)
			pods = append(pods, p)
		}
	}
	return pods
}
