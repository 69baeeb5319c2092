package supervisor

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestFindByEnvFindsProcessDuringExec(t *testing.T) {
	testenv.Slow(t, "keeps a CPU busy to provoke a race")
	script := filepath.Join(t.TempDir(), "again")
	if err := os.WriteFile(script, []byte("exec sh \"$0\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const mark = "MUSTER_TEST_MARK=again"
	cmd := exec.CommandContext(t.Context(), "sh", script)
	cmd.Env = append(os.Environ(), mark)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	const scans = 500
	missed := 0
	for range scans {
		if !slices.Equal(slices.Collect(findByEnv(proc.PIDs(), time.Minute, mark)), []int{cmd.Process.Pid}) {
			missed++
		}
	}
	if missed > 0 {
		t.Errorf("not found in %d of %d scans", missed, scans)
	}
}

func TestKillPodHonorsContext(t *testing.T) {
	rec := PodRecord{WorkDir: t.TempDir()}
	cmd := exec.Command("sleep", "1000")
	cmd.Env = append(os.Environ(), EnvPodDir+"="+rec.WorkDir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if KillPod(ctx, rec, time.Hour) {
		t.Error("KillPod reported success although its context was cancelled")
	}
	if !KillPod(t.Context(), rec, time.Minute) {
		t.Error("a process is still running")
	}
	select {
	case <-ended:
	case <-time.After(time.Minute):
		t.Error("the process still runs a minute after it was killed")
		cmd.Process.Kill()
	}
}
