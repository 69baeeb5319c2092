package cluster

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// jobOf returns a Job whose pods run a shell script. fields are further fields of its spec, each
// followed by a comma.
func jobOf(metadata, fields, script string) string {
	return fmt.Sprintf("---\n{apiVersion: batch/v1, kind: Job, metadata: {%s}, spec: %s}\n", metadata, jobSpecOf(fields, script))
}

func jobSpecOf(fields, script string) string {
	return fmt.Sprintf(`{%s template: {spec: {restartPolicy: Never, containers: [{name: main, command: [sh, -c, %q]}]}}}`, fields, script)
}

func cronJobOf(name, fields string) string {
	return fmt.Sprintf("---\n{apiVersion: batch/v1, kind: CronJob, metadata: {name: %s}, spec: {%s jobTemplate: {spec: %s}}}\n",
		name, fields, jobSpecOf("", "echo tick"))
}

// daemonSetOf returns a DaemonSet with the pods of sleepers.
func daemonSetOf(name string) string {
	return strings.NewReplacer("kind: Deployment", "kind: DaemonSet", "replicas: 1", "minReadySeconds: 0").Replace(sleepers(name, 1))
}

func TestTheCommandsKnowJobsAndDaemonSets(t *testing.T) {
	t.Parallel()
	c := Start(t, 3)
	c.Apply(daemonSetOf("logs") + jobOf("name: broken", "backoffLimit: 0,", "echo no table; exit 3") +
		cronJobOf("yearly", `schedule: "@yearly",`))
	indexed := jobOf("generateName: migrate-", "completionMode: Indexed, completions: 1,", "echo $JOB_COMPLETION_INDEX")
	job := strings.Fields(c.Apply(indexed))[0]
	c.Muster("wait", "--for=condition=Complete", job)
	if out := c.Muster("logs", job); out != "0\n" || len(job) != len("job/migrate-abcde") {
		t.Errorf("the logs of %s: %q", job, out)
	}
	if _, err := c.Try("wait", "--for=condition=Complete", "job/broken"); err == nil || !strings.Contains(err.Error(), "backoff limit") {
		t.Errorf("wait for a failed Job: %v", err)
	}
	c.eventuallyPrints("no table", "logs", "job/broken")
	c.eventuallyPrints("container main exited with 3 (Error)", "why", "job/broken")
	c.eventuallyPrints("0 succeeded, 1 failed", "describe", "job/broken")
	c.eventuallyPrints("-01-01T00:00:00Z", "describe", "cronjob/yearly")
	c.Muster("create", "job", "now", "--from", "cronjob/yearly")
	c.Muster("wait", "--for=condition=Complete", "job/now")

	c.Muster("rollout", "restart", "ds/logs")
	c.Muster("rollout", "status", "ds/logs")
	c.Muster("rollout", "undo", "ds/logs")
	c.Muster("rollout", "status", "ds/logs")
	before := c.instances("app=logs")
	c.Muster("drain", "node-1")
	if c.instances("app=logs") != before || len(c.Pods("app=logs")) != 3 {
		t.Errorf("a drain has changed the DaemonSet's pods from %s to %s", before, c.instances("app=logs"))
	}
	c.KillMachine("node-1")
	c.Eventually(30*time.Second, "a dead node with a DaemonSet's pod can be deleted", func() bool {
		_, err := c.Try("delete", "node", "node-1")
		return err == nil
	})
	c.Eventually(30*time.Second, "its pod is gone", func() bool { return len(c.Pods("app=logs")) == 2 })
	c.Muster("delete", "ds,jobs,cronjobs", "--all")
	if len(c.Pods("")) > 0 {
		t.Errorf("pods are left:\n%s", c.Muster("get", "pods"))
	}
}

// In "make soak", the Job has 1,000 completions, and the leader is killed five times around the
// start of a minute.
func TestOnHostsJobsAndCronJobsRunExactlyOnceAcrossTakeovers(t *testing.T) {
	m := startThreeMachines(t, machinesConfig{})
	completions := pick(t, 60, 1000)
	// In the long form, a machine may be back before its lease ends. Each of its pods then costs a
	// retry: up to 24 in each of 6 takeovers.
	retries := pick(t, 6, 144)
	m.Apply(jobOf("name: many", fmt.Sprintf("completions: %d, parallelism: 24, backoffLimit: %d,", completions, retries), "sleep 0.5") +
		cronJobOf("tick", `schedule: "* * * * *", successfulJobsHistoryLimit: 100,`))
	created, err := time.Parse(time.RFC3339, m.Muster("get", "cronjob", "tick", "-o", "jsonpath={.metadata.creationTimestamp}"))
	m.noError(err)
	succeeded := func() int {
		n, _ := strconv.Atoi(m.Muster("get", "job", "many", "-o", "jsonpath={.status.succeeded}"))
		return n
	}
	takeOver := func(until string, cond func() bool) {
		leader, _ := m.awaitLeader(0, 1, 2)
		m.powerOff(leader)
		m.awaitLeader((leader+1)%3, (leader+2)%3)
		m.await(until, cond)
		m.powerOn(leader)
		m.awaitHealthy()
	}
	m.await("the Job has begun", func() bool { return succeeded() > 0 })
	takeOver("the dead machine's pods have failed", func() bool { return strings.Contains(m.Muster("get", "pods"), "NodeLost") })
	for i := range pick(t, 0, 5) {
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + time.Duration(i-3)*20*time.Millisecond)))
		takeOver("nothing", func() bool { return true })
	}
	m.Eventually(5*time.Minute, "the Job is complete", func() bool { return strings.Contains(m.Muster("get", "job", "many"), "Complete ") })
	phases := m.Muster("get", "pods", "-l", "job-name=many", "-o", "jsonpath={.items[*].status.phase}")
	if pods := strings.Count(phases, "Succeeded"); succeeded() != completions || pods != completions {
		t.Errorf("the status has %d successes, and %d pods have succeeded; want %d", succeeded(), pods, completions)
	}
	t.Log(m.Muster("get", "jobs"))
	m.await("there is one Job for each minute", func() bool {
		names, want := strings.Fields(m.Muster("get", "jobs", "-o", "jsonpath={.items[*].metadata.name}")), []string{"many"}
		for minute := created.Unix()/60 + 1; minute <= time.Now().Unix()/60; minute++ {
			want = append(want, fmt.Sprint("tick-", minute))
		}
		return slices.Equal(names, want)
	})
}

// Both workloads get 1,000 pods on 1,000 simulated nodes.
func TestOnHostsADaemonSetIsBoundAboutAsFastAsADeployment(t *testing.T) {
	if !soak(t) {
		t.Skip("needs the whole machine: make soak runs it")
	}
	const nodes = 1000
	m := startFirstCoordinator(t, machinesConfig{simulated: nodes, timed: true, options: []Option{WithLease(time.Minute, time.Minute)}})
	m.Muster("delete", "pods", "--all", "-n", "loadtest")
	bind := func(manifest string) time.Duration {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		stream, err := m.api.Pods.WatchPods(ctx, &musterv1.WatchPodsRequest{})
		m.noError(err)
		began, bound := time.Now(), map[string]bool{}
		for m.Apply(manifest); len(bound) < nodes; {
			r, err := stream.Recv()
			m.noError(err)
			if r.GetPod().GetNode() != "" {
				bound[r.GetPod().GetMeta().GetName()] = true
			}
		}
		took := time.Since(began)
		cancel()
		m.Muster("delete", "deployments,daemonsets", "--all")
		return took
	}
	var ratios []float64
	for range 3 {
		deployment, daemonSet := bind(sleepers("web", nodes)), bind(daemonSetOf("logs"))
		ratios = append(ratios, daemonSet.Seconds()/deployment.Seconds())
		t.Logf("Deployment %v, DaemonSet %v", deployment.Round(time.Millisecond), daemonSet.Round(time.Millisecond))
	}
	slices.Sort(ratios)
	if ratios[1] > 2 {
		t.Errorf("the DaemonSet takes %.1f times as long, at most 2", ratios[1])
	}
}
