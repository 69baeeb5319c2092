package runner_test

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/internal/model/spec"
)

// configOf returns the runtime configuration of the pod's container, or the event that explains why
// it was refused.
func configOf(t *testing.T, p *spec.Pod, set func(*fixture)) (cfg container.ContainerConfig, refused string) {
	t.Helper()
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		if set != nil {
			set(b)
		}
		var mu sync.Mutex
		b.fake.Behave = func(_ container.PodRef, c container.ContainerConfig) containertest.Behaviour {
			mu.Lock()
			defer mu.Unlock()
			cfg = c
			return containertest.Behaviour{}
		}
		b.start()
		b.fullSync(1, fast(p, 5))
		b.settle(100 * time.Millisecond)
		for _, e := range b.recordedEvents() {
			if _, text, ok := strings.Cut(e, "Warning Failed "); ok {
				refused = text
			}
		}
		if s := b.mustStatus(p.UID, 5); refused != "" && (s.Status.Containers[0].State.Waiting == nil ||
			s.Status.Containers[0].State.Waiting.Reason != "CreateContainerConfigError" ||
			!strings.Contains(refused, s.Status.Containers[0].State.Waiting.Message)) {
			t.Errorf("refused with %q, but the status is %+v", refused, s.Status.Containers[0].State)
		}
	})
	return cfg, refused
}

func TestContainerStartsWithItsPodsAddressEpochAndDirectories(t *testing.T) {
	p := pod("u1")
	p.Spec.Containers[0].Env = []spec.EnvVar{
		{Name: "POD_IP", FieldPath: "status.podIP"}, {Name: "HOST_IP", FieldPath: "status.hostIP"}, {Name: "NODE", FieldPath: "spec.nodeName"},
	}
	cfg, refused := configOf(t, p, nil)
	want := []string{"HOSTNAME=pod-u1", "PATH=/bin", "HOME=/pods/u1-5/home", "TMPDIR=/pods/u1-5/tmp", "MUSTER_POD_DIR=/pods/u1-5",
		"MUSTER_EPOCH=5", "MUSTER_POD_UID=u1", "POD_IP=127.77.1.1", "HOST_IP=127.0.0.1", "NODE=n1"}
	if !slices.Equal(cfg.Env, want) {
		t.Errorf("environment\n%q, want\n%q; %s", cfg.Env, want, refused)
	}
}

func TestRefusedConfigurationIsReportedInAnEventAndTheStatus(t *testing.T) {
	p := pod("u1")
	p.Spec.Containers[0].Command = nil
	if _, refused := configOf(t, p, nil); !strings.Contains(refused, "no command") {
		t.Errorf("refused with %q", refused)
	}
}

func TestPrivilegedPodGetsNoSandboxUnlessAllowed(t *testing.T) {
	for _, allowed := range []bool{false, true} {
		withFixture(t, func(t *testing.T, b *fixture) {
			b.stop()
			b.cfg.AllowPrivileged = allowed
			b.start()
			p := pod("u1")
			p.Spec.HostNetwork = true
			b.fullSync(1, fast(p, 5))
			b.settle(100 * time.Millisecond)
			said := slices.ContainsFunc(b.recordedEvents(), func(e string) bool {
				return strings.Contains(e, "spec.hostNetwork: needs --allow-privileged-pods")
			})
			list, err := b.fake.List(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if said == allowed || len(list.Pods) == 0 == allowed {
				t.Errorf("allowed %v: %d sandboxes, events %q", allowed, len(list.Pods), b.recordedEvents())
			}
			if allowed && list.Pods[0].IP != b.cfg.HostIP {
				t.Errorf("a hostNetwork pod has address %s, want the node's", list.Pods[0].IP)
			}
		})
	}
}

func TestPodsShowTheNodesNewAddress(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.cfg.AllowPrivileged = true
		b.start()
		own, hosted := pod("u1"), pod("u2")
		hosted.Spec.HostNetwork = true
		b.fullSync(1, fast(own, 5), fast(hosted, 6))
		b.settle(time.Second)
		was := b.mustStatus("u1", 5).Status.PodIP
		b.r.SetHostIP("192.0.2.8")
		b.settle(time.Second)
		if s := b.mustStatus("u1", 5).Status; s.HostIP != "192.0.2.8" || s.PodIP != was {
			t.Errorf("a regular pod has host IP %s and pod IP %s, want 192.0.2.8 and %s", s.HostIP, s.PodIP, was)
		}
		if s := b.mustStatus("u2", 6).Status; s.HostIP != "192.0.2.8" || s.PodIP != "192.0.2.8" {
			t.Errorf("a hostNetwork pod has host IP %s and pod IP %s, want 192.0.2.8", s.HostIP, s.PodIP)
		}
	})
}

func TestServiceLinksOutliveTheAgent(t *testing.T) {
	const link = "DB_SERVICE_PORT=5432"
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.cfg.ServiceLinks = func(string) ([]string, bool) { return []string{link}, true }
		b.start()
		without := pod("b")
		without.Spec.DisableServiceLinks = true
		b.fullSync(1, fast(pod("a"), 1), fast(without, 2))
		b.settle(time.Second)
		b.stop()
		b.cfg.ServiceLinks = func(string) ([]string, bool) { return nil, false }
		for _, id := range b.running() {
			b.fake.Exit(id, 1)
		}
		b.start()
		b.settle(time.Second)
		for uid, want := range map[string]bool{"a": true, "b": false} {
			if cfg, _ := b.fake.Config(uid, "web"); cfg.Attempt != 1 || slices.Contains(cfg.Env, link) != want {
				t.Errorf("pod %s, attempt %d: %q", uid, cfg.Attempt, cfg.Env)
			}
		}
	})
}
