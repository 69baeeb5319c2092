package agentapi

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// service creates a Service that selects the pods whose "app" label has the given value.
func (w *world) service(name, app string) {
	w.put(store.Key{Family: store.Services, Namespace: "default", Name: name}, &spec.Service{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: "svc-" + name},
		Spec: spec.ServiceSpec{
			Selector: map[string]string{"app": app}, Ports: []spec.ServicePort{
				{Name: "http", Protocol: "TCP", Port: 80, Target: spec.PortRef{Number: 8080}},
			},
		},
	})
}

// pod creates a pod with the given "app" label, binds it to node-2, and stores its status.
func (w *world) pod(name, app, ip string, ready bool) { w.podOn("node-2", name, app, ip, ready) }

func (w *world) podOn(node, name, app, ip string, ready bool) {
	n := spec.ObjectName{Namespace: "default", Name: name}
	w.put(store.PodKey(n), &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name, Labels: map[string]string{"app": app}},
		Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c", Command: []string{"true"}}}},
	})
	epoch := w.put(store.BindingKey(n), &spec.Binding{UID: "uid-" + name, Node: node, Class: spec.Fast})
	st := spec.ConditionFalse
	if ready {
		st = spec.ConditionTrue
	}
	w.put(store.StatusKey(n), &spec.ReportedStatus{UID: "uid-" + name, Epoch: epoch, Status: spec.PodStatus{
		Phase: spec.PhaseRunning, PodIP: ip, Conditions: []spec.Condition{{Type: "Ready", Status: st}},
	}})
}

func TestAgentReceivesReadyEndpointsAndChanges(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	// known contains the addresses that the agent has received for each Service.
	known := map[string]string{}
	expect := func(want map[string]string) {
		t.Helper()
		for !maps.Equal(known, want) {
			m := a.recv().GetServices()
			if m.GetFull() {
				t.Fatalf("unexpected full sync: %v", m)
			}
			for _, k := range m.GetRemoved() {
				delete(known, k.GetName())
			}
			for _, s := range m.GetServices() {
				if ports := s.GetPorts(); len(ports) != 1 || ports[0].GetPort() != 8080 {
					t.Errorf("ports %v, want the target port", ports)
				}
				var ips []string
				for _, e := range s.GetEndpoints() {
					if !e.GetReady() || e.GetPod() != "" || e.GetNode() != "node-2" || len(e.GetPorts()) != 1 || e.GetPorts()[0].GetPort() != 8080 {
						t.Errorf("unexpected endpoint %v", e)
					}
					ips = append(ips, e.GetIp())
				}
				known[s.GetKey().GetName()] = strings.Join(ips, " ")
			}
		}
	}
	w.service("web", "web")
	expect(map[string]string{"web": ""})
	w.pod("web-1", "web", "10.77.2.3", true)
	expect(map[string]string{"web": "10.77.2.3"})
	w.pod("web-2", "web", "10.77.2.4", false)
	w.pod("other", "db", "10.77.2.5", true)
	w.pod("web-3", "web", "10.77.2.6", true)
	expect(map[string]string{"web": "10.77.2.3 10.77.2.6"})
	w.pod("web-1", "web", "10.77.2.3", false)
	expect(map[string]string{"web": "10.77.2.6"})
	w.service("db", "db")
	expect(map[string]string{"web": "10.77.2.6", "db": "10.77.2.5"})
	w.put(store.Key{Family: store.Services, Namespace: "default", Name: "web"}, nil)
	expect(map[string]string{"db": "10.77.2.5"})
}

func TestOnlyAPartitionedNodeItselfReceivesItsEndpoints(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	expect := func(want ...string) {
		var got []string
		for !slices.Equal(got, want) {
			got = nil
			for _, s := range a.recv().GetServices().GetServices() {
				for _, e := range s.GetEndpoints() {
					got = append(got, e.GetNode())
				}
			}
		}
	}
	w.service("web", "web")
	w.podOn("node-1", "web-1", "web", "10.77.1.3", true)
	w.podOn("node-2", "web-2", "web", "10.77.2.3", true)
	expect("node-1", "node-2")
	for _, node := range []string{"node-1", "node-2"} {
		key := store.Key{Family: store.NodeStatus, Name: node}
		w.put(key, &spec.NodeStatus{Verdict: spec.VerdictPartitioned, Partition: "no witness reaches it"})
		expect("node-1")
		w.put(key, &spec.NodeStatus{Verdict: spec.VerdictReady})
		expect("node-1", "node-2")
	}
}

func TestNodeReceivesOnlyItsConfigsAndBeforeItsPods(t *testing.T) {
	w := serve(t)
	key := func(family store.Family, name string) store.Key {
		return store.Key{Family: family, Namespace: "default", Name: name}
	}
	meta := func(name string) spec.Meta { return spec.Meta{Namespace: "default", Name: name} }
	w.put(key(store.ConfigMaps, "cfg"), &spec.ConfigMap{Meta: meta("cfg"), Data: map[string]string{"a": "1"}})
	w.put(key(store.ConfigMaps, "unused"), &spec.ConfigMap{Meta: meta("unused")})
	w.put(key(store.Secrets, "db"), &spec.Secret{Meta: meta("db"), Data: map[string][]byte{"p": []byte("x")}})
	w.put(key(store.Secrets, "lost"), &spec.Secret{Meta: meta("lost"), Unreadable: "no key"})
	uses := func(pod, node string, names ...string) {
		n := spec.ObjectName{Namespace: "default", Name: pod}
		c := spec.Container{Name: "c", Command: []string{"true"}}
		for _, name := range names {
			kind, name, _ := strings.Cut(name, "/")
			c.EnvFrom = append(c.EnvFrom, spec.EnvFrom{Kind: kind, Name: name})
		}
		w.put(store.PodKey(n), &spec.Pod{
			Meta: spec.Meta{Namespace: "default", Name: pod, UID: "uid-" + pod}, Spec: &spec.PodSpec{Containers: []spec.Container{c}},
		})
		w.put(store.BindingKey(n), &spec.Binding{UID: "uid-" + pod, Node: node, Class: spec.Fast})
	}
	uses("here", "node-1", "ConfigMap/cfg", "Secret/lost")
	uses("there", "node-2", "Secret/db")
	a := w.connect(1)
	if a.recv().GetWelcome() == nil || !a.recv().GetServices().GetFull() {
		t.Fatal("want a welcome and a full sync of Services")
	}
	text := func(m *agentv1.Configs) string {
		var parts []string
		for _, o := range m.GetObjects() {
			parts = append(parts, wire.ConfigKeyFromProto(o.GetKey()).String()+" "+string(o.GetData()["a"])+string(o.GetData()["p"]))
		}
		for _, k := range m.GetRemoved() {
			parts = append(parts, "no "+wire.ConfigKeyFromProto(k).String())
		}
		slices.Sort(parts)
		return strings.Join(parts, ", ")
	}
	if m := a.recv().GetConfigs(); !m.GetFull() || text(m) != "ConfigMap default/cfg 1" {
		t.Fatalf("full sync contains %q", text(m))
	}
	if set := a.recv().GetAssignments(); !set.GetFull() || len(set.GetAssignments()) != 1 {
		t.Fatalf("assigned %v", set)
	}
	w.put(key(store.ConfigMaps, "unused"), &spec.ConfigMap{Meta: meta("unused"), Data: map[string]string{"a": "2"}})
	w.put(key(store.ConfigMaps, "cfg"), &spec.ConfigMap{Meta: meta("cfg"), Data: map[string]string{"a": "2"}})
	if m := a.recv().GetConfigs(); m.GetFull() || text(m) != "ConfigMap default/cfg 2" {
		t.Fatalf("received %q after a change", text(m))
	}
	uses("more", "node-1", "Secret/db")
	if m := a.recv().GetConfigs(); text(m) != "Secret default/db x" {
		t.Fatalf("received %q before a pod that uses a Secret", text(m))
	}
	if set := a.recv().GetAssignments(); len(set.GetAssignments()) != 1 {
		t.Fatalf("assigned %v", set)
	}
	w.put(key(store.ConfigMaps, "cfg"), nil)
	if m := a.recv().GetConfigs(); text(m) != "no ConfigMap default/cfg" {
		t.Fatalf("received %q after a deletion", text(m))
	}
}

func TestAssignmentMarksAPodThatHasReranked(t *testing.T) {
	for cause, want := range map[string]bool{spec.CauseScheduled: false, "web-node-1-7": true} {
		p := &fleet.Pod{Pod: &spec.Pod{Spec: &spec.PodSpec{}}, Binding: &spec.Binding{Cause: cause}}
		if got := assignment(p, 0).GetFailover(); got != want {
			t.Errorf("cause %s: failover is %v", cause, got)
		}
	}
}

func TestOneChangeAmongManyServicesSendsOneService(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	const services, changes = 5000, 100
	w := serve(t)
	for i := range 4 * services {
		app := fmt.Sprint("s", i%services)
		w.pod(fmt.Sprint("p", i), app, fmt.Sprintf("10.77.%d.%d", i/250, i%250), true)
		if i >= 3*services {
			w.service(app, app)
		}
	}
	a := w.connect(1)
	for complete := 0; complete < services; {
		complete += len(a.recv().GetServices().GetServices())
	}
	var took []time.Duration
	for i := range changes {
		start := time.Now()
		w.put(store.StatusKey(spec.ObjectName{Namespace: "default", Name: fmt.Sprint("p", i)}), nil)
		var m *agentv1.Services
		for m == nil {
			m = a.recv().GetServices()
		}
		took = append(took, time.Since(start))
		if m.GetFull() || len(m.GetServices()) != 1 || len(m.GetServices()[0].GetEndpoints()) != 3 {
			t.Fatalf("change %d: %.200v", i, m)
		}
	}
	slices.Sort(took)
	t.Logf("from the write to the agent: median %v, at most %v", took[changes/2], took[changes-1])
}

func TestPodWithoutPullSecretsIsSentWithThoseOfItsServiceAccount(t *testing.T) {
	w := serve(t)
	account := func(namespace, name string, secrets ...string) {
		a := &spec.ServiceAccount{Meta: spec.Meta{Namespace: namespace, Name: name}, ImagePullSecrets: secrets}
		w.put(store.Key{Family: store.ServiceAccounts, Namespace: namespace, Name: name}, a)
	}
	account("default", "default", "common")
	account("other", "app", "foreign")
	pods := map[string]spec.PodSpec{"plain": {}, "named": {ServiceAccountName: "app"}, "own": {ImagePullSecrets: []string{"own"}}}
	for name, s := range pods {
		s.Containers = []spec.Container{{Name: "c", Image: "app"}}
		p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name}, Spec: new(s)}
		w.put(store.PodKey(p.Key()), p)
		w.put(store.BindingKey(p.Key()), &spec.Binding{UID: p.UID, Node: "node-1", Class: spec.Fast})
	}
	a := w.connect(1)
	expect := func(want string) {
		t.Helper()
		var got []string
		for len(got) == 0 {
			for _, x := range a.recv().GetAssignments().GetAssignments() {
				got = append(got, x.GetPod().GetMeta().GetName()+"="+strings.Join(x.GetPod().GetSpec().GetImagePullSecrets(), ","))
			}
		}
		if strings.Join(got, " ") != want {
			t.Fatalf("sent %v, want %s", got, want)
		}
	}
	expect("named= own=own plain=common")
	account("default", "app", "late")
	expect("named=late")
	w.put(store.Key{Family: store.ServiceAccounts, Namespace: "default", Name: "default"}, nil)
	expect("plain=")
}
