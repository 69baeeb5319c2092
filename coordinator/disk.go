package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// slowSync is the time from which a sync counts as slow. A vote in Raft needs a sync, and an
	// election begins again after 300 to 600 ms.
	slowSync = 250 * time.Millisecond
	// slowSyncs is how many syncs in a row must be slow. Any disk stalls now and then.
	slowSyncs = 3
	// suspectPause is the time between two tests of a disk that may be slow. busyPause is that time
	// for a good disk, while the store writes.
	suspectPause, busyPause = 2 * time.Second, 10 * time.Second
	// syncTestFile is a file in the directory of the embedded etcd.
	syncTestFile = "sync.test"
)

// diskTimer measures how long the disk of the embedded store takes for a sync. It writes nothing
// while the cluster is healthy and idle. The method problems is safe for concurrent use.
type diskTimer struct {
	coordinator string
	// sync writes to the disk, and waits until that is durable.
	sync func()
	// suspect reports whether there is a sign of a slow disk.
	suspect func() bool
	// revision changes with each write of the store.
	revision func() int64
	log      *slog.Logger

	mu sync.Mutex
	// began is the start of the running test, or zero.
	began time.Time
	// took is the result of the last test, and slow counts the slow tests in a row.
	took time.Duration
	slow int
}

// timeDisk starts to watch the disk of the embedded store. It does not wait for a quorum, which a
// slow disk may prevent.
func (r *run) timeDisk() error {
	if r.cfg.Etcd != nil {
		return nil
	}
	timer := &diskTimer{
		coordinator: r.cfg.Name, log: r.log,
		sync: func() { syncOneByte(filepath.Join(r.etcdDir(), syncTestFile)) },
		suspect: func() bool {
			state, _ := r.peers.State()
			return r.alive.wasSlow.Swap(false) || state.GetTerm() == ""
		},
		revision: func() int64 { return r.cache.View().Revision() },
	}
	r.spawn(timer.run, r.peers.FindSlowDisks)
	r.local.add(timer.problems)
	return nil
}

// syncOneByte ignores errors, because the store itself reports a disk that is full or fails.
func syncOneByte(path string) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer file.Close()
	_, _ = file.WriteString("\n")
	_ = unix.Fdatasync(int(file.Fd()))
}

func (d *diskTimer) run(ctx context.Context) error {
	var tested time.Time
	var revision int64
	wasSlow := false
	for {
		if !wake.Sleep(ctx, suspectPause) {
			return nil
		}
		isBusy := d.revision() != revision && time.Since(tested) >= busyPause
		if d.suspect() || wasSlow || isBusy {
			tested = time.Now()
			revision = d.revision()
			wasSlow = d.test()
		}
	}
}

// test measures one sync, and reports whether it was slow.
func (d *diskTimer) test() bool {
	d.mu.Lock()
	d.began = time.Now()
	d.mu.Unlock()

	d.sync()

	d.mu.Lock()
	defer d.mu.Unlock()
	d.took = time.Since(d.began).Round(10 * time.Millisecond)
	d.began = time.Time{}
	if d.took < slowSync {
		d.slow = 0
		return false
	}
	d.slow++
	if d.slow == slowSyncs {
		d.log.Warn("the store's disk is slow, which can prevent elections", "sync", d.took)
	}
	return true
}

func (d *diskTimer) problems() []problems.Problem {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := problems.Problem{
		Name: problems.StoreDiskSlow, Coordinator: d.coordinator,
		Remedy: fmt.Sprintf("give its data directory a disk that always syncs within %v", slowSync),
	}
	switch {
	case d.slow >= slowSyncs:
		p.Summary = fmt.Sprintf("coordinator %s has a slow disk, where a sync takes %v", d.coordinator, d.took)
	case !d.began.IsZero() && time.Since(d.began) > maxSaveTime:
		// The alert about the read-only store or the unreachable coordinator reports this.
		p.Severity = problems.Info
		p.Summary = fmt.Sprintf("coordinator %s has a disk on which a sync has hung for %v",
			d.coordinator, time.Since(d.began).Round(time.Second))
	default:
		return nil
	}
	return []problems.Problem{p}
}
