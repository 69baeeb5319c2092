package dev

import (
	"os/exec"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/proc"
)

func TestAwaitExitWaitsUntilTheProcessIsGone(t *testing.T) {
	dying := exec.Command("sleep", "0.3")
	if err := dying.Start(); err != nil {
		t.Fatal(err)
	}
	defer dying.Wait()
	before, _ := proc.ReadStat(dying.Process.Pid)
	start := time.Now()
	awaitExit(t.Context(), map[processID]bool{{before.PID, before.StartTime}: true})
	if after, _ := proc.ReadStat(dying.Process.Pid); !after.Dead() && time.Since(start) < 2*time.Second {
		t.Errorf("after %v, the process has the state %c", time.Since(start), after.State)
	}
}
