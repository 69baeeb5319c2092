package placement

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestNodeGetsNoPodThatItWouldRefuse(t *testing.T) {
	own, other := new(int64(65534)), new(int64(1000))
	program, image := spec.Container{Command: []string{"id"}}, spec.Container{Image: "app", Command: []string{"id"}}
	as := func(c spec.Container, user *int64) spec.Container {
		c.Security.RunAsUser = user
		return c
	}
	port := func(protocol string, number int32) spec.Container {
		return spec.Container{Image: "app", Ports: []spec.Port{{Protocol: protocol, HostPort: number}}}
	}
	for name, x := range map[string]struct {
		container    spec.Container
		security     spec.PodSecurity
		lacks        Need
		requireImage bool
		want         string
	}{
		"the node's user":         {container: as(program, own), security: spec.PodSecurity{RunAsUser: other, FSGroup: own}},
		"another user":            {container: as(program, other), want: "user 1000 (not in the agent's --host-user-allow)"},
		"a user and a group":      {container: as(program, other), security: spec.PodSecurity{FSGroup: other}, want: "allow) and group 1000"},
		"the pod's user":          {container: program, security: spec.PodSecurity{RunAsUser: other}, want: "user 1000"},
		"runAsGroup":              {container: program, security: spec.PodSecurity{RunAsGroup: other}, want: "group 1000"},
		"fsGroup":                 {container: program, security: spec.PodSecurity{FSGroup: other}, want: "group 1000"},
		"supplementalGroups":      {container: program, security: spec.PodSecurity{SupplementalGroups: []int64{65534, 42}}, want: "group 42"},
		"any user in an image":    {container: as(image, other), requireImage: true},
		"an ignored image":        {container: as(image, other), lacks: RunImages, want: "user 1000"},
		"no image":                {container: program, requireImage: true, want: "(the agent has --require-image)"},
		"muster's port":           {container: port("UDP", 7702), want: "with host port 7702/UDP in use by muster"},
		"a program's port":        {container: port("TCP", 22), want: "port 22/TCP in use by a program"},
		"a program's UDP port":    {container: port("UDP", 123), want: "port 123/UDP in use by a program"},
		"a port's other protocol": {container: port("UDP", 22)},
	} {
		n := Node{
			Name: "n1", Ready: true, MaxPods: 1, Lacks: x.lacks,
			HostPolicy:    spec.HostPolicy{RequireImage: x.requireImage, Users: []int64{*own}, Groups: []int64{*own}},
			ReservedPorts: spec.ReservedPorts{Muster: []int32{7702}, TCP: []int32{22}, UDP: []int32{123}},
		}
		p := &spec.Pod{Spec: &spec.PodSpec{InitContainers: []spec.Container{x.container}, Security: x.security}}
		if got := Place([]Node{n}, []Pod{PodOf(p)})[0].Why; (got == "") != (x.want == "") || !strings.Contains(got, x.want) {
			t.Errorf("%s: got %q, want %q", name, got, x.want)
		}
	}
}
