package cluster

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Each CronJob is a backup with a local claim, and its node dies during the first run. Only "make
// soak" waits for the alerts.
func TestACronJobThatALostNodeBlocksNamesTheCommandThatFreesIt(t *testing.T) {
	t.Parallel()
	c := Start(t, 3)
	c.Muster("cordon", "node-1", "node-2")
	names := map[string]string{"forbid": "Forbid", "replace": "Replace"}
	manifest := ""
	for name, policy := range names {
		manifest += fmt.Sprintf(`---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %[1]s},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: %[1]s}, spec: {schedule: "* * * * *", concurrencyPolicy: %[2]s,
  jobTemplate: {spec: {activeDeadlineSeconds: 45, template: {metadata: {labels: {app: backup}}, spec: {restartPolicy: Never,
    volumes: [{name: data, persistentVolumeClaim: {claimName: %[1]s}}],
    containers: [{name: main, command: [sleep, "9999"], volumeMounts: [{name: data, mountPath: /mnt}]}]}}}}}}
`, name, policy)
	}
	c.Apply(manifest)
	c.Eventually(3*time.Minute, "both backups run", func() bool { return c.running("app=backup", 2) })
	c.KillMachine("node-3")
	due := time.Now().Truncate(time.Minute).Add(time.Minute)
	time.Sleep(time.Until(due))

	alerts := func() int { return strings.Count(c.Muster("get", "alerts"), "CronJobMissed") }
	if soak(t) {
		time.Sleep(time.Until(due.Add(290 * time.Second)))
		if alerts() > 0 {
			t.Error("an alert has begun early")
		}
		c.Eventually(time.Minute, "each CronJob has one alert", func() bool { return alerts() == 2 })
		t.Log(c.Muster("get", "alerts"))
	}
	remedy := regexp.MustCompile(`the run of \S+ waits for job (\S+): .*"muster (delete pod [^"]+)"`)
	for name := range names {
		var match []string
		c.Eventually(time.Minute, "why names the Job and the command", func() bool {
			match = remedy.FindStringSubmatch(c.Muster("why", "cronjob/"+name))
			return match != nil
		})
		c.eventuallyPrints("JobAlreadyActive", "describe", "cronjob/"+name)
		t.Log(c.Muster("describe", "cronjob/"+name))
		c.Muster(strings.Fields(match[2])...)
		c.Eventually(time.Minute, "the next Job exists", func() bool {
			active := strings.TrimSpace(c.Muster("get", "cronjob", name, "-o", "jsonpath={.status.active[*].name}"))
			return active != "" && active != match[1]
		})
	}
	if soak(t) {
		c.StartAgent("node-3")
		c.Eventually(2*time.Minute, "the alerts end", func() bool { return alerts() == 0 })
	}
}
