package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// jobCluster runs Jobs whose work ends when the test allows it.
type jobCluster struct{ *Cluster }

// gatedJob returns a fenced Job without retries. Its pod ignores SIGTERM, and finishes after the
// Job's gate has opened.
func (c jobCluster) gatedJob(name, fields string) string {
	const script = "trap 'echo term >>$LOG' TERM; echo start >>$LOG; until [ -e $LOG.open ]; do sleep 0.2; done; echo done >>$LOG"
	log := c.NewWriters(name).path
	return fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: %s}, spec: {%s backoffLimit: 0, podReplacementPolicy: Failed,
  template: {metadata: {annotations: {muster.dev/failover: fenced}}, spec: {restartPolicy: Never, terminationGracePeriodSeconds: 300,
    containers: [{name: main, command: [sh, -c, %q], env: [{name: LOG, value: %s}], volumeMounts: [{name: log, mountPath: %[5]s}]}],
    volumes: [{name: log, hostPath: {path: %[5]s}}]}}}}`, name, fields, script, log, filepath.Dir(log))
}

func (c jobCluster) openGate(job string) {
	if err := os.WriteFile(c.NewWriters(job).path+".open", nil, 0o644); err != nil {
		c.t.Fatal(err)
	}
}

// awaitSteps waits until the pods of a gatedJob have taken exactly the given steps.
func (c jobCluster) awaitSteps(job, want string) {
	c.t.Helper()
	c.Eventually(time.Minute, "the steps of "+job+" are: "+want, func() bool {
		steps, _ := os.ReadFile(c.NewWriters(job).path)
		return strings.Join(strings.Fields(string(steps)), " ") == want
	})
}

func TestAJobWhosePodFinishesInItsGracePeriodRunsOnce(t *testing.T) {
	t.Parallel()
	c := jobCluster{Start(t, 2, WithLease(time.Minute, time.Minute))}
	// check runs a Job, and lets its work finish after stop has caused a SIGTERM. It returns the
	// pod's node.
	check := func(job, policy string, stop func(pod, node string)) string {
		c.Apply(strings.Replace(c.gatedJob(job, ""), "Never", policy, 1))
		c.awaitSteps(job, "start")
		place := c.Muster("get", "pods", "-l", "job-name="+job, "-o", "jsonpath={.items[0].metadata.name} {.items[0].spec.nodeName}")
		pod, node, _ := strings.Cut(place, " ")
		stop(pod, node)
		c.awaitSteps(job, "start term")
		time.Sleep(pick(t, 0, 15*time.Second))
		c.openGate(job)
		c.Muster("wait", "--for=condition=Complete", "job/"+job)
		c.awaitSteps(job, "start term done")
		return node
	}
	check("deleted", "Never", func(pod, _ string) { c.Muster("delete", "pod", pod, "--wait=false") })
	check("moved", "OnFailure", func(pod, _ string) { c.Muster("move", pod) })
	check("suspended", "Never", func(_, _ string) { c.Apply(c.gatedJob("suspended", "suspend: true,")) })
	drained := make(chan error, 1)
	cordoned := check("drained", "Never", func(_, node string) {
		go func() {
			_, err := c.Try("drain", node)
			drained <- err
		}()
	})
	if err := <-drained; err != nil {
		t.Errorf("drain: %v", err)
	}
	c.Muster("uncordon", cordoned)
	check("tainted", "Never", func(_, node string) { c.Muster("taint", "node", node, "repair:NoExecute") })
	if events := c.Muster("get", "events"); strings.Contains(events, "ResultUnknown") {
		t.Errorf("a result was lost:\n%s", events)
	}

	c.Apply(c.gatedJob("killed", ""))
	c.awaitSteps("killed", "start")
	c.Muster("delete", "pods", "-l", "job-name=killed", "--grace-period=1")
	c.eventuallyPrints("was deleted or drained", "why", "job/killed")
}

// In "make soak", the work takes 70 s and the outage 20 s.
func TestOnlyAJobThatStaysSurvivesAnOutageOfTheOnlyCoordinator(t *testing.T) {
	t.Parallel()
	c := jobCluster{Start(t, 1, WithLease(10*time.Second, 10*time.Second))}
	const stay = "muster.dev/failover: stay"
	mustWarn := func(want bool, stdin string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), c.bin, args...)
		cmd.Env = append(os.Environ(), "MUSTER_CONFIG="+filepath.Join(c.dataDir(c.clientAt), "client.yaml"))
		cmd.Stdin = strings.NewReader(stdin)
		if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), stay) != want {
			t.Fatalf("%v: %v, want a warning: %t\n%s", args, err, want, out)
		}
	}
	yearly := strings.Replace(cronJobOf("yearly", `schedule: "@yearly",`), " template:", "backoffLimit: 0, template:", 1)
	stays := strings.Replace(c.gatedJob("stays", ""), "muster.dev/failover: fenced", stay, 1)
	mustWarn(true, yearly, "apply", "-f", "-")
	mustWarn(true, "", "create", "job", "now", "--from", "cronjob/yearly")
	mustWarn(true, c.gatedJob("fenced", ""), "apply", "-f", "-", "--dry-run=server")
	mustWarn(true, c.gatedJob("fenced", ""), "apply", "-f", "-")
	mustWarn(false, stays, "apply", "-f", "-")
	c.awaitSteps("fenced", "start")
	c.awaitSteps("stays", "start")

	if err := c.Process("coordinator").Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	time.Sleep(pick(t, 11*time.Second, 20*time.Second))
	c.StartCoordinator()
	c.eventuallyPrints("lease expired", "why", "job/fenced")
	time.Sleep(pick(t, 0, 50*time.Second))
	c.openGate("stays")
	c.Muster("wait", "--for=condition=Complete", "job/stays")
	c.awaitSteps("stays", "start done")
}
