package process_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/process"
)

// burn is a shell loop that uses about 400 ms of CPU time.
const burn = "i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done"

func (b *fixture) usage(id container.ContainerID) container.Usage {
	b.t.Helper()
	u, err := b.Usage(b.ctx, id)
	if err != nil {
		b.t.Fatal(err)
	}
	return u
}

func TestUsageIncludesExitedProcesses(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"child": "sh -c '%s'; exec sleep 1000",
		// The init or pause process reaps orphans, so their CPU time is added to that process.
		"orphan": "(setsid sh -c '%s' &); exec sleep 1000",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachMode(t, func(t *testing.T, b *fixture) {
				if strings.HasSuffix(t.Name(), "orphan/SharedPIDs") {
					return // the pod's PID 1 reaps the orphan, so only a cgroup can count its time
				}
				command := burn + "; echo " + unique()
				c := b.sh(fmt.Sprintf(script, command))
				b.until("the command to exit", func() bool { return b.log(c.ID) != "" && running("sh", "-c", command) == 0 })
				// The test takes no earlier sample. A process that exits during a scan of /proc may
				// be counted twice or missed.
				b.until("the CPU time", func() bool { return b.usage(c.ID).CPU >= 100*time.Millisecond })
			})
		})
	}
}

func TestMemoryThatProcessesShareCountsOnce(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, b *fixture) {
		c := b.sh(`exec perl -e '$x = "x" x (48 << 20); for (1..4) { if (!fork) { sleep 1000; exit } } $| = 1; print "ready\n"; sleep 1000'`)
		b.until("the child processes", func() bool { return b.log(c.ID) == "ready\n" })
		var u container.Usage
		b.until("the memory usage", func() bool {
			u = b.usage(c.ID)
			return u.MemoryBytes >= 48<<20
		})
		if u.MemoryBytes > 128<<20 { // perl may keep two copies of the string
			t.Errorf("five processes that share 48 MiB hold %d MiB", u.MemoryBytes>>20)
		}
	})
}

func TestExecIsChargedToContainerCgroup(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newFixture(t, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	b.removeOnCleanup()
	b.needs("full")
	c := b.sh("exec sleep 1000")
	group := groups(b.dir).Pod(b.ref.UID + "-7").Child("main")
	before, _, err := group.Usage()
	if err != nil {
		t.Fatal(err)
	}
	if before < 0 {
		t.Skip("this machine has no cgroup CPU accounting")
	}
	res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{Argv: []string{"/bin/sh", "-c", burn}})
	if err != nil || res.CPU < 100*time.Millisecond {
		t.Fatalf("exec %+v, %v", res, err)
	}
	after, _, err := group.Usage()
	if err != nil || after-before < res.CPU {
		t.Errorf("the cgroup's CPU time went from %v to %v (%v); the command used %v", before, after, err, res.CPU)
	}
	if u := b.usage(c.ID); u.CPU < after || u.CPU > after+time.Second {
		t.Errorf("Usage reports %v, the cgroup reports %v", u.CPU, after)
	}
}
