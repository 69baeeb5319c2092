package objects

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// aCluster starts a cluster with two nodes, three pods, a Deployment, and some events and probes.
func aCluster(t testing.TB) *cluster {
	f := newCluster(t)
	f.setNode(readyNode())
	f.setNode(lostNode())
	f.setPod(webPod("web", "n1", true))
	f.setPod(webPod("web2", "n2", false))
	other := webPod("db", "n1", true)
	other.Meta.Namespace, other.Meta.Labels = "data", map[string]string{"app": "db"}
	f.setPod(other)
	f.setDeployment(siteDeployment())
	for _, e := range []*musterv1.Event{{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "web.1"}, Type: musterv1.EventType_EVENT_TYPE_WARNING,
		Reason: "Unhealthy", Message: "Liveness probe failed:\nno",
		Involved: &musterv1.ObjectReference{Kind: "Pod", Namespace: "default", Name: "web"}, Count: 3,
		FirstTime: minutesAgo(14), LastTime: minutesAgo(11), Source: musterv1.EventSource_EVENT_SOURCE_AGENT, Node: "n1",
	}, {
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "n2.1"},
		Type: musterv1.EventType_EVENT_TYPE_NORMAL, Reason: "Lost", Message: "lost",
		Involved: &musterv1.ObjectReference{Kind: "Node", Name: "n2"}, Count: 1, LastTime: minutesAgo(11),
	}} {
		f.write(objectWrite(kind.Event, e))
	}
	set(f, &f.results, []*musterv1.ProbeAttempt{failedAttempt()})
	f.setProbes([]*musterv1.ProbeState{
		{Pod: &musterv1.ObjectReference{Namespace: "default", Name: "web", Uid: "uid-web"}, Container: "main",
			Kind: musterv1.ProbeKind_PROBE_KIND_LIVENESS, Handler: musterv1.ProbeHandler_PROBE_HANDLER_HTTP_GET, Node: "n1",
			Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE, Since: minutesAgo(13), RunLength: 4,
			Last: failedAttempt(), Period: seconds(1)},
		{Pod: &musterv1.ObjectReference{Namespace: "default", Name: "web", Uid: "uid-web"}, Container: "main",
			Kind: musterv1.ProbeKind_PROBE_KIND_READINESS, Handler: musterv1.ProbeHandler_PROBE_HANDLER_EXEC,
			Verdict: musterv1.ProbeResult_PROBE_RESULT_UNKNOWN, Since: minutesAgo(13), Period: seconds(0.2), ErroredReason: "no such file"},
	})
	f.setFailover(&musterv1.Failover{
		Id: "f1", Cause: musterv1.FailoverCause_FAILOVER_CAUSE_LOST, Class: musterv1.FailoverClass_FAILOVER_CLASS_FENCED, Namespace: "default",
		Pod: "web", Uid: "uid-web", From: "n2", To: "n1", Time: minutesAgo(12),
		Phases: &musterv1.FailoverPhases{Detect: seconds(1.5), Confirm: seconds(0.25), Fence: seconds(4), Place: seconds(0.001)},
	})
	f.write(store.Write{Key: store.Key{Family: store.Leader, Name: "leader"}, Value: &spec.Leadership{Owner: "coordinator-1"}})
	set(f, &f.frozen, "2 of 2 nodes are silent")
	set(f, &f.warnings, []string{"the disk is nearly full"})
	return f
}

func readyNode() *musterv1.Node {
	return &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: "n1", CreateTime: ago(time.Hour)},
		Info: &musterv1.NodeInfo{Isolation: musterv1.Isolation_ISOLATION_FULL, Address: "10.0.0.1", Version: "0.1.0"},
		Status: &musterv1.NodeStatus{
			Verdict: musterv1.NodeVerdict_NODE_VERDICT_READY, Member: musterv1.MemberState_MEMBER_STATE_ALIVE, Since: ago(time.Minute),
		},
		Lease: &musterv1.NodeLease{State: musterv1.LeaseState_LEASE_STATE_OPEN}}
}

func lostNode() *musterv1.Node {
	return &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: "n2", CreateTime: ago(time.Hour)}, Unschedulable: true,
		Status: &musterv1.NodeStatus{
			Verdict: musterv1.NodeVerdict_NODE_VERDICT_LOST, Member: musterv1.MemberState_MEMBER_STATE_DEAD,
			Cause: "dead in gossip, no renewals", Since: ago(time.Minute),
		},
		Lease: &musterv1.NodeLease{State: musterv1.LeaseState_LEASE_STATE_SEALED}}
}

func siteDeployment() *musterv1.Deployment {
	return &musterv1.Deployment{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "site", Uid: "uid-site", CreateTime: ago(time.Hour)},
		Spec: &musterv1.DeploymentSpec{
			Replicas: new(int32(3)), Selector: &musterv1.LabelSelector{MatchLabels: map[string]string{"app": "web"}},
			Template: &musterv1.PodTemplate{Labels: map[string]string{"app": "web"}, Spec: &musterv1.PodSpec{
				RestartPolicy: musterv1.RestartPolicy_RESTART_POLICY_ALWAYS,
				Containers:    []*musterv1.Container{{Name: "main", Command: []string{"serve"}}},
			}},
		},
		Status: &musterv1.DeploymentStatus{Replicas: 3, ReadyReplicas: 2, UpdatedReplicas: 3, AvailableReplicas: 2,
			Conditions: []*musterv1.Condition{{Type: "Available", Status: musterv1.ConditionStatus_CONDITION_STATUS_FALSE}}},
	}
}

func failedAttempt() *musterv1.ProbeAttempt {
	return &musterv1.ProbeAttempt{
		Time: timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 600e6, time.UTC)), Container: "main",
		Kind: musterv1.ProbeKind_PROBE_KIND_LIVENESS, Instance: "process://1",
		Outcome: musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE, Result: musterv1.ProbeResult_PROBE_RESULT_FAILURE, Duration: seconds(0.0012),
		Cpu: seconds(0.00005), Output: "HTTP probe failed with statuscode: 500\n<&>",
	}
}

func seconds(n float64) *durationpb.Duration {
	return durationpb.New(time.Duration(n * float64(time.Second)))
}

func ago(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(time.Now().Add(-d)) }

// minutesAgo returns the time n minutes and 5 seconds ago, so tables show an age of n minutes for
// the next 55 seconds. n must be at least 10, because tables show smaller ages with seconds.
func minutesAgo(n int) *timestamppb.Timestamp {
	return ago(time.Duration(n)*time.Minute + 5*time.Second)
}

func webPod(name, node string, ready bool) *musterv1.Pod {
	truth := map[bool]string{true: "True", false: "False"}[ready]
	return &musterv1.Pod{
		Meta: &musterv1.ObjectMeta{
			Namespace: "default", Name: name, Uid: "uid-" + name, Labels: map[string]string{"app": "web"}, CreateTime: minutesAgo(15),
		},
		Spec: &musterv1.PodSpec{Containers: []*musterv1.Container{{Name: "main", Command: []string{"serve", "--port", "8080"}}}},
		Node: node, FailoverClass: musterv1.FailoverClass_FAILOVER_CLASS_FENCED,
		Status: &musterv1.PodStatus{
			Phase: musterv1.PodPhase_POD_PHASE_RUNNING, PodIp: "127.77.1.1", HostIp: "127.0.0.1", StartTime: minutesAgo(14),
			Conditions: []*musterv1.Condition{{Type: "Ready", Status: wire.Enum[musterv1.ConditionStatus](truth), TransitionTime: minutesAgo(11)}},
			Containers: []*musterv1.ContainerStatus{{
				Name: "main", Id: "process://1", Started: true, Ready: ready, Restarts: 2,
				State: &musterv1.ContainerState{
					State: &musterv1.ContainerState_Running{Running: &musterv1.ContainerRunning{StartedAt: minutesAgo(11)}},
				},
				Last: &musterv1.ContainerState{State: &musterv1.ContainerState_Terminated{Terminated: &musterv1.ContainerTerminated{
					ExitCode: 137, Signal: 9, Reason: "Error", StartedAt: minutesAgo(14), FinishedAt: minutesAgo(12),
				}}},
			}},
		},
	}
}

// must panics if the conversion of a test's object has failed.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// write commits the writes, and waits until the API sees them. It returns their revision.
func (c *cluster) write(writes ...store.Write) int64 {
	revision, err := c.store.Commit(context.Background(), store.Txn{Then: writes})
	if err == nil {
		err = c.cache.Wait(c.t.Context(), revision)
	}
	if err != nil && c.t.Context().Err() == nil {
		c.t.Error(err)
	}
	return revision
}

// objectWrite returns the write that stores an object with its defaults. Unlike the API, it keeps
// fields such as the UID.
func objectWrite(k *kind.Kind, m kind.Message) store.Write {
	object := must(k.FromProto(m))
	if k != kind.Event {
		k.Admit(object, spec.Options{})
	}
	name := object.ObjectMeta().Key()
	return store.Write{Key: store.Key{Family: store.Family(k.Family), Namespace: name.Namespace, Name: name.Name}, Value: object}
}

// setPod stores a pod. If it has a node, setPod also stores its binding and its status, as the
// leader and the agent would.
func (c *cluster) setPod(p *musterv1.Pod) {
	pod := objectWrite(kind.Pod, p)
	name, uid := pod.Key.ObjectName(), p.GetMeta().GetUid()
	if p.GetNode() == "" {
		c.write(pod, store.Write{Key: store.BindingKey(name)})
		return
	}
	binding := &spec.Binding{UID: uid, Node: p.GetNode(), Class: must(wire.FailoverClassFromProto(p.GetFailoverClass()))}
	old, _ := fleet.LookupPod(c.cache.View(), name)
	epoch := old.Epoch
	if old.Binding == nil || !wire.Equal(old.Binding, binding) {
		epoch = c.write(pod, store.Write{Key: store.BindingKey(name), Value: binding})
	}
	reported := &spec.ReportedStatus{UID: uid, Epoch: epoch, Status: must(wire.PodStatusFromProto(p.GetStatus()))}
	c.write(pod, store.Write{Key: store.StatusKey(name), Value: reported})
}

// pod returns a stored pod, or nil.
func (c *cluster) pod(namespace, name string) *fleet.Pod {
	if p, ok := fleet.LookupPod(c.cache.View(), spec.ObjectName{Namespace: namespace, Name: name}); ok {
		return &p
	}
	return nil
}

// removePod removes a pod of the default namespace at once.
func (c *cluster) removePod(name string) {
	c.write(store.Write{Key: store.PodKey(spec.ObjectName{Namespace: "default", Name: name})})
}

func (c *cluster) setNode(n *musterv1.Node) {
	key := func(f store.Family) store.Key { return store.Key{Family: f, Name: n.GetMeta().GetName()} }
	writes := []store.Write{
		objectWrite(kind.Node, n),
		{Key: key(store.NodeStatus), Value: must(wire.NodeStatusFromProto(n.GetStatus()))},
		{Key: key(store.NodeLeases), Value: must(wire.NodeLeaseFromProto(n.GetLease()))},
	}
	if n.GetInfo() != nil {
		writes = append(writes, store.Write{Key: key(store.NodeInfo), Value: must(wire.NodeInfoFromProto(n.GetInfo()))})
	}
	c.write(writes...)
}

// node returns a stored node.
func (c *cluster) node(name string) *fleet.Node {
	n, _ := fleet.LookupNode(c.cache.View(), name)
	return &n
}

// setDeployment stores a Deployment and its status.
func (c *cluster) setDeployment(d *musterv1.Deployment) {
	w := objectWrite(kind.Deployment, d)
	w.Value = w.Value.(spec.Workload).WithStatus(nil)
	status := must(wire.DeploymentFromProto(d)).Status
	c.write(w, store.Write{Key: fleet.WorkloadKindOf(spec.KindDeployment).StatusKey(w.Key.ObjectName()), Value: &status})
}

// site returns the Deployment "site" with its status.
func (c *cluster) site() *musterv1.Deployment {
	v := c.cache.View()
	stored, _, _ := store.Get[spec.Workload](v, store.Key{Family: store.Deployments, Namespace: "default", Name: "site"})
	withStatus, _ := fleet.WorkloadKindOf(spec.KindDeployment).WithStatus(v, stored)
	return kind.Deployment.ToProto(withStatus).(*musterv1.Deployment)
}

// editSite modifies the Deployment "site".
func (c *cluster) editSite(change func(*musterv1.Deployment)) {
	d := c.site()
	change(d)
	c.setDeployment(d)
}

// addRevision makes the Deployment "site" run a command, and adds the new template to its history.
func (c *cluster) addRevision(number int64, command, cause string) {
	c.editSite(func(d *musterv1.Deployment) { d.Spec.Template.Spec.Containers[0].Command = []string{command} })
	template := must(wire.DeploymentFromProto(c.site())).Template()
	c.write(store.Write{
		Key:   store.Key{Family: store.DeployRevisions, Namespace: "default", Name: fmt.Sprint("site@", number)},
		Value: &spec.ControllerRevision{Owner: "uid-site", Revision: number, ChangeCause: cause, Template: *template},
	})
}

func (c *cluster) setFailover(f *musterv1.Failover) {
	c.write(store.Write{Key: store.Key{Family: store.Failovers, Name: f.GetId()}, Value: must(wire.FailoverFromProto(f))})
}

// setProbes sets the response to ListProbes. The states of probes come from the agents, and are not
// in the store.
func (c *cluster) setProbes(all []*musterv1.ProbeState) {
	intercept(c, func(r *musterv1.ListProbesRequest) (proto.Message, error) {
		q := r.GetFilter()
		return &musterv1.ListProbesResponse{Probes: where(all, func(p *musterv1.ProbeState) bool {
			return allows(q.GetPod(), p.GetPod().GetName()) && allows(q.GetVerdict(), p.GetVerdict()) &&
				allows(q.GetKind(), p.GetKind()) && allows(q.GetContainer(), p.GetContainer())
		})}, nil
	})
}

// allows reports whether a field of a filter matches a value. A field that is not set matches every
// value.
func allows[T comparable](filter, value T) bool { return filter == *new(T) || filter == value }

func where[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !keep(x) })
}
