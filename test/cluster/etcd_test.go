package cluster

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
)

// containers returns the sorted container IDs of the matching pods.
func (c *Cluster) containers(selector string) (ids []string) {
	c.t.Helper()
	var list struct {
		Items []struct {
			Status struct {
				ContainerStatuses []struct{ ContainerID string }
			}
		}
	}
	if err := c.JSON(&list, "get", "pods", "-l", selector); err != nil {
		c.t.Fatal(err)
	}
	for _, p := range list.Items {
		for _, s := range p.Status.ContainerStatuses {
			ids = append(ids, s.ContainerID)
		}
	}
	slices.Sort(ids)
	return ids
}

func TestPodsAndTheCoordinatorSurviveOutagesOfAnExternalEtcd(t *testing.T) {
	Binary(t) // if MUSTER_BIN is not set, skip the test before etcd starts
	t.Parallel()
	db := etcdtest.Start(t, etcdtest.Config{TLS: true})
	c := Start(t, 2, WithCoordinator("--etcd-endpoints", db.URL, "--etcd-ca", db.CA, "--etcd-cert", db.Cert, "--etcd-key", db.Key))
	c.Apply(sleepers("kept", 4))
	c.Eventually(30*time.Second, "the pods are ready", func() bool { return c.running("app=kept", 4) })
	before := c.containers("app=kept")
	first := c.Process("coordinator")
	file := filepath.Join(c.Dir, "a.snapshot")
	c.Muster("snapshot", "save", file)
	if out := c.Muster("snapshot", "verify", file, "-o", "jsonpath={.kinds.pods}"); out != "4" {
		t.Errorf("the snapshot has %q pods, want 4", out)
	}
	if _, err := os.Stat(filepath.Join(c.dataDir("coordinator"), "etcd")); err == nil {
		t.Error("there is an embedded store as well")
	}

	// The coordinator and the pods survive a short etcd outage.
	db.Kill()
	time.Sleep(4 * time.Second)
	if first.exited() {
		t.Fatalf("the coordinator exited:\n%s", tail(first.Log))
	}
	db.Restart()
	c.Eventually(30*time.Second, "the coordinator leads again", func() bool { return len(c.ReadyNodes()) == 2 })
	c.Apply(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"later"},"data":{"a":"b"}}`)
	if after := c.containers("app=kept"); !slices.Equal(before, after) {
		t.Errorf("containers %v, were %v", after, before)
	}

	// While etcd hangs, the coordinator cannot confirm that it still leads. Calls then say why they
	// fail.
	db.Stop()
	c.Eventually(30*time.Second, "calls fail for lack of a quorum", func() bool {
		_, err := c.Try("get", "pods")
		return err != nil && strings.Contains(err.Error(), "no quorum")
	})
	db.Continue()
	c.Eventually(30*time.Second, "the coordinator serves again and the nodes are Ready", func() bool {
		_, err := c.Try("status")
		return err == nil && len(c.ReadyNodes()) == 2
	})
	if after := c.containers("app=kept"); !slices.Equal(before, after) || first.exited() {
		t.Errorf("containers %v, were %v; ended %v", after, before, first.exited())
	}
}
