package agentapi

import (
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// returning is an agent of the pod network that keeps the digests of its previous session.
type returning struct {
	*agent
	known *agentv1.Digests
	pod   *agentv1.Assignment
}

// open opens the next session, and returns the parts of the state that it has received in full.
func (r *returning) open() (full []string) {
	r.w.t.Helper()
	stream, err := r.w.client.Connect(r.w.t.Context())
	if err != nil {
		r.w.t.Fatal(err)
	}
	r.stream, r.number = stream, r.number+1
	r.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: &agentv1.Hello{
		Node: "node-1", DataDirId: "i", BootId: "b", Session: r.number, Known: r.known,
		Info: &musterv1.NodeInfo{Address: "192.0.2.1", Network: musterv1.NetworkMode_NETWORK_MODE_HOST_GW},
	}}})
	r.recv()
	network := r.recv().GetNetwork()
	services := r.recv().GetServices()
	configs := r.recv().GetConfigs()
	pods := r.recv().GetAssignments()
	r.pod = pods.GetAssignments()[0]
	r.known = &agentv1.Digests{
		Network: network.GetDigest(), Services: services.GetDigest(), Configs: configs.GetDigest(), Pods: []uint64{r.pod.GetPodDigest()},
	}
	for name, part := range map[string]struct{ full, content bool }{
		"network": {network.GetFull(), len(network.GetNodes()) > 0}, "services": {services.GetFull(), len(services.GetServices()) > 0},
		"configs": {configs.GetFull(), len(configs.GetObjects()) > 0}, "pod": {r.pod.GetPod() != nil, r.pod.GetPod() != nil},
	} {
		if part.full {
			full = append(full, name)
		} else if part.content {
			r.w.t.Errorf("%s: content in an update that is not full", name)
		}
	}
	if !pods.GetFull() {
		r.w.t.Error("the assignments are not full, so they would extend no lease")
	}
	slices.Sort(full)
	return full
}

func TestReturningAgentGetsOnlyThePartsThatHaveChanged(t *testing.T) {
	w := serve(t)
	name := spec.ObjectName{Namespace: "default", Name: "web"}
	settings := store.Key{Family: store.ConfigMaps, Namespace: "default", Name: "settings"}
	w.bind("web", "node-1")
	stored, _, _ := store.Get[*spec.Pod](w.cache.View(), store.PodKey(name))
	pod := *stored.Clone()
	pod.Spec.Containers = []spec.Container{{Name: "c", EnvFrom: []spec.EnvFrom{{Kind: spec.KindConfigMap, Name: "settings"}}}}
	w.put(store.PodKey(name), &pod)
	w.put(settings, &spec.ConfigMap{})
	w.service("a", "a")
	w.member("node-2", "192.0.2.2", "10.77.2.0/24")
	// await waits until the table of endpoints has seen the change.
	await := func(service string, exists bool) {
		for (w.endpoints.Route(spec.ObjectName{Namespace: "default", Name: service}) != nil) != exists {
			time.Sleep(time.Millisecond)
		}
	}
	await("a", true)
	r := &returning{agent: &agent{w: w}}
	for _, step := range []struct {
		name   string
		change func()
		want   []string
	}{
		{"the first session", func() {}, []string{"configs", "network", "pod", "services"}},
		{"no change", func() {}, nil},
		{"a changed pod", func() { w.put(store.PodKey(name), &pod) }, []string{"pod"}},
		{"a changed ConfigMap", func() { w.put(settings, &spec.ConfigMap{}) }, []string{"configs"}},
		{"a deleted ConfigMap", func() { w.put(settings, nil) }, []string{"configs"}},
		{"a new Service", func() {
			w.service("b", "b")
			await("b", true)
		}, []string{"services"}},
		{"a deleted Service", func() {
			w.put(store.Key{Family: store.Services, Namespace: "default", Name: "a"}, nil)
			await("a", false)
		}, []string{"services"}},
		{"a node's new address", func() { w.member("node-2", "192.0.2.22", "10.77.2.0/24") }, []string{"network"}},
		{"a deleted node", func() { w.put(store.Key{Family: store.NodeInfo, Name: "node-2"}, nil) }, []string{"network"}},
	} {
		step.change()
		if err := w.d.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := r.open(); !slices.Equal(got, step.want) {
			t.Errorf("after %s: got %v in full, want %v", step.name, got, step.want)
		}
	}
}

func TestDigestsOfAnotherClusterRestoreOrVersionDoNotMatch(t *testing.T) {
	origins := map[int64]bool{}
	for _, cfg := range []Config{{}, {ClusterID: "other"}, {Generation: 7}, {Version: "0.2.0"}} {
		origins[New(cfg, Deps{}).origin] = true
	}
	if len(origins) != 4 {
		t.Errorf("%d different origins", len(origins))
	}
}

func TestReturningAgentLearnsWhatIsStoredAndConfirmsItsVerdicts(t *testing.T) {
	w := serve(t)
	status := &spec.ReportedStatus{UID: "uid-web", Epoch: w.bind("web", "node-1"), Status: spec.PodStatus{Phase: spec.PhaseRunning}}
	state := spec.ProbeState{Verdict: spec.ResultFailure, Since: time.Unix(5, 7), RunLength: 3, Reason: spec.ReasonThreshold}
	r := &returning{agent: &agent{w: w}}
	r.open()
	results := func(batch *wire.Results) {
		r.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Results{Results: wire.ResultsToProto(batch)}})
		r.report(status) // its acknowledgement shows that the results have arrived
	}
	results(&wire.Results{Changes: []wire.HandleState{{Handle: r.pod.GetFirstProbeHandle(), State: state}}})
	r.open()
	if got, want := r.pod.GetVerdictDigests(), []uint64{wire.VerdictDigest(&state), 0, 0}; !slices.Equal(got, want) ||
		r.pod.GetStatusDigest() != wire.StatusDigest(status) {
		t.Errorf("assignment %v, want the digests %v and %d", r.pod, want, wire.StatusDigest(status))
	}
	results(&wire.Results{Unchanged: []uint32{r.pod.GetFirstProbeHandle()}, RunLengths: []int32{9}})
	if row := w.probes.List(probes.Filter{})[0]; row.RunLength != 9 || row.Verdict != spec.ResultFailure || row.Stale {
		t.Errorf("row %+v", row)
	}
}
