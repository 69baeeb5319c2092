package cluster

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

// A pod with the failover class "fast" is deleted while its agent hangs. A new fenced pod with the
// same name must wait until the old pod has stopped.
func TestFencedPodWaitsForDeletedPodOfSameName(t *testing.T) {
	t.Parallel()
	c := Start(t, 2)
	w := c.NewWriters("counter")
	fenced := w.Manifest("single")
	c.Apply(strings.Replace(fenced, "failover: fenced", "failover: fast", 1))
	c.Eventually(20*time.Second, "the pod writes", func() bool { return len(c.mustHaveOneWriter(w)) == 1 })
	from := c.Pod("single").Spec.NodeName
	agent := c.Process(from).Pid()
	c.signal(syscall.SIGSTOP, agent)
	defer c.signal(syscall.SIGCONT, agent)
	c.Muster("delete", "pod", "single", "--timeout=20s") // returns when the node becomes Lost, although the pod is still running
	c.Apply(fenced)
	c.Throughout(3*time.Second, "the first instance writes alone", func() bool { return len(c.mustHaveOneWriter(w)) == 1 })
	if why := c.Muster("why", "single"); !strings.Contains(why, "may still run on "+from) {
		t.Errorf("it waits because:\n%s", why)
	}
	c.signal(syscall.SIGCONT, agent)
	c.Eventually(20*time.Second, "the second instance writes", func() bool { return len(c.mustHaveOneWriter(w)) == 2 })
}
