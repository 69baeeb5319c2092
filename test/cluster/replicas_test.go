package cluster

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
)

// twoReplicas returns the manifest of the workload "web". The container's fields must be in YAML
// flow style.
func twoReplicas(kind, container string) string {
	return fmt.Sprintf(`---
apiVersion: apps/v1
kind: %s
metadata: {name: web, labels: {team: a}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {terminationGracePeriodSeconds: 0, containers: [{name: main, %s}]}
`, kind, container)
}

// eventuallyReadyOn waits until there is exactly one ready pod for each of the nodes, which must be
// sorted.
func (c *Cluster) eventuallyReadyOn(want ...string) {
	c.t.Helper()
	c.Eventually(30*time.Second, fmt.Sprint("the ready pods are on ", want), func() bool {
		var nodes []string
		for _, p := range c.Pods("") {
			if p.Ready() {
				nodes = append(nodes, p.Spec.NodeName)
			}
		}
		slices.Sort(nodes)
		return slices.Equal(nodes, want)
	})
}

// startColocated returns a cluster of two nodes, with both replicas on the first.
func startColocated(t *testing.T, kind string) *Cluster {
	c := Start(t, 2)
	c.Muster("cordon", "node-2")
	c.Apply(twoReplicas(kind, "command: [sleep, infinity]"))
	c.eventuallyReadyOn("node-1", "node-1")
	c.Muster("uncordon", "node-2")
	return c
}

func TestScalingDownLeavesReplicasApart(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := startColocated(t, "Deployment")
	c.Muster("scale", "deployment/web", "--replicas=4")
	c.eventuallyReadyOn("node-1", "node-1", "node-2", "node-2")
	c.Muster("scale", "deployment/web", "--replicas=2")
	c.eventuallyReadyOn("node-1", "node-2")
}

func TestTheCommandInTheStatusSeparatesReplicas(t *testing.T) {
	Binary(t)
	t.Parallel()
	for _, kind := range []string{"Deployment", "StatefulSet"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := startColocated(t, kind)
			c.eventuallyPrints("all 2 ready replicas of "+strings.ToLower(kind)+"/web are on node node-1", "status")
			warning := regexp.MustCompile(`ready replicas.*"muster (.*)"`)
			c.Muster(strings.Fields(warning.FindStringSubmatch(c.Muster("status"))[1])...)
			c.eventuallyReadyOn("node-1", "node-2")
			if status := c.Muster("status"); warning.MatchString(status) {
				t.Errorf("the warning remains:\n%s", status)
			}
		})
	}
}

func TestARolloutAvoidsANewNodeThatLacksTheImportedImage(t *testing.T) {
	Binary(t)
	t.Parallel()
	const image = "127.0.0.1:1/app:1.0"
	archive := imagetest.Archive(t, image, imagetest.BusyBox(t, sleepForever))
	c := Start(t, 1, WithImages())
	if _, err := c.run(string(archive), "image", "import", "-"); err != nil {
		t.Fatal(err)
	}
	c.Apply(twoReplicas("Deployment", "image: '"+image+"'"))
	c.eventuallyReadyOn("node-1", "node-1")
	c.StartAgent("node-2")
	c.Eventually(30*time.Second, "node-2 is Ready", func() bool { return len(c.ReadyNodes()) == 2 })
	c.Muster("rollout", "restart", "deployment/web")
	c.Muster("rollout", "status", "deployment/web", "--timeout=30s")
	if status := c.Muster("status"); strings.Contains(status, "ready replicas") {
		t.Errorf("the status advises a move to a node without the image:\n%s", status)
	}
}

func TestOldPodsOfAStuckRolloutFailOverAfterPruning(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 3)
	apply := func(config, probe string) string {
		manifests := "{apiVersion: v1, kind: ConfigMap, metadata: {name: " + config + ", labels: {team: a}}}\n" + twoReplicas("Deployment",
			"command: [sleep, infinity], envFrom: [{configMapRef: {name: "+config+"}}], "+
				"readinessProbe: {periodSeconds: 1, exec: {command: ['"+probe+"']}}")
		out, err := c.run(manifests, "apply", "-f", "-", "--prune", "-l", "team=a")
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	apply("conf-1", "true")
	c.eventuallyReadyOn("node-1", "node-2")
	apply("conf-2", "false")
	c.KillMachine("node-2")
	c.eventuallyReadyOn("node-1", "node-3")
	c.Eventually(30*time.Second, "a later run prunes conf-1", func() bool {
		return strings.Contains(apply("conf-2", "true"), "configmap/conf-1 pruned")
	})
}
