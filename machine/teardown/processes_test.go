package teardown

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
)

func TestAwaitExitWaitsUntilTheProcessIsGone(t *testing.T) {
	dying := exec.Command("sleep", "0.3")
	if err := dying.Start(); err != nil {
		t.Fatal(err)
	}
	defer dying.Wait()
	before, _ := proc.ReadStat(dying.Process.Pid)
	start := time.Now()
	awaitExit(t.Context(), map[ID]bool{{before.PID, before.StartTime}: true})
	if after, _ := proc.ReadStat(dying.Process.Pid); !after.Dead() && time.Since(start) < 2*time.Second {
		t.Errorf("after %v, the process has the state %c", time.Since(start), after.State)
	}
}

func TestRoleIsDerivedFromCommandLine(t *testing.T) {
	one, all := singleDir("/d/node-1"), subdirsOf("/d")
	for _, c := range []struct {
		argv string
		want role
	}{
		{"/x/muster agent --data-dir /d/node-1 --node n", roleServer},
		{"muster agent --node n --data-dir=/d/node-1/", roleServer},
		{"muster coordinator --data-dir /d/node-1", roleServer},
		{"muster agent --data-dir /d/node-10", roleNone},
		{"muster agent --data-dir", roleNone},
		{"muster get pods --data-dir /d/node-1", roleNone},
		{"/d/node-1/bin/supervisor-abc pod /d/node-1 /d/node-1/pods/x", rolePod},
		{"muster pod-supervisor pod /d/node-1 /d/node-1/pods/x", rolePod},
		{"/d/node-1/bin/supervisor-abc init /d/node-1 uid main", rolePod},
		{"/d/node-1/bin/supervisor-abc guard /d/node-1 :7704", roleGuard},
		{"muster dns-server /d/node-1", roleDNS},
		{"muster pod-supervisor guard /d/node-1 :7704", roleGuard},
		{"tail -f /d/node-1/log", roleNone},
		{"vi pod /d/node-2", roleNone},
		{"", roleNone},
	} {
		p := Process{argv: strings.Fields(c.argv)}
		if got := p.role(one); got != c.want {
			t.Errorf("role of %q = %d, want %d", c.argv, got, c.want)
		}
		if got := p.role(all); c.want != roleNone && got != c.want {
			t.Errorf("role of %q in the whole cluster = %d, want %d", c.argv, got, c.want)
		}
	}
}

// A PID file can refer to an unrelated process. This happens if the file was written in another PID
// namespace, or if the PID was reused.
func TestPIDFileAloneDoesNotIdentifyAServer(t *testing.T) {
	dir := t.TempDir()
	lock, err := datadir.Lock(dir, datadir.Dev, "")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	other := exec.Command("sleep", "60")
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = other.Process.Kill()
		_ = other.Wait()
	}()
	if err := os.WriteFile(filepath.Join(dir, "pid"), fmt.Appendln(nil, other.Process.Pid), 0o600); err != nil {
		t.Fatal(err)
	}
	if pid, err := datadir.Holder(dir); pid != other.Process.Pid || err != nil {
		t.Fatalf("the PID file has %d, %v", pid, err)
	}
	if found, err := Find(dir); err != nil || len(found) != 0 {
		t.Errorf("found %v, %v", found, err)
	}
}
