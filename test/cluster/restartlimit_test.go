package cluster

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

// badLiveness returns a manifest with the example back end and two front ends, all with shortened
// timings. The liveness probes of the front ends fail while the back end is down. The restart
// limiter is disabled for the front end named "unlimited".
func badLiveness(t *testing.T) string {
	t.Helper()
	replace := func(in, old, with string) string {
		if !strings.Contains(in, old) {
			t.Fatalf("the example has no %q", old)
		}
		return strings.ReplaceAll(in, old, with)
	}
	const set = "share=50% window=60s min=3 release-after=10m"
	back, _, _ := strings.Cut(repoFile(t, "deploy/examples/two-tier.yaml"), "\n---\napiVersion: v1\nkind: Service\nmetadata:\n  name: front\n")
	front := replace(repoFile(t, "deploy/examples/two-tier-bad-liveness.yaml"), "periodSeconds: 2", "periodSeconds: 1")
	off := replace(replace(front, set, `"off"`), "front-bad-liveness", "unlimited")
	all := strings.Join([]string{back, replace(front, set, "window=6s"), off}, "\n---\n")
	all = replace(all, "terminationGracePeriodSeconds: 5", "terminationGracePeriodSeconds: 2")
	return replace(all, "[sample, ", "["+sample(t)+", ")
}

func TestBackendOutageRestartsAtMostHalfOfFrontend(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	c := Start(t, 3)
	c.Apply(badLiveness(t))
	count := func(selector string, which func(*Pod) bool) (n int) {
		for _, p := range c.Pods(selector) {
			if which(&p) {
				n++
			}
		}
		return n
	}
	ready := func(p *Pod) bool { return p.Ready() }
	// The map "before" gets each pod's restart count after startup. Only later restarts count,
	// because a busy machine can cause restarts during startup.
	before, ever := map[string]int{}, map[string]bool{}
	restarted := func(p *Pod) bool { return p.Restarts() > before[p.Metadata.Name] }
	atMostHalf := func() bool {
		for _, p := range c.Pods("app=front-bad-liveness") {
			if restarted(&p) {
				ever[p.Metadata.Name] = true
			}
		}
		return len(ever) <= 2
	}
	c.Eventually(60*time.Second, "all are ready", func() bool {
		return count("app=front-bad-liveness", ready) == 4 && count("app=unlimited", ready) == 4 && count("app=back", ready) == 3
	})
	for _, p := range append(c.Pods("app=front-bad-liveness"), c.Pods("app=unlimited")...) {
		before[p.Metadata.Name] = p.Restarts()
	}

	c.Muster("scale", "deployment/back", "--replicas=0")
	c.Eventually(30*time.Second, "restarts are deferred", func() bool {
		return atMostHalf() && strings.Contains(c.Muster("get", "deployment", "front-bad-liveness", "-o", "wide"), "deferring")
	})
	c.Eventually(30*time.Second, "all pods without a restart limit are restarted", func() bool {
		return atMostHalf() && count("app=unlimited", restarted) == 4
	})
	c.Throughout(5*time.Second, "no more than half are ever restarted", atMostHalf)
	// A restarted coordinator learns about deferred restarts from the agents.
	if err := c.Process("coordinator").Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.Process("coordinator").Wait(t, 10*time.Second)
	c.StartCoordinator()
	c.Eventually(30*time.Second, "the new coordinator defers restarts", func() bool {
		output, err := c.Try("get", "events")
		return atMostHalf() && err == nil && strings.Contains(output, "RestartsDeferred") &&
			strings.Contains(c.Muster("get", "deployment", "front-bad-liveness", "-o", "wide"), "deferring")
	})
	c.Throughout(7*time.Second, "no more than half are ever restarted", atMostHalf)
	if n := count("app=front-bad-liveness", ready); n != 0 {
		t.Errorf("%d front ends are ready without a back end", n)
	}
	if output := c.Muster("get", "events"); !strings.Contains(output, "RestartsDeferred") || !strings.Contains(output, "RestartDeferred") {
		t.Errorf("missing RestartsDeferred or RestartDeferred event:\n%s", output)
	}
	if output := c.Muster("describe", "deployment/front-bad-liveness"); !strings.Contains(output, "RestartsDeferred") {
		t.Errorf("missing RestartsDeferred condition:\n%s", output)
	}

	c.Muster("scale", "deployment/back", "--replicas=3")
	c.Eventually(60*time.Second, "all recover", func() bool { return atMostHalf() && count("app=front-bad-liveness", ready) == 4 })
	c.Eventually(30*time.Second, "restarts are allowed again", func() bool {
		return !strings.Contains(c.Muster("get", "deployment", "front-bad-liveness", "-o", "wide"), "deferring")
	})
	if !atMostHalf() {
		t.Errorf("%d of 4 front ends were restarted", len(ever))
	}
	if output := c.Muster("get", "events"); !strings.Contains(output, "RestartsReleased") {
		t.Errorf("missing RestartsReleased event:\n%s", output)
	}
	// The count may be 0, because the restart limiter may defer even the first restart.
	t.Logf("%d of 4 front ends were restarted", len(ever))
}
