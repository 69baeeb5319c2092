package podconfig

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestSandboxHonorsHostUsersAndSysctls(t *testing.T) {
	full := Node{Isolation: container.IsolationFull, PodNetwork: true}
	privileged := Node{Isolation: container.IsolationFull, AllowPrivileged: true}
	ping := []spec.Sysctl{{Name: "net/ipv4/ping_group_range", Value: "10 2147483647"}}
	for i, c := range []struct {
		node      Node
		images    bool
		hostUsers *bool
		sysctls   []spec.Sysctl
		want      string // whether the pod has a user namespace, and its sysctls; or a part of the error
	}{
		{privileged, true, nil, nil, "false []"},
		{privileged, true, new(true), nil, "false []"},
		{privileged, true, new(false), nil, "true []"},
		{privileged, false, new(false), nil, "hostUsers: false: needs --images=run"},
		{full, true, new(true), nil, "hostUsers: true: needs --allow-privileged-pods"},
		{Node{Isolation: container.IsolationUser, AllowPrivileged: true}, true, new(true), nil, "needs a root agent"},
		{full, true, nil, ping, "true [net.ipv4.ping_group_range=2000000010 2000065535]"},
		{full, false, nil, ping, "false [net.ipv4.ping_group_range=10 2147483647]"},
		{privileged, true, nil, ping, "has no pod network"},
		{full, true, nil, []spec.Sysctl{{Name: "net.ipv4.ip_forward"}}, "does not support it"},
	} {
		p := pod("u1")
		p.Spec.Containers[0].Image = "image"
		p.Spec.HostUsers = c.hostUsers
		p.Spec.Security.Sysctls = c.sysctls
		b := &Builder{Node: c.node, RunsImages: c.images, HostIP: func() string { return "" }}
		cfg, err := b.Sandbox(p, container.PodRef{})
		got := fmt.Sprint(cfg.UserNamespace, cfg.Sysctls)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("case %d: %s, want %s", i, got, c.want)
		}
	}
}
