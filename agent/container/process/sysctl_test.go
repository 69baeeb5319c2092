package process_test

import (
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/process"
)

func TestSysctlsApplyOnlyToThePodsNamespaces(t *testing.T) {
	t.Parallel()
	const forced, keepalive = "/proc/sys/kernel/shm_rmid_forced", "/proc/sys/net/ipv4/tcp_keepalive_time"
	onNode := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(text))
	}
	b := newImageFixture(t, func(c *container.PodConfig) {
		userNamespace(c)
		if c.UserNamespace {
			c.OwnNetwork = true
			c.Sysctls = []string{"kernel.shm_rmid_forced=1", "net.ipv4.tcp_keepalive_time=61", "net.ipv4.ip_unprivileged_port_start=81"}
		}
	}, func(c *process.Config) { c.Network = &fakeNetwork{pods: map[container.PodRef]string{}} })
	b.needs("full")
	b.expect("cat "+forced+" "+keepalive+"; may httpd -p 80", "1 61 no", asUser)

	// These pods repeat the node's values, so that a fault can't change the node.
	for uid, cfg := range map[string]container.PodConfig{
		"net": {Sysctls: []string{"net.ipv4.tcp_keepalive_time=" + onNode(keepalive)}},
		"ipc": {Sysctls: []string{"kernel.shm_rmid_forced=" + onNode(forced)}, HostIPC: true},
	} {
		cfg.PodRef, cfg.Name = container.PodRef{UID: uid, Epoch: 1}, uid
		if _, err := b.EnsurePod(b.ctx, cfg); err == nil || !strings.Contains(err.Error(), "shares this parameter with the node") {
			t.Errorf("%s: %v", uid, err)
		}
	}
}
