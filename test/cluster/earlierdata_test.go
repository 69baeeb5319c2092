package cluster

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// setWithData returns the StatefulSet db, whose pod mounts the volume "data". The fields must
// define that volume.
func setWithData(setFields, podFields string) string {
	return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, %s
  template: {metadata: {labels: {app: db}}, spec: {terminationGracePeriodSeconds: 1, %s
    containers: [{name: main, command: [sleep, "9999"], volumeMounts: [{name: data, mountPath: /mnt}]}]}}}}`, setFields, podFields)
}

func TestARestartedStatefulSetReturnsToItsHostPathOrWarns(t *testing.T) {
	t.Parallel()
	c := Start(t, 2)
	dir := t.TempDir()
	c.Muster("cordon", "node-2")
	c.Apply(setWithData("", `volumes: [{name: data, hostPath: {path: `+dir+`}}],
    affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100,
      preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-2]}]}}]}},`))
	c.Muster("rollout", "status", "sts/db")
	c.Muster("uncordon", "node-2")
	c.Muster("rollout", "restart", "sts/db")
	c.Muster("rollout", "status", "sts/db")
	if node := c.Pod("db-0").Spec.NodeName; node != "node-1" {
		t.Fatalf("the pod has left its data for %s", node)
	}
	c.Muster("cordon", "node-1")
	time.Sleep(time.Second) // like kubectl, muster refuses two restarts within the same second
	c.Muster("rollout", "restart", "sts/db")
	c.eventuallyPrints(dir+" stays on node node-1", "get", "events")
}

func TestANodeThatReturnsAfterARestoreReportsItsEarlierData(t *testing.T) {
	onlyInSoak(t) // the wait after a restore takes more than two minutes
	t.Parallel()
	c := Start(t, 1)
	file := filepath.Join(c.Dir, "a.snapshot")
	c.Muster("snapshot", "save", file)
	c.Muster("cordon", "node-1")
	c.StartAgent("node-2")
	manifest := setWithData(`volumeClaimTemplates: [{metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}],`, "")
	c.Apply(manifest)
	c.Muster("rollout", "status", "sts/db")
	dir := "volumes/" + strings.TrimSpace(c.Muster("get", "pvc", "data-db-0", "-o", "jsonpath={.metadata.uid}"))
	c.KillMachine("node-2")
	c.noError(c.Process("coordinator").Signal(syscall.SIGKILL))
	c.Process("coordinator").Wait(t, time.Minute)
	c.restore(file)
	c.StartCoordinator()
	c.Eventually(time.Minute, "the first node is back", func() bool { return len(c.ReadyNodes()) == 1 })
	c.Apply(manifest)
	c.Eventually(4*time.Minute, "the pod runs on an empty claim", func() bool { return c.running("app=db", 1) })

	c.StartAgent("node-2")
	for _, command := range []string{"why db-0", "describe pvc data-db-0", "get events"} {
		c.eventuallyPrints("Node node-2 has data", strings.Fields(command)...)
		c.eventuallyPrints(dir, strings.Fields(command)...)
	}
}
