package cluster

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
)

// BenchmarkRolloutCost rolls out 3,000 pods on 1,000 simulated nodes with 90,000 probes, first with
// the build in MUSTER_BASELINE_BIN and then with MUSTER_BIN. It reports the ratios of their store
// transactions and of their coordinators' peak memory.
func BenchmarkRolloutCost(b *testing.B) {
	baseline := os.Getenv("MUSTER_BASELINE_BIN")
	if baseline == "" {
		b.Skip("MUSTER_BASELINE_BIN is not set")
	}
	for b.Loop() {
		wasWrites, wasMemory := rolloutCost(b, baseline)
		writes, memory := rolloutCost(b, Binary(b))
		b.Logf("transactions: %d, were %d; peak memory: %d MiB, was %d MiB", writes, wasWrites, memory>>10, wasMemory>>10)
		b.ReportMetric(float64(writes)/float64(wasWrites), "transactions/baseline")
		b.ReportMetric(float64(memory)/float64(wasMemory), "memory/baseline")
	}
}

// rolloutCost runs "muster loadtest fleet" until its rollout is complete. It returns the store's
// transactions during the rollout, and the coordinator's peak resident memory since its start.
func rolloutCost(b *testing.B, bin string) (transactions, peakKiB int64) {
	check := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	tmp := b.TempDir()
	cmd := exec.Command(bin, "loadtest", "fleet", "--agents", "1000", "--lease-ttl", "60s", "--duration", "5s", "--warmup", "0s")
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
	check(cmd.Start())
	defer func() {
		_ = cmd.Process.Signal(syscall.SIGINT) // the load test removes its coordinator and agents
		_ = cmd.Wait()
	}()
	var found []string
	for end := time.Now().Add(time.Minute); len(found) == 0; time.Sleep(100 * time.Millisecond) {
		found, _ = filepath.Glob(filepath.Join(tmp, "*", "loadtest", "client.yaml"))
		if len(found) == 0 {
			found, _ = filepath.Glob(filepath.Join(tmp, "*", "client.yaml")) // where an older baseline has it
		}
		if time.Now().After(end) {
			b.Fatal("the coordinator did not start")
		}
	}
	config, err := clientconfig.Load(found[0])
	check(err)
	conn, err := config.Contexts[0].Dial()
	check(err)
	defer conn.Close()
	watch, err := musterv1.NewDeploymentServiceClient(conn).WatchDeployments(b.Context(), &musterv1.WatchDeploymentsRequest{})
	check(err)
	for first := int64(0); transactions == 0; {
		m, err := watch.Recv()
		check(err)
		meta := m.GetDeployment().GetMeta()
		s := m.GetDeployment().GetStatus()
		n := m.GetDeployment().GetSpec().GetReplicas()
		switch {
		case meta.GetGeneration() < 2:
		case first == 0:
			first = meta.GetRevision()
		case s.GetObservedGeneration() == 2 && s.GetUpdatedReplicas() == n && s.GetReadyReplicas() == n && s.GetReplicas() == n:
			transactions = meta.GetRevision() - first
		}
	}
	pid, err := os.ReadFile(filepath.Join(filepath.Dir(found[0]), "pid"))
	check(err)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%s/status", bytes.TrimSpace(pid)))
	check(err)
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(peak, &peakKiB)
	check(err)
	return transactions, peakKiB
}
