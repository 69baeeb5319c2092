package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestADaemonSetWhoseNewPodKillsItsNodeTakesOnlyOneNode(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	c := Start(t, 3)
	manifest := daemonSetOf("net")
	c.Apply(manifest)
	c.Muster("rollout", "status", "ds/net")
	old := c.Pods("app=net")
	newPods := func() []Pod {
		return slices.DeleteFunc(c.Pods("app=net"), func(p Pod) bool {
			return slices.ContainsFunc(old, func(o Pod) bool { return o.Metadata.UID == p.Metadata.UID })
		})
	}

	manifest = strings.Replace(manifest, "1000000", "2000000", 1)
	c.Apply(strings.Replace(manifest, "minReadySeconds: 0", "minReadySeconds: 30", 1))
	c.Eventually(90*time.Second, "a new pod is ready", func() bool {
		pods := newPods()
		return len(pods) > 0 && pods[0].Ready()
	})
	node := newPods()[0].Spec.NodeName
	c.KillMachine(node)
	c.eventuallyPrints("muster delete node "+node, "why", "ds/net")
	c.Apply(manifest) // without minReadySeconds, only the dead node blocks the update
	c.Throughout(5*time.Second, "the other nodes keep their old pods", func() bool { return len(newPods()) == 1 })
	c.eventuallyPrints("muster rollout undo daemonset/net", "rollout", "status", "ds/net", "--watch=false")
	for _, text := range []string{"Waiting:", "SuccessfulCreate", "SuccessfulDelete", "NodeFailedInRollout"} {
		c.eventuallyPrints(text, "describe", "ds/net")
	}
	c.Muster("why", "pod/"+newPods()[0].Metadata.Name, "-n", "default")

	c.Eventually(30*time.Second, "the dead node is deleted", func() bool {
		_, err := c.Try("delete", "node", node)
		return err == nil
	})
	c.Muster("rollout", "status", "ds/net")
}
