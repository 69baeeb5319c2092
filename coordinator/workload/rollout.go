package workload

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// slowPod is how long a pod may take to become ready or to stop before its workload reports that it
// waits for the pod. The value is long enough that a normal rollout reports no wait.
const slowPod = 30 * time.Second

// rolloutCommand returns a quoted command line for the workload, such as "muster rollout undo
// deployment/web -n default".
func (c *controller) rolloutCommand(verb string) string {
	return fmt.Sprintf(`"muster rollout %s %s/%s -n %s"`, verb, strings.ToLower(c.kind), c.owner.Name, c.owner.Namespace)
}

func podCommand(verb string, p Pod) string {
	return fmt.Sprintf(`"muster %s pod/%s -n %s"`, verb, p.Name, p.Namespace)
}

// hold keeps a pod with a new template from failing over if its node has failed. The pod may have
// crashed that node, and could crash the next node too. A held pod is treated as unavailable, which
// stops the rollout. The parameter limit is the number of pods that the update strategy allows to
// be down. At most that many pods are held, and the others fail over as usual.
func (c *controller) hold(p Pod, limit int) {
	if p.MayHaveKilledNode && !p.Deleting() && len(c.out.Hold) < limit {
		c.out.Hold = append(c.out.Hold, p.Pod)
		c.waitForNode(p.Node, cmp.Or(p.Stuck, podCommand("delete", p)+" tries another node"))
	}
}

func (c *controller) waitForNode(node, remedy string) {
	c.waitFor(spec.EventWarning, "NodeFailedInRollout", fmt.Sprintf(
		"node %s failed during the update. If the new pod is the cause, run %s. Otherwise: %s", node, c.rolloutCommand("undo"), remedy))
}

// waitForPods records which pod the workload waits for (see waitFor). It prefers a pod that is
// stuck on its node. Otherwise it takes the first pod that is slow to stop or to become ready.
func (c *controller) waitForPods(pods []Pod) {
	for _, p := range pods {
		if p.Stuck != "" {
			c.waitFor(spec.EventWarning, "PodStuck", p.Stuck)
		}
	}
	for _, p := range pods {
		switch {
		case p.Deleting():
			if c.reached(p.DeleteTime.Add(slowPod)) {
				c.waitFor(spec.EventNormal, "WaitingForPod", fmt.Sprintf("pod %s has not stopped yet: see %s", p.Name, podCommand("why", p)))
			}
		case !p.Ready && c.reached(p.CreateTime.Add(slowPod)):
			message := fmt.Sprintf("pod %s is not ready: %s shows the cause", p.Name, podCommand("why", p))
			if c.isCurrent(p) && len(c.History) > 1 {
				message += ", and " + c.rolloutCommand("undo") + " restores the previous template"
			}
			c.waitFor(spec.EventNormal, "WaitingForPod", message)
		}
	}
}

// removeAndReport completes the decision for a deleted workload, like remove. It also writes to the
// status what the deletion waits for. The parameter waiting must point to the field Waiting in the
// parameter status.
func (c *controller) removeAndReport(status any, waiting *string) Decision {
	c.waitForPods(c.Pods)
	if c.obstacle.Message != *waiting {
		c.out.Status = status
	}
	c.updateWaiting(waiting)
	return c.remove()
}

// waitForDelete records that the update waits for the user to delete an old pod, as the update
// strategy OnDelete requires.
func (c *controller) waitForDelete(p Pod) {
	c.waitFor(spec.EventNormal, "WaitingForDelete", "the update strategy is OnDelete: "+podCommand("delete", p)+" updates the next pod")
}
