package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// returningNode has the fields that tell two nodes of one name apart.
type returningNode struct {
	Metadata struct{ UID string }
	Spec     struct{ PodCIDR string }
	Status   struct{ Muster struct{ Ephemeral bool } }
}

// awaitSuccessor waits until another ephemeral node has the name of old, and a pod range.
func (c *Cluster) awaitSuccessor(name string, old returningNode) (next returningNode) {
	c.t.Helper()
	c.Eventually(90*time.Second, "a new node has the name "+name, func() bool {
		next = returningNode{}
		return c.JSON(&next, "get", "node", name) == nil && next.Metadata.UID != old.Metadata.UID && next.Spec.PodCIDR != ""
	})
	if !next.Status.Muster.Ephemeral || next.Spec.PodCIDR == old.Spec.PodCIDR {
		c.t.Errorf("got %+v after %+v, want an ephemeral node with another pod range", next, old)
	}
	return next
}

// stubbornDaemon is a DaemonSet whose pods need their whole grace period to stop.
const stubbornDaemon = `apiVersion: apps/v1
kind: DaemonSet
metadata: {name: stubborn}
spec:
  selector: {matchLabels: {app: stubborn}}
  template:
    metadata: {labels: {app: stubborn}}
    spec:
      terminationGracePeriodSeconds: 8
      containers: [{name: main, command: [sh, -c, "trap '' TERM; sleep 3600"]}]
`

func TestOnHostsEphemeralMachineStopsItsPodsAndJoinsAgain(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	const name, first, second = "auto", "node-2", "node-3"
	c := Start(t, 0, OnHosts(t, 3))
	token := strings.TrimSpace(c.Muster("token", "create", "--ephemeral", "--ttl", "3650d"))
	c.StartAgent(first, "--node", name, "--token", token)
	node := c.awaitSuccessor(name, returningNode{})
	writers := c.NewWriters("counter")
	c.Apply(writers.Manifest("single"))
	c.Apply(stubbornDaemon)
	c.Eventually(time.Minute, "the fenced pod writes", func() bool { return len(c.mustHaveOneWriter(writers)) == 1 })
	c.StartAgent("node-1")
	awaitPods := func() {
		c.Eventually(time.Minute, "all pods run", func() bool { return len(c.ReadyNodes()) == 2 && c.running("", 3) })
	}
	deleteNode := func() {
		c.Eventually(time.Minute, "the node is deleted, with a note about its token", func() bool {
			code, _, note := c.runWithStatus("", "delete", "node", name)
			return code == 0 && strings.Contains(note, "muster token revoke")
		})
	}
	mustReturnWithout := func(old []int) {
		node = c.awaitSuccessor(name, node)
		if slices.ContainsFunc(c.Supervisors(first), func(pid int) bool { return slices.Contains(old, pid) }) {
			t.Error("the machine has joined while an old pod runs")
		}
		awaitPods()
	}
	awaitPods()

	t.Log("the certificate is revoked while the node has a fenced pod")
	old := c.Supervisors(first)
	if _, _, note := c.runWithStatus("", "delete", "node", name, "--force"); !strings.Contains(note, "until its token is revoked") {
		t.Errorf("got %q", note)
	}
	mustReturnWithout(old)

	t.Log("the node is deleted while its machine is cut off")
	old = c.Supervisors(first)
	c.net.Cut(first)
	deleteNode()
	c.net.Heal(first)
	mustReturnWithout(old)

	t.Log("a second machine gets the name only when the first is gone")
	c.StartAgent(second, "--node", name, "--token", token)
	c.Eventually(time.Minute, "the second machine is refused", func() bool { return len(c.logged(second, "already exists")) > 0 })
	c.KillMachine(first)
	node = c.awaitSuccessor(name, node)
	awaitPods()

	t.Log("the first machine boots without --token, and waits for the deletion of its successor")
	c.net.Boot(first)
	c.StartAgent(first, "--node", name)
	c.Eventually(time.Minute, "the first machine waits without pods", func() bool {
		return len(c.logged(first, "another machine has taken the name")) > 0 && len(c.Supervisors(first)) == 0
	})
	c.KillMachine(second)
	deleteNode()
	mustReturnWithout(nil)
	c.mustHaveOneWriter(writers)

	if out := c.Muster("rotate", "start"); !strings.Contains(out, strings.Split(token, ":")[3]) {
		t.Errorf("the rotation does not name the token: %s", out)
	}
}
