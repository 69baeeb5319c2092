package placement

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestNodeNameHostUsersAndSysctlsBypassNoFilter(t *testing.T) {
	type change = func(*spec.PodSpec, *spec.NodeInfo, *Node)
	users := func(host bool, c change) change {
		return func(s *spec.PodSpec, f *spec.NodeInfo, n *Node) {
			s.HostUsers = &host
			c(s, f, n)
		}
	}
	sysctl := func(name string, c change) change {
		return func(s *spec.PodSpec, f *spec.NodeInfo, n *Node) {
			s.Security.Sysctls = []spec.Sysctl{{Name: name}}
			c(s, f, n)
		}
	}
	var (
		same       change = func(*spec.PodSpec, *spec.NodeInfo, *Node) {}
		privileged change = func(_ *spec.PodSpec, f *spec.NodeInfo, _ *Node) { f.PrivilegedPods = true }
		notRoot    change = func(_ *spec.PodSpec, f *spec.NodeInfo, _ *Node) { f.PrivilegedPods, f.Isolation = true, "user" }
		noNetwork  change = func(_ *spec.PodSpec, f *spec.NodeInfo, _ *Node) { f.Network = "" }
	)
	for i, c := range []struct {
		change change
		why    string
	}{
		{same, ""},
		{func(s *spec.PodSpec, _ *spec.NodeInfo, _ *Node) { s.HostPID = true }, "--allow-privileged-pods"},
		{func(s *spec.PodSpec, _ *spec.NodeInfo, _ *Node) { s.Volumes = []spec.Volume{{HostPath: "/a"}} }, "--host-path-allow"},
		{func(s *spec.PodSpec, _ *spec.NodeInfo, _ *Node) { s.Containers[0].Resources.Requests.MilliCPU = 1 }, "insufficient cpu"},
		{func(_ *spec.PodSpec, _ *spec.NodeInfo, n *Node) { n.Cordoned = true }, "cordoned"},
		{func(_ *spec.PodSpec, _ *spec.NodeInfo, n *Node) {
			n.Taints = []spec.Taint{{Key: "a", Effect: spec.NoSchedule}}
		}, "taint"},
		{users(true, same), "--allow-privileged-pods for spec.hostUsers: true"},
		{users(true, privileged), ""},
		{users(true, notRoot), "a root agent for spec.hostUsers: true"},
		{users(true, func(s *spec.PodSpec, _ *spec.NodeInfo, _ *Node) { s.Containers[0].Image = "" }), ""},
		{users(false, same), ""},
		{users(false, privileged), ""},
		{users(false, notRoot), ""},
		{users(false, func(s *spec.PodSpec, f *spec.NodeInfo, n *Node) {
			privileged(s, f, n)
			s.Security.RunAsUser = new(int64(70000))
		}), "together with spec.hostUsers: false"},
		{users(false, func(_ *spec.PodSpec, f *spec.NodeInfo, _ *Node) { f.Images = spec.ImagesIgnore }), "spec.hostUsers: false"},
		{sysctl("net/ipv4/tcp_rmem", same), ""},
		{sysctl("net/ipv4/tcp_rmem", noNetwork), "without a pod network"},
		{sysctl("kernel.shm_rmid_forced", noNetwork), ""},
		{sysctl("kernel.shm_rmid_forced", notRoot), "not root"},
	} {
		p := &spec.Pod{Spec: &spec.PodSpec{NodeName: "b", Containers: []spec.Container{{Image: "i", Command: []string{"x"}}}}}
		info := &spec.NodeInfo{Images: spec.ImagesRun, Isolation: "full", Network: spec.NetworkHostGW}
		named := Node{Name: "b", Ready: true, MaxPods: 1}
		c.change(p.Spec, info, &named)
		named.Lacks, named.Rights = MissingFeatures(info), info.Rights()
		r := Place([]Node{{Name: "a", Ready: true, MaxPods: 1, AnyHostPath: true}, named}, []Pod{PodOf(p)})[0]
		if r.Node == "a" || (r.Node == "b") != (c.why == "") || !strings.Contains(r.Why, c.why) {
			t.Errorf("case %d: %+v, want %q", i, r, c.why)
		}
	}
}
