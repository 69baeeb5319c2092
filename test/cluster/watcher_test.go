package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// mirror is a view that is built only from the events of client.Watch.
type mirror struct {
	conn *client.Client
	list proto.Message

	mu      sync.Mutex
	objects map[string]string
	synced  bool
	counts  map[client.EventType]int
}

// comparableText formats an object, without the fields of a probe that change with every attempt.
func comparableText(object proto.Message) string {
	if p, ok := object.(*musterv1.ProbeState); ok {
		p = proto.CloneOf(p)
		p.Last, p.RunLength = nil, 0
		return p.String()
	}
	return fmt.Sprint(object)
}

// startMirror watches until the test ends. It fails the test for every event that is not a
// difference.
func startMirror(t *testing.T, c *Cluster, watch, list proto.Message) *mirror {
	conn, err := client.FromConfig(filepath.Join(c.dataDir("coordinator"), "client.yaml"), "muster")
	if err != nil {
		t.Fatal(err)
	}
	m := &mirror{conn: conn, list: list, objects: map[string]string{}, counts: map[client.EventType]int{}}
	var wg sync.WaitGroup
	t.Cleanup(func() {
		wg.Wait()
		conn.Close()
	})
	wg.Go(func() {
		for e, err := range client.Watch[proto.Message](t.Context(), conn, watch) {
			if err != nil {
				if t.Context().Err() == nil {
					t.Errorf("%T ended: %v", watch, err)
				}
				return
			}
			m.mu.Lock()
			m.counts[e.Type]++
			old, known := m.objects[e.Key]
			switch text := comparableText(e.Object); {
			case e.Type == client.Synced || e.Type == client.Disconnected:
				m.synced = e.Type == client.Synced
			case known == (e.Type == client.Added), e.Type == client.Modified && text == old:
				t.Errorf("%s %s\nafter %q", e.Type, text, old)
			case e.Type == client.Deleted:
				delete(m.objects, e.Key)
			default:
				m.objects[e.Key] = text
			}
			m.mu.Unlock()
		}
	})
	return m
}

func (m *mirror) count(t client.EventType) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.counts[t]
}

// equalsList reports whether the view is in sync, and equals a fresh list.
func (m *mirror) equalsList(ctx context.Context) bool {
	var listed []string
	for object, err := range client.List[proto.Message](ctx, m.conn, m.list) {
		if err != nil {
			return false
		}
		listed = append(listed, comparableText(object))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, text := range m.objects {
		if !slices.Contains(listed, text) {
			return false
		}
	}
	return m.synced && len(listed) == len(m.objects)
}

func TestWatcherSurvivesCoordinatorKills(t *testing.T) {
	t.Parallel()
	c := Start(t, 2, WithLease(time.Minute, time.Minute))
	files, err := os.MkdirTemp("/var/tmp", "muster-verdicts-") // pods can't see the host's /tmp
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(files) })
	const pods = 6
	apply := func(i int) {
		c.Apply(fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata:
  name: p%d
  annotations: {muster.dev/failover: fast, probe.muster.dev/override: "main.readiness: period=200ms"}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    command: [sleep, "3600"]
    readinessProbe: {exec: {command: [test, -e, %s/%d]}, failureThreshold: 1, timeoutSeconds: 30}
`, i, files, i%pods))
	}
	flip := func(i int) {
		if path := filepath.Join(files, fmt.Sprint(i%pods)); os.Remove(path) != nil {
			os.WriteFile(path, nil, 0o644)
		}
	}
	for i := range pods {
		apply(i)
	}
	failing := &musterv1.ProbeFilter{Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE}
	mirrors := []*mirror{
		startMirror(t, c, &musterv1.WatchProbesRequest{}, &musterv1.ListProbesRequest{PageSize: 2}),
		startMirror(t, c, &musterv1.WatchProbesRequest{Filter: failing}, &musterv1.ListProbesRequest{Filter: failing}),
		startMirror(t, c, &musterv1.WatchPodsRequest{}, &musterv1.ListPodsRequest{PageSize: 2}),
	}
	probes, kills := mirrors[0], rounds(t)
	for round := range kills {
		c.Eventually(time.Minute, "the watcher is in sync", func() bool { return probes.count(client.Synced) > round })
		changes := probes.count(client.Modified)
		c.Eventually(time.Minute, "a verdict changes", func() bool {
			flip(rand.N(pods))
			return probes.count(client.Modified) > changes
		})
		c.Process("coordinator").Signal(syscall.SIGKILL)
		c.Process("coordinator").Wait(t, 10*time.Second)
		flip(round + 1)
		c.StartCoordinator()
		// The watchers are usually still waiting to reconnect, so they miss these changes.
		c.Muster("delete", "pod", fmt.Sprint("p", round), "--wait=false")
		apply(round + pods)
	}
	c.Eventually(time.Minute, "the verdicts in the view are the true ones", func() bool {
		probes.mu.Lock()
		defer probes.mu.Unlock()
		right := 0
		for _, text := range probes.objects {
			for i := kills; i < kills+pods; i++ {
				_, err := os.Stat(filepath.Join(files, fmt.Sprint(i%pods)))
				if strings.Contains(text, fmt.Sprintf(`"p%d"`, i)) && strings.Contains(text, "verdict:PROBE_RESULT_SUCCESS") == (err == nil) {
					right++
				}
			}
		}
		return right == pods && len(probes.objects) == pods
	})
	for _, m := range mirrors {
		c.Eventually(time.Minute, fmt.Sprintf("the view equals the response to %T", m.list), func() bool { return m.equalsList(t.Context()) })
		m.mu.Lock()
		t.Logf("%T: %v", m.list, m.counts)
		m.mu.Unlock()
	}
	if n := probes.count(client.Disconnected); n < kills {
		t.Errorf("%d events reported the %d kills", n, kills)
	}
}

// An old copy of the data directory has the same CA but a lower revision, and its coordinator
// accepts any higher revision.
func TestWatcherListsAgainAfterDataDirectoryIsRolledBack(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	dir := c.dataDir("coordinator")
	restart := func(between func() error) {
		c.Process("coordinator").Signal(syscall.SIGKILL)
		c.Process("coordinator").Wait(t, 10*time.Second)
		if err := between(); err != nil {
			t.Fatal(err)
		}
		c.StartCoordinator()
	}
	restart(func() error { return exec.Command("cp", "-a", dir, dir+".old").Run() })
	for i := range 10 {
		c.Apply(fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: c%d}}", i))
	}
	m := startMirror(t, c, &musterv1.WatchConfigMapsRequest{}, &musterv1.ListConfigMapsRequest{})
	c.Eventually(time.Minute, "the first list", func() bool { return m.count(client.Synced) > 0 })
	func() {
		// Block the watcher in its next event. It then notices the break only when the other
		// coordinator serves, and tries to resume there.
		m.mu.Lock()
		defer m.mu.Unlock()
		c.Apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: last}}")
		restart(func() error { return errors.Join(os.RemoveAll(dir), os.Rename(dir+".old", dir)) })
		if _, err := m.conn.Cluster.GetStatus(t.Context(), &musterv1.GetStatusRequest{}, grpc.WaitForReady(true)); err != nil {
			t.Fatal(err)
		}
	}()
	c.Eventually(20*time.Second, "the view equals a fresh list", func() bool { return m.equalsList(t.Context()) })
}
