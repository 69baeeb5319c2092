package placement

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

// kindsOfNodes has one node for each way to run an agent.
func kindsOfNodes() (nodes []Node) {
	const gw, run = spec.NetworkHostGW, spec.ImagesRun
	all := []string{"ALL"}
	for name, info := range map[string]spec.NodeInfo{
		"default":    {Isolation: "full", Images: run, Network: gw},
		"no-network": {Isolation: "full", Images: run},
		"ignores":    {Isolation: "full", Images: spec.ImagesIgnore, Network: gw},
		"privileged": {Isolation: "full", Images: run, PrivilegedPods: true},
		"reduced":    {Isolation: "full", Images: run, PrivilegedPods: true, MissingCapabilities: []string{"SYS_TIME"}},
		"user":       {Isolation: "user", Images: run, PrivilegedPods: true}, // an older agent reports no missing capabilities
		"plain":      {Isolation: "none", Images: spec.ImagesIgnore, PrivilegedPods: true, MissingCapabilities: all},
	} {
		nodes = append(nodes, with(ready(name), func(n *Node) { n.Lacks, n.Rights = MissingFeatures(&info), info.Rights() }))
	}
	return nodes
}

func TestPodFitsOnlyOnNodesThatGiveItsRights(t *testing.T) {
	type (
		ofPod       = spec.PodSecurity
		ofContainer = spec.ContainerSecurity
	)
	type request struct {
		pod       ofPod
		container ofContainer
		// image and host list the nodes that fit, for a container with and without an image.
		image, host string
	}
	const (
		privileged = "privileged reduced"
		root       = "default ignores no-network " + privileged
		images     = "default no-network " + privileged
		every      = "default ignores no-network plain privileged reduced user"
	)
	high, low := new(int64(65536)), new(int64(65535))
	requests := map[string]request{
		"nothing": {image: every, host: every},
		"no request": {
			ofPod{RunAsUser: high}, ofContainer{RunAsUser: low, AllowPrivilegeEscalation: new(false)}, every, every,
		},
		"allowPrivilegeEscalation: true":  {ofPod{}, ofContainer{AllowPrivilegeEscalation: new(true)}, images, privileged},
		"spec.securityContext.runAsUser:": {ofPod{RunAsUser: high}, ofContainer{}, "ignores plain privileged reduced user", every},
		"].securityContext.runAsUser:":    {ofPod{}, ofContainer{RunAsUser: high}, "ignores plain privileged reduced user", every},
		"runAsGroup: 65536":               {ofPod{}, ofContainer{RunAsGroup: high}, "ignores plain privileged reduced user", every},
		"fsGroup: 65536":                  {ofPod{FSGroup: high}, ofContainer{}, "ignores " + privileged, root},
		"fsGroup: 65535":                  {ofPod{FSGroup: low}, ofContainer{}, root + " user", root},
		"supplementalGroups: 65536":       {ofPod{SupplementalGroups: []int64{*high, 5}}, ofContainer{}, "ignores " + privileged, root},
		"supplementalGroups: 5":           {ofPod{SupplementalGroups: []int64{5}}, ofContainer{}, root, root},
	}
	for _, name := range append(spec.CapabilitiesOf([]string{"ALL"}).Names(), "ALL") {
		r := request{container: ofContainer{AddCapabilities: []string{name}}, image: privileged, host: privileged}
		switch name {
		case "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT":
			r.image = images
		case "NET_BIND_SERVICE":
			r.image, r.host = "default ignores "+privileged, root
		case "SYS_TIME":
			r.image, r.host = "privileged", "privileged"
		}
		requests["capabilities.add: "+name] = r
	}
	nodes := kindsOfNodes()
	for field, r := range requests {
		for image, want := range map[string]string{"app": r.image, "": r.host} {
			c := spec.Container{Image: image, Command: []string{"x"}, Security: r.container}
			plain := spec.Container{Image: image, Command: []string{"x"}, Security: ofContainer{RunAsUser: low}}
			for _, s := range []spec.PodSpec{
				{Security: r.pod, Containers: []spec.Container{plain, c}},
				{Security: r.pod, InitContainers: []spec.Container{c}, Containers: []spec.Container{plain}},
			} {
				var fit []string
				for _, result := range Explain(nodes, PodOf(&spec.Pod{Spec: new(s)})) {
					if result.Why == "" {
						fit = append(fit, result.Node)
					} else if !strings.Contains(result.Why, field) {
						t.Errorf("%s: node %s does not name the field: %s", field, result.Node, result.Why)
					}
				}
				if !slices.Equal(fit, strings.Fields(want)) {
					t.Errorf("%s, image %q: fits on %s, want %s", field, image, fit, want)
				}
			}
		}
	}
}

func TestRefusalOfARightNamesTheContainerAndTheRemedy(t *testing.T) {
	c := spec.Container{Image: "app", Security: spec.ContainerSecurity{AddCapabilities: []string{"CHOWN", "NET_RAW"}}}
	p := PodOf(&spec.Pod{Spec: &spec.PodSpec{InitContainers: []spec.Container{{Image: "app"}}, Containers: []spec.Container{c}}})
	nodes := slices.DeleteFunc(kindsOfNodes(), func(n Node) bool { return n.Name != "default" && n.Name != "user" })
	const want = "0/2 nodes fit: 1 without --allow-privileged-pods for spec.containers[0].securityContext.capabilities.add: NET_RAW, " +
		"1 without a root agent for spec.containers[0].securityContext.capabilities.add: CHOWN"
	if got := Place(nodes, []Pod{p})[0].Why; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestLowPortsNeedPrivilegeIfThePodRestrictsThem(t *testing.T) {
	s := spec.PodSpec{Containers: []spec.Container{{Image: "app"}}}
	s.Containers[0].Security.AddCapabilities = []string{"NET_BIND_SERVICE"}
	for value, want := range map[string]bool{"0": false, "1024": true} {
		s.Security.Sysctls = []spec.Sysctl{{Name: "net.ipv4.ip_unprivileged_port_start", Value: value}}
		if why := (spec.NodeRights{Unprivileged: true, RunImages: true}).Refusal(s.Rights()); (why != "") != want {
			t.Errorf("ports from %s: refused with %q", value, why)
		}
	}
}
