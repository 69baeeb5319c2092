package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// sharedSet returns the StatefulSet "db". Its pod runs a shell script as nobody, with a shared
// claim at /mnt/data.
func sharedSet(script string) string {
	return fmt.Sprintf(`apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      hostNetwork: true
      securityContext: {runAsUser: 65534}
      containers: [{name: main, command: [sh, -c, %q], volumeMounts: [{name: data, mountPath: /mnt/data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: shared, accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}
`, script)
}

// postgresPrograms returns the directory of Debian's PostgreSQL programs.
func postgresPrograms(t *testing.T) string {
	t.Helper()
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(programs) == 0 {
		skipUnlessCI(t, "PostgreSQL is not installed")
	}
	return filepath.Dir(programs[0])
}

func TestOnHostsPostgreSQLOnASharedClaimMovesAndKeepsEveryCommittedRow(t *testing.T) {
	onlyInSoak(t)
	Binary(t)
	bin := postgresPrograms(t)
	t.Parallel()
	dir := t.TempDir()
	c := Start(t, 3, OnHosts(t, 3), WithLease(10*time.Second, 10*time.Second), func(c *Cluster) {
		c.agentFlags = []string{"--shared-volume-dir", dir}
	})
	c.Apply(sharedSet(`export PGDATA=/mnt/data/db PATH=` + bin + `:$PATH
[ -e $PGDATA ] || { initdb -N -U postgres -A trust && echo 'host all all all trust' >>$PGDATA/pg_hba.conf; }
while :; do echo $MUSTER_EPOCH >>/mnt/data/epochs; sleep 0.1; done &
exec postgres -h '*' -k /tmp -c shared_buffers=8MB -c dynamic_shared_memory_type=mmap`))
	query := func(node, sql string) (string, error) {
		return tryOn(c, "coordinator", "timeout", "5", bin+"/psql", "-h", c.host(node), "-U", "postgres", "-Atq", "-c", sql)
	}
	home := func() string { return c.Pod("db-0").Spec.NodeName }
	c.Eventually(2*time.Minute, "the server answers", func() bool {
		if home() == "" {
			return false
		}
		_, err := query(home(), "create table if not exists t (n int)")
		return err == nil
	})

	// The client sends rows to all nodes, so it finds a new server at once, and also an old one
	// that still runs.
	var mu sync.Mutex
	var clients sync.WaitGroup
	var stop atomic.Bool
	var row atomic.Int64
	committed := map[string][]string{}
	rowsOn := func(node string) int {
		mu.Lock()
		defer mu.Unlock()
		return len(committed[node])
	}
	nodes := c.ReadyNodes()
	for _, node := range nodes {
		clients.Go(func() {
			for ; !stop.Load(); time.Sleep(200 * time.Millisecond) {
				n := strconv.FormatInt(row.Add(1), 10)
				if _, err := query(node, "insert into t values ("+n+")"); err == nil {
					mu.Lock()
					committed[node] = append(committed[node], n)
					mu.Unlock()
				}
			}
		})
	}
	defer clients.Wait()
	defer stop.Store(true)
	cutOff := cut(func(c *Cluster, node string) { c.net.Cut(node) })
	for name, f := range map[string]fault{"killed": rebootedMachine, "cut off": cutOff, "frozen": stoppedMachine} {
		for range pick(t, 1, 10) {
			from, before := home(), map[string]int{}
			for _, node := range nodes {
				before[node] = rowsOn(node)
			}
			f.begin(c, from)
			took := c.Eventually(c.LeaseTTL+pick(t, time.Minute, 5*time.Second), "another node commits a row", func() bool {
				return slices.ContainsFunc(nodes, func(node string) bool { return node != from && rowsOn(node) > before[node] })
			})
			t.Logf("%s was %s: writes after %v", from, name, took.Round(100*time.Millisecond))
			f.end(c, from)
			c.Eventually(time.Minute, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == 3 })
			to := home()
			c.Eventually(time.Minute, "the new server commits more rows", func() bool { return rowsOn(to) > before[to]+5 })
		}
	}
	stop.Store(true)
	clients.Wait()
	out, err := query(home(), "select n from t")
	c.noError(err)
	stored, all := strings.Fields(out), slices.Concat(committed[nodes[0]], committed[nodes[1]], committed[nodes[2]])
	if lost := slices.DeleteFunc(slices.Clone(all), func(n string) bool { return slices.Contains(stored, n) }); len(lost) > 0 {
		t.Errorf("committed rows are lost: %v", lost)
	}
	epochs, _ := filepath.Glob(filepath.Join(dir, "volumes", "*", "epochs"))
	t.Logf("%d rows, %d instances", len(all), len(c.mustHaveOneWriter(&Writers{path: epochs[0]})))

	c.Muster("delete", "statefulset", "db")
	c.Muster("delete", "pvc", "data-db-0")
	c.Eventually(30*time.Second, "the data is deleted", func() bool {
		left, _ := os.ReadDir(filepath.Join(dir, "volumes"))
		return len(left) == 0
	})
}

// The NFS client of Linux 6.1 sends the writes of a killed process when it reaches the server
// again, even with the mount option "sync" and after its NFS lease has expired. They then overwrite
// newer data. "make soak SUITE=guest-amd64" runs this test.
func TestOnNFSTheLateWritesOfACutOffNodeDoNotReachItsSuccessor(t *testing.T) {
	if os.Getenv("MUSTER_NFS") == "" {
		t.Skip("changes the machine's NFS server: make soak SUITE=guest-amd64 runs it")
	}
	export := t.TempDir()
	mount := t.TempDir()
	command := filepath.Join(t.TempDir(), "fence")
	if err := os.WriteFile(command, []byte(`#!/bin/sh -e
test -e "$0.works"
nft "add table ip nfs; add chain ip nfs in { type filter hook input priority 0; }; add rule ip nfs in ip saddr $2 tcp dport 2049 drop"
`), 0o755); err != nil {
		t.Fatal(err)
	}
	c := Start(t, 0, OnHosts(t, 2), WithLease(10*time.Second, 10*time.Second), WithCoordinator("--storage-fence-command", command))
	c.runOn("coordinator", "sh", "-ec", `mount -t nfsd nfsd /proc/fs/nfsd; exportfs -o rw,no_root_squash,no_subtree_check,fsid=0 "*:$0"
rpc.mountd -N 3 >/dev/null 2>&1; rpc.nfsd -N 3 -G 10 -L 10 2>/dev/null`, export)
	for _, node := range []string{"node-1", "node-2"} {
		c.runOn(node, "unshare", "--uts", "sh", "-ec", `hostname $0; mount -t nfs -o vers=4.2 $1:/ $2`, node, c.host("coordinator"), mount)
		c.StartAgent(node, "--shared-volume-dir", mount)
		defer c.runOn(node, "umount", "--lazy", mount) // this would hang once the host has lost its network
	}
	// The first instance keeps writing to an open file, so its kernel always has cached writes. A
	// later one replaces the content once.
	c.Apply(sharedSet(`cd /mnt/data; if [ -e f ]; then echo new >f; exec sleep 3600; fi
echo old >f; exec 3<>f; while :; do echo old >&3; sleep 0.2; done`))
	has := func(want string) func() bool {
		return func() bool {
			files, _ := filepath.Glob(filepath.Join(export, "volumes", "*", "f"))
			text, _ := os.ReadFile(strings.Join(files, ""))
			return len(text) > 0 && strings.Contains(string(text), "old") == (want == "old")
		}
	}
	c.Eventually(2*time.Minute, "the first instance writes", has("old"))
	c.Eventually(time.Minute, "both nodes are Ready", func() bool { return len(c.ReadyNodes()) == 2 })
	from := c.Pod("db-0").Spec.NodeName
	c.net.Cut(from)
	c.Eventually(time.Minute, "the command fails", func() bool { return strings.Contains(c.Muster("get", "events"), "StorageFenceFailed") })
	if node := c.Pod("db-0").Spec.NodeName; node != from {
		t.Fatalf("the pod has moved to %s, although the old node still has access", node)
	}
	c.noError(os.WriteFile(command+".works", nil, 0o644))
	c.Eventually(2*time.Minute, "the second instance writes", has("new"))
	c.net.Heal(from)
	c.Eventually(2*time.Minute, "the old node is back", func() bool { return len(c.ReadyNodes()) == 2 })
	c.Throughout(15*time.Second, "the data stays", has("new"))

	t.Log("the old node gets its access back without a reboot, which shows that it has kept a write")
	c.runOn("coordinator", "nft", "delete", "table", "ip", "nfs")
	c.Eventually(3*time.Minute, "the late write arrives", has("old"))
	c.Muster("delete", "statefulset", "db")
}
