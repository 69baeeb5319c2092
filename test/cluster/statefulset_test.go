package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// ledger is a StatefulSet whose pod appends a line to a file in its claim at every start. It is
// ready once it has done that.
const ledger = `apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {fsGroup: 2000}
      containers:
      - name: main
        command: [sh, -c, 'echo x >>/mnt/data/f; touch /tmp/up; exec sleep 3600']
        startupProbe: {exec: {command: [test, -e, /tmp/up]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 30}
        volumeMounts: [{name: data, mountPath: /mnt/data, subPath: a/b}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
`

// The nodes are unprivileged, because only such nodes hide their data directory from containers.
func TestOnHostsAPodWithALocalClaimNeverStartsWithoutItsData(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 2), WithImages("--allow-privileged-pods=false", "--run-as=nobody", "--host-group-allow=2000"))
	if _, err := c.run(ledger, "apply", "--dry-run=server", "-f", "-"); err != nil {
		t.Errorf("dry run: %v", err)
	}
	c.Apply(ledger)
	id, starts := "", 0
	mustStartAgain := func(after string) {
		t.Helper()
		id, starts = newInstance(c, "ledger-0", id), starts+1
		got := c.Muster("exec", "statefulset/ledger", "--", "sh", "-c", "echo $(wc -l </mnt/data/f) $(stat -c %g /mnt/data/f)")
		if want := fmt.Sprintln(starts, 2000); got != want {
			t.Fatalf("after %s: the lines and the group are %q, want %q", after, got, want)
		}
	}
	volumes := func() []string {
		all, _ := filepath.Glob(filepath.Join(c.Dir, "node-?", "volumes", "*"))
		return all
	}
	mustStartAgain("the first start")
	home, data := c.Pod("ledger-0").Spec.NodeName, volumes()[0]

	c.Muster("rollout", "restart", "statefulset/ledger")
	c.Muster("rollout", "status", "statefulset/ledger")
	mustStartAgain("a rollout")

	c.Muster("drain", home)
	c.eventuallyPrints("volume claims, which is on "+home, "why", "ledger-0")
	c.eventuallyPrints("muster uncordon "+home, "why", "ledger-0")
	c.Muster("uncordon", home)
	mustStartAgain("a drain")

	rebootedMachine.begin(c, home)
	c.eventuallyPrints("a local volume claim (data-ledger-0), so it waits for node "+home, "why", "ledger-0")
	rebootedMachine.end(c, home)
	mustStartAgain("a node loss")

	c.Muster("delete", "statefulset", "ledger")
	if err := os.Rename(data, filepath.Join(c.Dir, "away")); err != nil {
		t.Fatal(err)
	}
	c.Apply(ledger)
	c.eventuallyPrints("its data is missing: bring back "+data, "get", "events")
	if err := os.Rename(filepath.Join(c.Dir, "away"), data); err != nil {
		t.Fatal(err)
	}
	mustStartAgain("the return of the data")

	c.Muster("delete", "pvc", "data-ledger-0", "--wait=false")
	if out := c.Muster("get", "pvc"); !strings.Contains(out, "Terminating") || len(volumes()) != 1 {
		t.Fatalf("a claim in use: %s; directories: %v", out, volumes())
	}
	c.Muster("delete", "pod", "ledger-0")
	starts = 0
	mustStartAgain("the deletion of the claim")
	c.Eventually(30*time.Second, "the old data is deleted", func() bool { return len(volumes()) == 1 && volumes()[0] != data })

	home = c.Pod("ledger-0").Spec.NodeName
	c.KillMachine(home)
	c.eventuallyPrints("--allow-second-copy", "why", "ledger-0")
	c.Muster("delete", "pvc", "data-ledger-0", "--wait=false")
	c.Muster("delete", "pod", "ledger-0", "--allow-second-copy")
	starts = 0
	mustStartAgain("giving up a dead node's data")

	// The node returns with a directory that the cluster does not know, as after a restore.
	const forgotten = "volumes/11111111-2222-4333-8444-555555555555"
	if err := os.Mkdir(filepath.Join(c.Dir, home, forgotten), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(c.Dir, home, "state", forgotten), []byte("default/data-ledger-0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	rebootedMachine.end(c, home)
	c.eventuallyPrints(forgotten, "why", "ledger-0")
	c.eventuallyPrints("DataLeftBehind", "describe", "pvc", "data-ledger-0")
}

func TestOnHostsALocalClaimKeepsItsDataAfterARestoreFromAnOlderSnapshotAndWithANewDataDirectory(t *testing.T) {
	Binary(t)
	if rounds(t) < 20 {
		t.Skip("it waits two minutes for the end of a recovery: make soak runs it")
	}
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 2), WithImages("--allow-privileged-pods=false", "--run-as=nobody", "--host-group-allow=2000"))
	snapshot := filepath.Join(c.Dir, "a.snapshot")
	c.Muster("snapshot", "save", snapshot)
	c.Apply(ledger)
	id, home := newInstance(c, "ledger-0", ""), c.Pod("ledger-0").Spec.NodeName
	volumes := filepath.Join(c.dataDir(home), "volumes")
	claimDir := func() string {
		return filepath.Join(volumes, c.Muster("get", "pvc", "data-ledger-0", "-o", "jsonpath={.metadata.uid}"))
	}
	mustHaveStarted := func(times int) {
		t.Helper()
		id = newInstance(c, "ledger-0", id)
		if got := c.Muster("exec", "ledger-0", "--", "sh", "-c", "wc -l </mnt/data/f"); got != fmt.Sprintln(times) {
			t.Fatalf("the file has %q lines, want %d", got, times)
		}
	}
	rename := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	data := claimDir()

	c.KillMachine(home)
	c.signal(syscall.SIGKILL, c.Process("coordinator").Pid())
	c.Process("coordinator").Wait(t, 5*time.Second)
	c.restore(snapshot)
	c.StartCoordinator()
	c.Eventually(4*time.Minute, "the recovery ends", func() bool { return !strings.Contains(c.Muster("status"), "restored from a snapshot") })
	c.Apply(ledger)
	c.eventuallyPrints("node "+home+" has not connected since the restore", "why", "ledger-0")
	rebootedMachine.end(c, home)
	c.eventuallyPrints("rename volumes/"+filepath.Base(data), "why", "ledger-0")
	c.KillMachine(home)
	// A rebooted agent restarts a pod of the class "stay" without a coordinator. So the old pod may
	// have added a line before it was stopped.
	file, err := os.ReadFile(filepath.Join(data, "a/b/f"))
	oldStarts := strings.Count(string(file), "\n")
	if oldStarts != 1 && oldStarts != 2 {
		t.Fatalf("the old pod has started %d times, want 1 or 2: %v", oldStarts, err)
	}
	rename(data, claimDir())
	rebootedMachine.end(c, home)
	mustHaveStarted(oldStarts + 1)

	data, oldDir := claimDir(), filepath.Join(c.Dir, "old")
	c.KillMachine(home)
	rename(c.dataDir(home), oldDir)
	c.eventuallyPrints("--allow-second-copy", "why", "ledger-0")
	c.Muster("delete", "pod", "ledger-0", "--allow-second-copy")
	c.Muster("delete", "node", home)
	rebootedMachine.end(c, home)
	c.Eventually(time.Minute, "the new agent joins", func() bool { return len(c.ReadyNodes()) == 2 })
	c.eventuallyPrints("has lost its data on node "+home, "why", "ledger-0")
	c.KillMachine(home)
	rename(filepath.Join(oldDir, "volumes", filepath.Base(data)), data)
	rebootedMachine.end(c, home)
	mustHaveStarted(oldStarts + 2)
}

func TestPostgreSQLAsAStatefulSetKeepsItsRows(t *testing.T) {
	images := os.Getenv("MUSTER_IMAGES")
	if images == "" {
		t.Skip("needs images of real servers: make soak SUITE=images runs it")
	}
	c := Start(t, 0, OnHosts(t, 1), WithLease(10*time.Second, 10*time.Second))
	registry := c.host("coordinator") + ":5000"
	c.serveImages(registry, images, []realServer{{image: "postgres"}})
	c.agentFlags = []string{"--images=", "--run-as=", "--allow-privileged-pods=false", "--insecure-registry", registry} // a default node
	c.StartAgent(onlyNode)
	example := repoFile(t, "deploy/examples/database/postgres.yaml")
	c.Apply(strings.Replace(example, "image: postgres:17", "image: "+registry+"/postgres:1", 1))
	query := func(sql string) string {
		t.Helper()
		return c.Muster("exec", "db-0", "--", "psql", "-U", "postgres", "-Atq", "-c", sql)
	}
	id := newInstance(c, "db-0", "")
	query("create table t (n int)")
	for i, cause := range []func(){
		func() { c.Muster("rollout", "restart", "statefulset/db") },
		func() {
			rebootedMachine.begin(c, onlyNode)
			rebootedMachine.end(c, onlyNode)
		},
	} {
		query("insert into t select generate_series(1, 1000)")
		cause()
		id = newInstance(c, "db-0", id)
		if got, want := query("select count(*) from t"), fmt.Sprintln(1000*(i+1)); got != want {
			t.Fatalf("round %d: %q rows, want %q", i, got, want)
		}
	}
}
