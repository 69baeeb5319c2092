package supervisor

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/proc"
)

// guardTimeout is how long to wait for a response from the guard, a small process on each node that
// outlives the agent. The response gives access to the shared memory with the lease deadlines.
const guardTimeout = 5 * time.Second

// podFence stops a pod at its lease deadline. The state machine fence.Supervisor decides what to
// do, and podFence does it. While any process of the pod runs, a kernel timer is set to kill the
// pod. The timer is never set later than the lease deadline.
type podFence struct {
	slot  int
	epoch int64
	page  *MappedPage
	timer *killTimer

	mu    sync.Mutex // keeps the state machine and the timer consistent
	steps *fence.Supervisor
}

// startFence maps the shared memory with the lease deadlines, and sets a timer that kills the pod
// at its deadline. It fails with CodeFenced if the lease ends in less than fence.MinTimeToStart.
//
// When the lease is about to expire, another goroutine calls the callback named expired, once. That
// callback should stop the containers.
func startFence(dataDir string, rec *PodRecord, expired func()) (*podFence, error) {
	ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
	defer cancel()
	page, err := FetchPage(ctx, dataDir)
	if err != nil {
		return nil, errors.New("get the fence page from the guard: " + err.Error())
	}
	if rec.FenceSlot < 1 || rec.FenceSlot >= PageBytes/8/slotWords {
		return nil, errors.New("fence slot is out of range")
	}
	f := &podFence{slot: rec.FenceSlot, epoch: rec.Epoch, page: page, steps: fence.NewSupervisor(rec.Grace)}
	if f.timer, err = newKillTimer(); err != nil {
		return nil, err
	}
	if _, err := f.advance(); err != nil {
		return nil, err
	}
	if err := f.mayStart(); err != nil {
		return nil, err
	}
	go f.run(expired)
	return f, nil
}

func (f *podFence) deadline() time.Duration {
	return f.page.Deadline(f.slot, f.epoch)
}

// advance runs the state machine fence.Supervisor and performs its steps. It stops at the first
// step that the caller must perform, and returns that step: fence.Wait (sleep) or fence.Term (stop
// the containers). It reads the lease deadline again before every step.
func (f *podFence) advance() (fence.Step, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		switch step := f.steps.Next(proc.Boottime(), f.deadline()); step.Action {
		case fence.Publish:
			f.page.publish(f.slot, step.At)
		case fence.Arm:
			if err := f.timer.set(step.At - fence.KillLead); err != nil {
				return step, err
			}
		case fence.Refuse:
			return step, newError(CodeFenced, "lease expired, or ends within "+fence.MinTimeToStart.String())
		default:
			return step, nil
		}
	}
}

// mayStart fails with CodeFenced if the lease ends in less than fence.MinTimeToStart.
func (f *podFence) mayStart() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.steps.MayStart(proc.Boottime(), f.deadline()) {
		return newError(CodeFenced, "lease expired, or ends within "+fence.MinTimeToStart.String())
	}
	return nil
}

// run keeps the kill timer in sync with the lease deadline. If the lease is about to expire, run
// calls the callback named expired and returns.
func (f *podFence) run(expired func()) {
	for {
		step, err := f.advance()
		if err != nil {
			// The kill timer may not be set, so the pod could outlive its lease. The supervisor
			// must kill itself.
			unix.Kill(os.Getpid(), unix.SIGKILL)
		}
		if step.Action == fence.Term {
			break
		}
		time.Sleep(step.Until - proc.Boottime())
	}
	expired()
}
