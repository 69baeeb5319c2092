package supervisor

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/proc"
)

// guardTimeout is how long to wait for the guard's response, which gives access to the lease deadlines in shared memory.
const guardTimeout = 5 * time.Second

// podFence stops a pod at its lease deadline. The state machine fence.Supervisor decides what to do, and podFence does it. While
// any process of the pod runs, a kernel timer is set to kill the pod. The timer is never set later than the lease deadline.
type podFence struct {
	pod   *pod
	page  *MappedPage
	timer *killTimer

	mu    sync.Mutex // keeps the state machine and the timer consistent
	steps *fence.Supervisor
}

// startFence maps the shared memory with the lease deadlines, and sets a timer that kills the pod at its deadline. It fails with
// CodeFenced if the lease ends in less than fence.MinTimeToStart.
func startFence(p *pod) (*podFence, error) {
	ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
	defer cancel()
	page, err := FetchPage(ctx, p.data)
	if err != nil {
		return nil, errors.New("get the fence page from the guard: " + err.Error())
	}
	if p.rec.FenceSlot < 1 || p.rec.FenceSlot >= PageBytes/8/slotWords {
		return nil, errors.New("fence slot is out of range")
	}
	f := &podFence{pod: p, page: page, steps: fence.NewSupervisor(p.rec.Grace)}
	if f.timer, err = newKillTimer(); err != nil {
		return nil, err
	}
	if _, err := f.advance(); err != nil {
		return nil, err
	}
	if err := f.mayStart(); err != nil {
		return nil, err
	}
	go f.run()
	return f, nil
}

func (f *podFence) deadline() time.Duration {
	return f.page.Deadline(f.pod.rec.FenceSlot, f.pod.rec.Epoch)
}

// advance runs the state machine fence.Supervisor and performs its steps. It returns the first step whose action is fence.Wait or
// fence.Term. It reads the lease deadline again before every step.
func (f *podFence) advance() (fence.Step, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		switch step := f.steps.Next(proc.Boottime(), f.deadline()); step.Action {
		case fence.Publish:
			f.page.publish(f.pod.rec.FenceSlot, step.At)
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

// run keeps the kill timer in sync with the lease deadline. If the lease is about to expire, it sends the stop signal to all containers.
func (f *podFence) run() {
	for {
		step, err := f.advance()
		if err != nil { // the kill timer may not be set, so the supervisor must kill itself to be safe
			unix.Kill(os.Getpid(), unix.SIGKILL)
		}
		if step.Action == fence.Term {
			break
		}
		time.Sleep(step.Until - proc.Boottime())
	}
	p := f.pod
	p.mu.Lock()
	p.fenced = true
	all := slices.Collect(maps.Values(p.newest))
	p.changedLocked()
	p.mu.Unlock()
	for _, in := range all {
		in.term()
	}
	atomicfile.Write(FencedFile, nil, 0o600) // ignore errors: the agent also sees the expired lease in shared memory
}
