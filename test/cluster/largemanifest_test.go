package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// manyPods returns a manifest of n pods with distinct specs.
func manyPods(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "---\napiVersion: v1\nkind: Pod\nmetadata: {name: many-%d}\nspec:\n  terminationGracePeriodSeconds: 0\n"+
			"  containers:\n  - {name: main, command: [sleep, \"%d\"]}\n", i, 1_000_000+i)
	}
	return b.String()
}

func TestLargeManifestIsAppliedInSeconds(t *testing.T) {
	pods := 300 // 1,000 pods would take a tenth of the suite's time
	if rounds(t) >= 20 {
		pods = 1000
	}
	c := Start(t, 3)
	manifest := manyPods(pods)
	watch := c.inTerminal(t, "get", "pods", "-A", "-w")
	began := time.Now()
	c.Apply(manifest)
	taken := time.Since(began)
	var slowest time.Duration
	settled := c.Eventually(2*time.Minute, "all run", func() bool {
		began := time.Now()
		running := strings.Count(c.Muster("get", "pods", "-A"), " Running ")
		slowest = max(slowest, time.Since(began))
		return running == pods
	})
	began = time.Now()
	c.Muster("get", "pods", "-A")
	instant := time.Since(began)
	c.Eventually(10*time.Second, "the watch shows all pods running", func() bool { return strings.Count(watch.screen(), " Running ") >= pods })
	began = time.Now()
	if _, err := watch.keys.WriteString("\x03"); err != nil {
		t.Fatal(err)
	}
	_ = watch.end(20 * time.Second)
	ended := time.Since(began)
	began = time.Now()
	c.Muster("delete", "pods", "--all")
	deleted := time.Since(began)
	t.Logf("applied in %v, running %v later; get took %v (at most %v during startup); watch stopped in %v; deleted in %v",
		taken, settled, instant, slowest, ended, deleted)
	// Typical times for 1,000 pods on two cores: applied in 2 to 11 s, while the first pods already
	// start. A "get" takes 70 to 250 ms (up to 5 s during startup), and the watch stops within 20
	// ms.
	if taken > 30*time.Second || instant > time.Second || slowest > 15*time.Second || ended > time.Second {
		t.Error("this is far slower than usual")
	}
}
