package cluster

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// probeState contains the fields of "muster get probes -o json" that the store keeps.
type probeState struct {
	Pod                 struct{ Name string }
	Node, Kind, Verdict string
	Since               time.Time
	Stale               bool
	Cause               struct {
		Time            time.Time
		Outcome, Output string
		Duration        float64 `json:"duration_us"`
	}
}

// probedCluster is a cluster whose probe states a test follows through restarts.
type probedCluster struct{ *Cluster }

func (c probedCluster) probeStates() []probeState {
	c.t.Helper()
	var list struct{ Items []probeState }
	if err := c.JSON(&list, "get", "probes"); err != nil {
		c.t.Fatal(err)
	}
	return list.Items
}

// probedPods starts n pods with a liveness and a readiness probe. The readiness probes of the odd
// pods fail. It returns the states of all probes, after each has run.
func (c probedCluster) probedPods(n int) (states []probeState) {
	c.t.Helper()
	var pods strings.Builder
	for i := range n {
		fmt.Fprintf(&pods, `---
apiVersion: v1
kind: Pod
metadata: {name: p%d}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    command: [sleep, "1000"]
    livenessProbe: {exec: {command: [echo, alive]}, timeoutSeconds: 30}
    readinessProbe: {exec: {command: [sh, -c, 'echo report of p%[1]d; exit %d']}, timeoutSeconds: 30, failureThreshold: 1}
`, i, i%2)
	}
	c.Apply(pods.String())
	c.Eventually(60*time.Second, "every verdict has a cause", func() bool {
		failing, caused := 0, 0
		states = c.probeStates()
		for _, s := range states {
			if s.Cause.Outcome == s.Verdict && !s.Stale {
				caused++
			}
			if s.Verdict == "failure" && strings.TrimSpace(s.Cause.Output) == "report of "+s.Pod.Name {
				failing++
			}
		}
		return caused == 2*n && failing == n/2
	})
	return states
}

// snapshotWith waits until the store no longer changes, and saves a snapshot that must have the
// probes of n pods. It returns the file.
func (c probedCluster) snapshotWith(n int) string {
	c.t.Helper()
	file := filepath.Join(c.Dir, "probes.snapshot")
	last := ""
	quiet := time.Now()
	c.Eventually(30*time.Second, "the verdicts are stored", func() bool {
		if revision := regexp.MustCompile(`revision \d+`).FindString(c.Muster("status")); revision != last {
			last, quiet = revision, time.Now()
		}
		return time.Since(quiet) > 2*time.Second
	})
	c.Muster("snapshot", "save", file)
	if got := c.Muster("snapshot", "verify", file, "-o", "jsonpath={.kinds.probes}"); got != fmt.Sprint(n) {
		c.t.Fatalf("the snapshot has the probes of %q pods, want %d", got, n)
	}
	return file
}

func (c probedCluster) killProcesses(names ...string) {
	c.t.Helper()
	for _, name := range names {
		if err := c.Process(name).Signal(syscall.SIGKILL); err != nil {
			c.t.Fatal(err)
		}
		c.Process(name).Wait(c.t, 10*time.Second)
	}
}

func TestVerdictsOutliveAllAgentsAndTheCoordinator(t *testing.T) {
	t.Parallel()
	c := probedCluster{Start(t, 2, WithLease(time.Minute, time.Minute))}
	want := c.probedPods(20)
	snapshot := c.snapshotWith(20)
	for i := range want {
		want[i].Stale = true
	}
	check := func(when string) {
		t.Helper()
		if diff := cmp.Diff(want, c.probeStates()); diff != "" {
			t.Errorf("%s, the probes differ (-want +got):\n%s", when, diff)
		}
		for _, command := range [][]string{{"get", "probes", "p1"}, {"probe", "history", "p1"}, {"why", "p1"}} {
			out := c.Muster(command...)
			if !strings.Contains(out, "report of p1") || command[0] == "get" && !strings.Contains(out, "failure,stale") {
				t.Errorf("%s, muster %s prints:\n%s", when, strings.Join(command, " "), out)
			}
		}
	}
	c.killProcesses("node-1", "node-2", "coordinator")
	c.StartCoordinator()
	check("after a restart")

	c.killProcesses("coordinator")
	c.restore(snapshot)
	c.StartCoordinator()
	check("after a restore")

	c.StartAgent("node-1")
	c.StartAgent("node-2")
	c.Eventually(60*time.Second, "no verdict is stale", func() bool {
		return !strings.Contains(c.Muster("get", "probes"), "stale")
	})
}

func TestHistoryHasTheChangesOnTheOldNodeAfterAMove(t *testing.T) {
	t.Parallel()
	c := probedCluster{Start(t, 2)}
	c.probedPods(2)
	from := c.Pod("p1").Spec.NodeName
	to := map[string]string{"node-1": "node-2", "node-2": "node-1"}[from]
	c.Muster("move", "p1")
	c.Eventually(30*time.Second, "the pod is probed on its new node", func() bool {
		return strings.Contains(c.Muster("probe", "history", "p1", "--changes", "--kind", "readiness"), to)
	})
	for _, command := range [][]string{{"probe", "history", "p1"}, {"why", "p1"}} {
		out, found := c.Muster(command...), false
		for line := range strings.Lines(out) {
			found = found || strings.Contains(line, from) && strings.Contains(line, "report of p1")
		}
		if !found {
			t.Errorf("muster %s lacks the failure on %s:\n%s", strings.Join(command, " "), from, out)
		}
	}
}

func TestAnEtcdClientCanReadTheVerdicts(t *testing.T) {
	Binary(t) // if MUSTER_BIN is not set, skip the test before etcd starts
	t.Parallel()
	db := etcdtest.Start(t, etcdtest.Config{})
	c := probedCluster{Start(t, 1, WithCoordinator("--etcd-endpoints", db.URL))}
	want := map[string]string{}
	for _, s := range c.probedPods(4) {
		want[s.Pod.Name+" "+s.Kind] = fmt.Sprint(s.Verdict, s.Since.UTC(), s.Cause.Output)
	}
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{db.URL}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer etcd.Close()
	read := func() map[string]string {
		const prefix = "/muster/v1/probes/default/"
		resp, err := etcd.Get(t.Context(), prefix, clientv3.WithPrefix())
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]string{}
		word := func(enum fmt.Stringer) string { return strings.ToLower(strings.Split(enum.String(), "_")[2]) }
		for _, kv := range resp.Kvs {
			record := &musterv1.ProbeRecord{}
			if err := proto.Unmarshal(kv.Value, record); err != nil {
				t.Fatal(err)
			}
			for _, change := range record.GetChanges() { // the last change of a probe has its verdict
				probe := strings.TrimPrefix(string(kv.Key), prefix) + " " + word(change.GetKind())
				got[probe] = fmt.Sprint(word(change.GetVerdict()), change.GetTime().AsTime(), change.GetCause().GetOutput())
			}
		}
		return got
	}
	c.Eventually(10*time.Second, fmt.Sprint("etcd has the verdicts ", want), func() bool { return cmp.Equal(read(), want) })
	c.Muster("delete", "pod", "p0", "p1", "p2", "p3")
	c.Eventually(30*time.Second, "the records are deleted with their pods", func() bool { return len(read()) == 0 })
}
