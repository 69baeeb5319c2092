package session

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// received is the data that the agent keeps from earlier sessions. The agent sends digests of it in
// Hello, so that the coordinator can skip what has not changed.
type received struct {
	pods map[string]receivedPod // by UID
	// epochs has the epoch of each assigned pod, by UID. Unlike pods, it includes those that the
	// agent can't read.
	epochs  map[string]int64
	network networkParts
	// services is the digest of the received Services. configs is the digest of the received
	// ConfigMaps and Secrets. The objects themselves are stored in the components that use them.
	services, configs uint64
}

type receivedPod struct {
	digest uint64
	pod    *spec.Pod
}

func (r *received) digests() *agentv1.Digests {
	d := &agentv1.Digests{Network: r.network.digest, Services: r.services, Configs: r.configs}
	for _, p := range r.pods {
		d.Pods = append(d.Pods, p.digest)
	}
	return d
}

// receive dispatches the coordinator's messages until the stream ends.
func (o *connection) receive(ctx context.Context, synced chan struct{}, watchdog *time.Timer) error {
	var set runner.Assignments
	known := map[uint64]*spec.Pod{}
	for _, p := range o.received.pods {
		known[p.digest] = p.pod
	}
	parts := &o.received.network
	parts.open = false
	var services spec.ServiceUpdate
	var configs podconfig.ConfigUpdate
	for {
		m, err := o.stream.Recv()
		if err != nil {
			return err
		}
		switch m := m.GetMessage().(type) {
		case *agentv1.ConnectResponse_Assignments:
			if err := o.gather(&set, m.Assignments, known); err != nil {
				return err
			}
			if m.Assignments.GetMore() {
				continue
			}
			o.deps.Pods.Assign(set)
			if set.Full {
				watchdog.Stop()
				known = nil
				o.mu.Lock()
				o.synced = true
				o.mu.Unlock()
				close(synced)
			}
			set = runner.Assignments{}
			wake.Notify(o.assigned)
		case *agentv1.ConnectResponse_Network:
			whole, dropped, err := parts.gather(m.Network)
			if err != nil {
				return err
			}
			if dropped != nil {
				o.deps.Log.Warn("an invalid entry of the network is dropped", "err", dropped)
			}
			if whole && o.cfg.Network != nil {
				o.cfg.Network(parts.network())
			}
		case *agentv1.ConnectResponse_Services:
			if o.cfg.Services == nil {
				continue
			}
			mergeServices(&services, m.Services)
			if !m.Services.GetMore() {
				o.cfg.Services(services)
				services = spec.ServiceUpdate{}
				o.received.services = m.Services.GetDigest()
			}
		case *agentv1.ConnectResponse_Configs:
			mergeConfigs(&configs, m.Configs)
			if !m.Configs.GetMore() {
				o.deps.Pods.Configure(configs)
				configs = podconfig.ConfigUpdate{}
				o.received.configs = m.Configs.GetDigest()
			}
		case *agentv1.ConnectResponse_RestartPermits:
			permits, err := wire.RestartPermitsFromProto(m.RestartPermits)
			if err != nil {
				o.deps.Log.Warn("an invalid restart permit is dropped", "err", err)
			}
			o.deps.Pods.SetRestartPermits(permits)
		case *agentv1.ConnectResponse_StandbyImages:
			o.setStandbyImages(m.StandbyImages)
		case *agentv1.ConnectResponse_DeadEndpointsChanged:
			o.announceDeadEndpoints(ctx, m.DeadEndpointsChanged.GetRevision())
		case *agentv1.ConnectResponse_StatusAck:
			o.deps.Pods.Acked(podRefs(m.StatusAck.GetCommitted()), podRefs(m.StatusAck.GetNotYours()))
		case *agentv1.ConnectResponse_Ask:
			// The number of these goroutines needs no limit here, because the coordinator limits
			// its concurrent requests.
			go o.serveRequest(ctx, m.Ask)
		}
	}
}

func podRefs(pbs []*agentv1.PodRef) []container.PodRef {
	out := make([]container.PodRef, len(pbs))
	for i, pb := range pbs {
		out[i] = container.PodRef{UID: pb.GetUid(), Epoch: pb.GetEpoch()}
	}
	return out
}

// gather adds the assignments from one message to *set. The coordinator may split an update into
// several messages. gather also records the number that identifies each probe on the wire. The map
// named known has the pods from earlier sessions, by digest. For such a pod, the coordinator may
// send only the digest.
func (o *connection) gather(set *runner.Assignments, pb *agentv1.Assignments, known map[uint64]*spec.Pod) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if pb.GetFull() && o.synced {
		return errors.New("a second full sync in one session")
	}
	beginsFullSync := pb.GetFull() && !set.Full
	if beginsFullSync || o.received.pods == nil {
		o.received.pods = map[string]receivedPod{}
		o.received.epochs = map[string]int64{}
	}
	set.Session = o.number
	set.Full = pb.GetFull()
	set.SpareOthers = pb.GetSpareOthers()
	set.RetainData = pb.GetRetainData()
	set.ReleasedVolumes = pb.GetReleasedVolumes()
	set.Removed = append(set.Removed, podRefs(pb.GetRemoved())...)
	for _, gone := range pb.GetRemoved() {
		maps.DeleteFunc(o.handles, func(id spec.ProbeID, _ uint32) bool { return id.PodUID == gone.GetUid() })
		delete(o.received.pods, gone.GetUid())
		delete(o.received.epochs, gone.GetUid())
	}
	for _, a := range pb.GetAssignments() {
		pod, podErr := assignedPod(a, known)
		if pod == nil {
			return errors.New("an assignment has neither the pod nor a digest from Hello")
		}
		o.received.pods[pod.UID] = receivedPod{a.GetPodDigest(), pod}
		o.received.epochs[pod.UID] = a.GetEpoch()
		if podErr != nil {
			// Don't offer this pod's digest to the next session, which would take the pod for
			// valid.
			delete(o.received.pods, pod.UID)
		}
		class, classErr := wire.FailoverClassFromProto(a.GetClass())
		if classErr != nil {
			class = spec.Fenced
		}
		set.Assigned = append(set.Assigned, runner.Assignment{
			Pod: pod, Epoch: a.GetEpoch(), Class: class, Stop: a.GetStop(), StopReason: wire.Text(a.GetStopReason()), Restarts: a.GetRestarts(),
			LimitRestarts: a.GetLimitRestarts(), Finished: a.GetFinished(), MayHaveStarted: a.GetMayHaveStarted(), Failover: a.GetFailover(),
			Restored: a.GetRestored(), Volumes: wire.AssignedVolumesFromProto(a.GetVolumes()), Unreadable: cmp.Or(podErr, classErr),
		})
		if start := a.GetStartTime(); start != nil {
			set.Assigned[len(set.Assigned)-1].StartTime = start.AsTime()
		}
		handle := a.GetFirstProbeHandle()
		if a.GetPod() == nil {
			o.storedStatuses[pod.UID] = a.GetStatusDigest()
			for i, digest := range a.GetVerdictDigests() {
				o.storedVerdicts[handle+uint32(i)] = digest //nolint:gosec // a pod has few probes
			}
		}
		for _, c := range pod.Spec.AllContainers() {
			for _, kind := range spec.ProbeKinds {
				o.handles[spec.ProbeID{PodUID: pod.UID, Container: c.Name, Kind: kind}] = handle
				handle++
			}
		}
	}
	return nil
}

// assignedPod returns the pod of an assignment, or nil if the assignment has only an unknown
// digest. If the pod has a value that this agent can't read, the result is an error and a pod
// without that value.
func assignedPod(a *agentv1.Assignment, known map[uint64]*spec.Pod) (*spec.Pod, error) {
	if a.GetPod() == nil {
		return known[a.GetPodDigest()], nil
	}
	pod, err := wire.PodFromProto(a.GetPod())
	if err != nil {
		pod, _ = wire.PodFromProto(wire.WithoutUnknownEnums(a.GetPod()))
	}
	return pod, err
}

// mergeServices adds the Services from one message to the update u. An update may be split into
// several messages. The agent trusts the coordinator to limit the total size.
func mergeServices(u *spec.ServiceUpdate, pb *agentv1.Services) {
	if u.Services == nil {
		u.Services = map[spec.ObjectName]*spec.ServiceRoute{}
	}
	u.Full = pb.GetFull()
	u.CIDR, _ = netip.ParsePrefix(pb.GetCidr()) // ignore the error, because the coordinator has validated the CIDR
	for _, s := range pb.GetServices() {
		name, route := wire.NamedServiceFromProto(s)
		u.Services[name] = route
	}
	for _, k := range pb.GetRemoved() {
		u.Services[spec.ObjectName{Namespace: k.GetNamespace(), Name: k.GetName()}] = nil
	}
}

// mergeConfigs adds the ConfigMaps and Secrets from one message to the update u. An update may be
// split into several messages.
func mergeConfigs(u *podconfig.ConfigUpdate, pb *agentv1.Configs) {
	if u.Values == nil {
		u.Values = map[spec.ConfigKey]map[string][]byte{}
	}
	u.Full = pb.GetFull()
	for _, k := range pb.GetRemoved() {
		u.Removed = append(u.Removed, wire.ConfigKeyFromProto(k))
	}
	for _, o := range pb.GetObjects() {
		values := o.GetData()
		if values == nil {
			values = map[string][]byte{} // nil would mean that the object does not exist
		}
		u.Values[wire.ConfigKeyFromProto(o.GetKey())] = values
	}
}
