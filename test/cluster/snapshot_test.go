package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// sleeping returns the sorted PIDs of the sleep processes with the given argument.
func sleeping(c *Cluster, seconds string) []int {
	pids := c.find(func(argv []string) bool {
		return len(argv) == 2 && filepath.Base(argv[0]) == "sleep" && argv[1] == seconds
	})
	slices.Sort(pids)
	return pids
}

// restore replaces the stopped coordinator's data directory with one restored from a snapshot.
func (c *Cluster) restore(file string) {
	c.t.Helper()
	old, dir := c.dataDir("coordinator")+"-old", c.dataDir("coordinator")
	if err := os.Rename(dir, old); err != nil {
		c.t.Fatal(err)
	}
	c.Muster("snapshot", "restore", file, "--data-dir", dir, "--secrets-key", filepath.Join(old, "secrets.key"))
}

func TestRestoreKeepsContainersRunningAndEpochsIncreasing(t *testing.T) {
	Binary(t)
	t.Parallel()
	// The fenced pods must outlive a restore and a start. Beside other tests, these can take more
	// than the 7 s that a lease of 10 s allows.
	c := Start(t, 2, WithLease(20*time.Second, 5*time.Second))
	kept, moved := c.NewWriters("kept"), c.NewWriters("moved")
	sleeper := func(n int) string { return fmt.Sprintf("7%d%d", os.Getpid(), n) } // a unique argument for "sleep", to find its processes
	fast, later, replaced := sleeper(1), sleeper(2), sleeper(3)
	c.Apply(strings.ReplaceAll(sleepers("fast", 3), "1000000", fast))
	c.Apply(strings.ReplaceAll(sleepers("replaced", 2), "1000000", replaced))
	c.Apply(kept.Manifest("kept"))
	c.Apply(moved.Manifest("moved"))
	c.Apply(`{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"stringData":{"a":"b"}}`)
	c.Eventually(30*time.Second, "the pods run", func() bool {
		return c.running("app=fast", 3) && c.running("app=replaced", 2) && len(c.epochs(kept)) == 1 && len(c.epochs(moved)) == 1
	})
	file := filepath.Join(c.Dir, "a.snapshot")
	c.Muster("snapshot", "save", file)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file has mode %v, %v", info.Mode(), err)
	}
	if _, err := c.Try("snapshot", "save", file); err == nil || !strings.Contains(err.Error(), "exists") {
		t.Errorf("a second save to the same file: %v", err)
	}
	if out := c.Muster("snapshot", "verify", file); !strings.Contains(out, "pods:") || !strings.Contains(out, "intact") {
		t.Errorf("verify says %q", out)
	}

	// Change the cluster after the snapshot was taken: move, create and delete objects.
	snapped := sleeping(c, replaced)
	c.Muster("delete", "pods", "-l", "app=replaced")
	c.Muster("move", "moved")
	c.Apply(strings.ReplaceAll(sleepers("later", 1), "1000000", later))
	c.Eventually(30*time.Second, "the later changes are there", func() bool {
		now := sleeping(c, replaced)
		renewed := len(now) == 2 && !slices.Contains(snapped, now[0]) && !slices.Contains(snapped, now[1]) // PIDs wrap, so they have no order
		return len(c.epochs(moved)) == 2 && c.running("app=later", 1) && renewed
	})
	between := sleeping(c, replaced)
	c.Muster("delete", "secret", "s")
	before := sleeping(c, fast)

	// Use SIGKILL, so that fenced pods keep their normal lease. A graceful shutdown would extend
	// the leases.
	p := c.Process("coordinator")
	if err := p.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	p.Wait(t, 5*time.Second)
	c.restore(file)
	c.StartCoordinator()
	c.Eventually(30*time.Second, "the nodes are back", func() bool { return len(c.ReadyNodes()) == 2 })
	if out := c.Muster("status"); !strings.Contains(out, "restored from a snapshot") {
		t.Errorf("status does not mention the restore: %s", out)
	}
	if out := c.Muster("get", "secret", "s", "-o", "jsonpath={.data.a}"); out != "Yg==" {
		t.Errorf("the secret is %q", out)
	}
	if len(c.Pods("app=later")) != 0 {
		t.Error("a pod from after the snapshot is still there")
	}
	c.Eventually(30*time.Second, "pods missing from the snapshot are replaced without a gap", func() bool {
		now := sleeping(c, replaced)
		if len(now) < 2 {
			t.Errorf("only %v run", now)
		}
		return c.running("app=replaced", 2) && len(now) == 2 && !slices.Contains(now, between[0]) && !slices.Contains(now, between[1])
	})
	c.Eventually(10*time.Second, "the Deployment created after the snapshot stops", func() bool { return len(sleeping(c, later)) == 0 })
	unharmed := func() bool {
		now, epochs := sleeping(c, fast), c.epochs(kept)
		ok := slices.Equal(now, before) && len(before) == 3 && len(epochs) == 1
		if !ok {
			t.Logf("sleepers %v, were %v; epochs of the fenced pod: %v", now, before, epochs)
		}
		return ok
	}
	p = c.Process("coordinator")
	c.noError(p.cmd.Process.Kill()) // the next term must confirm the bindings again
	p.Wait(t, 5*time.Second)
	resumed := len(c.logged("node-1", "lease resumed"))
	c.StartCoordinator()
	// Wait longer than the lease TTL. This proves that the restored coordinator accepts lease
	// renewals.
	c.Throughout(c.LeaseTTL+5*time.Second, "unchanged pods keep running", unharmed)
	if now := c.logged("node-1", "lease resumed"); len(now) > resumed {
		t.Errorf("a lease of an earlier term was resumed during the recovery: %q", now)
	}
	written := bytesWritten(t, kept)
	c.Eventually(10*time.Second, "the fenced pod keeps writing", func() bool { return bytesWritten(t, kept) > written })

	if rounds(t) < 20 {
		return // the rest takes more than two minutes, so it runs only in "make soak"
	}
	// The pod "moved" changed nodes after the snapshot, so the restored store has an outdated
	// binding for it. The coordinator waits until all leases from before the restore have expired.
	// It then starts the pod with a higher epoch.
	c.Eventually(180*time.Second, "the moved pod runs again", func() bool { return len(c.epochs(moved)) == 3 })
	if !unharmed() {
		t.Error("unchanged pods were disrupted")
	}
	c.Eventually(10*time.Second, "status no longer mentions the restore", func() bool {
		return !strings.Contains(c.Muster("status"), "restored from a snapshot")
	})
}

// epochs returns the epochs of the pod instances that w has recorded. It fails the test if two
// instances ran at the same time.
func (c *Cluster) epochs(w *Writers) []int64 {
	c.t.Helper()
	epochs, err := w.Epochs()
	if err != nil {
		c.t.Fatal(err)
	}
	return epochs
}

func bytesWritten(t *testing.T, w *Writers) int64 {
	t.Helper()
	info, err := os.Stat(w.path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}
