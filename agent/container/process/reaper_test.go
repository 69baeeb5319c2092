package process_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/sys/proc"
)

// server is a container whose process 1 starts no child and reaps none. So each process that it has
// ever inherited is still its child.
type server struct {
	*fixture
	id        container.ContainerID
	init, pid int
}

func startServer(b *fixture, change ...func(*container.ContainerConfig)) *server {
	b.t.Helper()
	seconds := unique()
	c := b.sh("exec /bin/sleep "+seconds, change...)
	b.until("the server", func() bool { return running("/bin/sleep", seconds) == 1 })
	return &server{fixture: b, id: c.ID, init: b.initPID(), pid: pids("/bin/sleep", seconds)[0]}
}

func childrenOf(parent int) []proc.Stat {
	return slices.DeleteFunc(proc.Stats(), func(s proc.Stat) bool { return s.PPID != parent })
}

func (s *server) probe(script string, timeout time.Duration) (container.ExecResult, error) {
	return s.Exec(s.ctx, s.id, container.ExecConfig{Argv: []string{"sh", "-c", script}, Timeout: timeout})
}

// expectAlone waits until all execs have ended, and fails the test if process 1 has inherited a
// process.
func (s *server) expectAlone() {
	s.t.Helper()
	s.until("the end of all execs and reapers", func() bool { return len(childrenOf(s.init)) == 1 })
	if inherited := childrenOf(s.pid); len(inherited) > 0 {
		s.t.Errorf("process 1 has inherited %d processes", len(inherited))
	}
}

func TestProcess1InheritsNoOrphanOfAProbe(t *testing.T) {
	t.Parallel()
	probes := 20
	if os.Getenv("MUSTER_ROUNDS") == "20" {
		probes = 200
		// The long form runs without TestAllAsNonRootUser.
		self := t.Name()
		t.Run("NonRootAgent", func(t *testing.T) { repeatAsNonRootUser(t, self) })
	}
	hanging := []string{
		"sleep 3600 | cat",
		"(sleep 3600 &); sleep 3600",
		"(env -i /bin/setsid /bin/sleep 3600 &); sleep 3600",
		"while :; do (sleep 3600 &); sleep 0.02; done",
		"sleep 3600 & kill -STOP $$",
	}
	ending := []string{
		"sleep 0.05 &",
		"true & exec sleep 0.01",
		"(setsid sh -c 'sleep 0.05 & sleep 0.01' &)",
		"sleep 3600 & kill -9 $!",
		"timeout 5 true", // BusyBox 1.35 leaves a daemon that watches the command
	}
	for name, user := range map[string][]func(*container.ContainerConfig){"Root": nil, "User": {asUser}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(newImageFixture(t, userNamespace), user...)
			var probers sync.WaitGroup
			for i := range hanging {
				probers.Go(func() {
					for range probes / len(hanging) {
						if _, err := s.probe(hanging[i], 100*time.Millisecond); !errors.Is(err, container.ErrTimeout) {
							t.Errorf("%s: got %v, want a timeout", hanging[i], err)
						}
						if r, err := s.probe(ending[i], time.Minute); err != nil || r.ExitCode != 0 {
							t.Errorf("%s: got %+v, %v", ending[i], r, err)
						}
					}
				})
			}
			probers.Wait()
			for script, want := range map[string]int32{"(exit 5) & sleep 0.05 & exit 3": 3, "sleep 0.05 & kill -9 $$": 137} {
				if r, err := s.probe(script, time.Minute); err != nil || r.ExitCode != want {
					t.Errorf("%s: got %+v, %v; want exit code %d", script, r, err, want)
				}
			}
			s.expectAlone()
		})
	}
}

func TestProcess1InheritsNothingOfACancelledExec(t *testing.T) {
	t.Parallel()
	s := startServer(newImageFixture(t, userNamespace))
	seconds := unique()
	script := "(setsid /bin/sleep " + seconds + " &); /bin/sleep " + seconds + " | cat"
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	var execs sync.WaitGroup
	execs.Go(func() { s.Exec(ctx, s.id, container.ExecConfig{Argv: []string{"sh", "-c", script}}) })
	execs.Go(func() { s.interact(ctx, s.id, script) })
	execs.Go(func() { s.interact(ctx, s.id, script, func(c *container.Interaction) { c.TTY = true }) })
	s.until("two processes of each exec", func() bool { return running("/bin/sleep", seconds) == 6 })
	cancel()
	execs.Wait()
	s.expectAlone()
}

func TestDaemonsOfExecsLiveOnAndDoNotBlockLaterExecs(t *testing.T) {
	t.Parallel()
	const daemons = 300 // more than the init process has sockets for execs
	s := startServer(newImageFixture(t, userNamespace))
	seconds := unique()
	script := "setsid /bin/sleep " + seconds + " >/dev/null 2>&1 &"
	for range daemons - 1 {
		s.exec(s.id, script)
	}
	// This call returns only when all processes have closed the output, including the reaper.
	if _, _, err := s.interact(s.ctx, s.id, script); err != nil {
		t.Fatal(err)
	}
	if _, err := s.probe("sleep 3600", 50*time.Millisecond); !errors.Is(err, container.ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}
	s.until("all daemons", func() bool { return running("/bin/sleep", seconds) == daemons })
	s.exec(s.id, "kill -TERM -1")
	s.expectAlone()
}

// awaitReaper is a script that fails without a reaper, and otherwise waits until the reaper has
// finished its setup.
const awaitReaper = `[ $PPID -gt 1 ] || exit 1; until grep -q '^SigBlk:.0*$' /proc/$PPID/status; do sleep 0.01; done; `

func TestReaperWorksAfterEachSignalButSIGKILL(t *testing.T) {
	t.Parallel()
	s := startServer(newImageFixture(t, userNamespace))
	const signals = `for n in $(seq 64); do [ $n = 9 ] || kill -$n $PPID; done; `
	got := s.exec(s.id, signals+awaitReaper+signals+"grep SigIgn /proc/$PPID/status")
	if got != "SigIgn:\tfffffffffffafeff\n" {
		t.Errorf("got %q, want all signals but SIGKILL, SIGCHLD and SIGSTOP", got)
	}
	s.expectAlone()
}

func TestCommandOfAKilledReaperRunsUntilItsExitOrItsTimeout(t *testing.T) {
	t.Parallel()
	s := startServer(newImageFixture(t, userNamespace))
	if r, err := s.probe("kill -9 -1; sleep 0.1; echo done", time.Minute); err != nil || r.ExitCode != 137 || string(r.Stdout) != "done\n" {
		t.Errorf("got %+v, %v; want the output and exit code 137", r, err)
	}
	if _, err := s.probe("kill -9 -1; sleep 3600 | cat", 500*time.Millisecond); !errors.Is(err, container.ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}
	s.until("the end of the exec's processes", func() bool {
		return !slices.ContainsFunc(childrenOf(s.pid), func(child proc.Stat) bool { return !child.Dead() })
	})
}

func TestDetachedDaemonSurvivesACancelledExec(t *testing.T) {
	t.Parallel()
	s := startServer(newImageFixture(t, userNamespace))
	daemon, shell := unique(), unique()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	var exec sync.WaitGroup
	exec.Go(func() { s.interact(ctx, s.id, "(env -i /bin/setsid /bin/sleep "+daemon+" &); /bin/sleep "+shell) })
	s.until("both processes", func() bool { return running("/bin/sleep", daemon)+running("/bin/sleep", shell) == 2 })
	cancel()
	exec.Wait()
	s.until("the end of the shell", func() bool { return running("/bin/sleep", shell) == 0 })
	time.Sleep(100 * time.Millisecond)
	if running("/bin/sleep", daemon) != 1 {
		t.Error("the daemon has ended too")
	}
}

func TestReaperHasTheRightsOfItsCommand(t *testing.T) {
	t.Parallel()
	const script = `rights() { grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp)' /proc/$1/status; cat /proc/$1/cgroup /proc/$1/limits; }
		rights $PPID; echo and; rights $$`
	confined := func(c *container.ContainerConfig) { c.NoNewPrivileges, c.SeccompDefault = true, true }
	for _, change := range [][]func(*container.ContainerConfig){nil, {confined, asUser}} {
		s := startServer(newImageFixture(t, userNamespace), change...)
		reaper, command, _ := strings.Cut(s.exec(s.id, script), "and\n")
		if reaper != command {
			t.Errorf("the reaper has\n%s\nthe command has\n%s", reaper, command)
		}
	}
}

func TestReaperLeadsToNoFileOfTheNode(t *testing.T) {
	t.Parallel()
	const links = awaitReaper + `cd /proc/$PPID; for f in exe root cwd fd/*; do readlink $f; done | tr -d 0-9; echo end`
	for name, c := range map[string]struct {
		shape        func(*container.PodConfig)
		capabilities []string
		want         string
	}{
		"DefaultNode":    {userNamespace, []string{"SYS_PTRACE"}, "end\n"},
		"PrivilegedNode": {nil, nil, "end\n"},
		"Debugger":       {nil, []string{"SYS_PTRACE"}, "/memfd:- (deleted)\n/\n/\nsocket:[]\nend\n"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newImageFixture(t, c.shape)
			if c.shape != nil {
				b.needs("full")
			}
			s := startServer(b, func(cfg *container.ContainerConfig) { cfg.AddCapabilities = c.capabilities })
			if got := s.exec(s.id, links); got != c.want {
				t.Errorf("the container sees %q, want %q", got, c.want)
			}
		})
	}
}
