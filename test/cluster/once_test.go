package cluster

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestPodsWithRestartPolicyNeverRunOnce(t *testing.T) {
	t.Parallel()
	c := Start(t, 3)
	w := c.NewWriters("runs")
	wantRuns := func(n int) bool {
		text, _ := os.ReadFile(w.path) // the file does not exist before the first run
		return strings.Count(string(text), "ran") == n
	}
	start := func(name string, runs int) (node string) {
		more := "spec:\n  restartPolicy: Never\n  nodeSelector: {beta.kubernetes.io/os: linux}\n"
		c.Apply(strings.Replace(w.manifest(name, "", "echo ran >> $COUNTER; exec sleep 1000000"), "spec:\n", more, 1))
		c.Eventually(20*time.Second, name+" runs", func() bool { return wantRuns(runs) && c.Pod(name).Status.Phase == "Running" })
		return c.Pod(name).Spec.NodeName
	}
	if out := c.Muster("drain", start("drained", 1)); !strings.Contains(out, "pod/drained failed") {
		t.Errorf("drain printed %q", out)
	}
	node := start("lost", 2)
	agent := c.Process(node).Pid()
	c.signal(syscall.SIGSTOP, agent)
	defer c.signal(syscall.SIGCONT, agent)
	c.Eventually(30*time.Second, "the pod fails", func() bool { return c.Pod("lost").Status.Phase == "Failed" })
	if why := c.Muster("why", "lost"); !strings.Contains(why, "restartPolicy Never") {
		t.Errorf("why printed %q", why)
	}
	if left := c.Supervisors(node); len(left) > 0 {
		t.Errorf("the pod is Failed while its supervisor %v runs", left)
	}
	c.signal(syscall.SIGCONT, agent)
	c.Throughout(2*time.Second, "both stay Failed and ran once", func() bool {
		return wantRuns(2) && c.Pod("lost").Status.Phase == "Failed" && c.Pod("drained").Status.Phase == "Failed"
	})
}

func TestDryRunPlacesDeploymentsAndStoredPods(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	const containers = "containers: [{name: c, command: [sleep, '1000000']}]"
	deployment := func(name, rule string) string {
		return "{apiVersion: apps/v1, kind: Deployment, metadata: {name: " + name + "}, spec: {selector: {matchLabels: {app: " + name + "}}, " +
			"template: {metadata: {labels: {app: " + name + "}}, spec: {" + rule + ", " + containers + "}}}}"
	}
	alone := "affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: " +
		"[{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: alone}}}]}}"
	for manifest, fits := range map[string]bool{
		deployment("alone", alone):                    true, // the dry run must ignore the Deployment's own running pod
		deployment("nowhere", "nodeSelector: {a: b}"): false,
		"{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {nodeSelector: {a: b}, " + containers + "}}": false,
	} {
		for _, state := range []string{"new", "stored"} {
			_, err := c.run(manifest, "apply", "--dry-run=server", "-f", "-")
			if fits != (err == nil) || !fits && !strings.Contains(err.Error(), "would not fit on any node") {
				t.Errorf("%s %s: %v", state, manifest, err)
			}
			c.Apply(manifest)
			if fits {
				c.Muster("rollout", "status", "deployment/alone")
			}
		}
	}
}
