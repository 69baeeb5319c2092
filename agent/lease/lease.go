// Package lease maintains the deadlines until which a node's fenced pods may run. A fenced pod must
// never run twice, so it is killed when its node's lease expires.
//
// The package numbers the agent's sessions with the coordinator, and records when each lease
// renewal is sent. When the coordinator acknowledges a renewal, the package writes new deadlines to
// the fence page, a piece of shared memory with one slot per pod. Each pod's parent process, the
// supervisor, reads its slot and kills the pod before the deadline. The rules are in
// internal/fence.
package lease

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// MaxSlots is the maximum number of fenced pods (pods that must never run twice) on a node. Each of
// them needs a slot for its lease deadline in the shared memory [Page]. Slot 0 is the header of
// that memory, so pods use the slots 1 to MaxSlots.
const MaxSlots = 1023

// ackWait limits how long Lease.Slot waits for a new pod's first lease deadline. The pod gets that
// deadline when the coordinator acknowledges a lease renewal, normally within milliseconds.
const ackWait = time.Second

// Errors returned by Slot.
var (
	// ErrNotAssigned means that the coordinator has not assigned the pod to this node in the
	// current session, or has done so with another epoch (the revision of the pod's placement). It
	// is also returned if the lease expires too soon to start the pod.
	ErrNotAssigned = errors.New("not assigned by the current session")
	// ErrNoSlot means that all slots for lease deadlines in shared memory are in use. The node
	// already has MaxSlots pods that need one.
	ErrNoSlot = fmt.Errorf("all %d slots of the fence page are taken", MaxSlots)
)

// Page is shared memory that stores the lease deadline of each fenced pod (a pod that must never
// run twice) in a numbered slot. It is also called the fence page. Times are readings of
// CLOCK_BOOTTIME. supervisor.MappedPage implements the interface.
type Page interface {
	// Assign reserves a slot for a pod, and clears the slot's deadline. The pod is identified by
	// its epoch, the revision at which it was placed on this node. If epoch is 0, Assign frees the
	// slot.
	Assign(slot int, epoch int64)
	SetDeadline(slot int, at time.Duration)
	// Deadline returns the lease deadline of the pod in the given slot. It returns 0 if the slot is
	// not reserved for the given epoch.
	Deadline(slot int, epoch int64) time.Duration
	// Armed returns the latest time at which the kill timer of the slot's pod can fire. The pod's
	// supervisor process sets that timer from the lease deadline. Armed returns 0 if the timer is
	// not set.
	Armed(slot int) time.Duration
	// Latest returns the latest time that the methods Deadline and Armed report for any pod.
	Latest() time.Duration
}

// Config configures a Lease.
type Config struct {
	// Dir is an existing directory in which the session number is stored.
	Dir string
	// Here identifies the machine's current boot and the location of the data directory.
	// Here.DataDirID is ignored.
	Here fence.Incarnation
	// Page returns the shared memory with the lease deadlines. The result can change: if the node's
	// guard process, which owns this memory, restarts while no pod's supervisor is running, it
	// creates new memory.
	Page func() Page
	// Now reads CLOCK_BOOTTIME.
	Now func() time.Duration
}

type fencedPod struct {
	slot int
	// page is the shared memory in which the pod got a slot for its lease deadline. It may differ
	// from the current Config.Page, because the process that owns the memory (the guard) may create
	// new memory when it restarts.
	page Page
}

// Lease is the agent's side of the node lease. It is safe for concurrent use. Only Hello does disk
// I/O.
type Lease struct {
	cfg Config

	mu          sync.Mutex
	holder      *fence.Holder
	session     int64
	incarnation fence.Incarnation
	moved       bool
	slots       map[fence.Binding]*fencedPod
	taken       [MaxSlots + 1]bool
	// acked is closed when the coordinator next acknowledges a renewal.
	acked chan struct{}
}

// sessionRecord is the content of sessionFile. It stores the last session number and the location
// of the data directory during that session.
type sessionRecord struct {
	DataDirID string `json:"instance"`
	Session   int64  `json:"session"`
	Boot      string `json:"boot,omitempty"`
	Directory string `json:"directory,omitempty"`
	Machine   string `json:"machine,omitempty"`
}

const sessionFile = "session.json"

func (l *Lease) path() string { return filepath.Join(l.cfg.Dir, sessionFile) }

// DataDirID reads the ID that identifies an agent's data directory.
func DataDirID(dir string) (string, error) {
	var id sessionRecord
	b, err := os.ReadFile(filepath.Join(dir, sessionFile))
	if err == nil {
		err = json.Unmarshal(b, &id)
	}
	return id.DataDirID, err
}

// New returns a Lease. It reads the data directory's ID and the last session number. If the
// directory is new, copied or moved, it calls newID to generate an ID. A copied directory needs its
// own ID, because the original agent may still be running.
func New(cfg Config, newID func() string) (*Lease, error) {
	l := &Lease{cfg: cfg, incarnation: cfg.Here, holder: fence.NewHolder(), slots: map[fence.Binding]*fencedPod{}, acked: make(chan struct{})}
	b, err := os.ReadFile(l.path())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	var id sessionRecord
	if err == nil {
		if err := json.Unmarshal(b, &id); err != nil || id.DataDirID == "" || id.Session < 0 {
			return nil, fmt.Errorf("%s is damaged, and session numbers must never be reused: to start over, %s",
				l.path(), datadir.MoveAway("the data directory"))
		}
		l.moved = cfg.Here.UsesOtherDataDir(fence.Incarnation{Boot: id.Boot, Directory: id.Directory, Machine: id.Machine})
	}
	if err != nil || l.moved {
		l.incarnation.DataDirID = newID()
		// Start at a random number, so that two agents with the same node name do not use the same
		// session numbers.
		l.session = rand.Int64N(1 << 40)
		return l, l.save(l.session)
	}
	l.incarnation.DataDirID = id.DataDirID
	l.session = id.Session
	return l, nil
}

// Incarnation returns the ID and location of the data directory, and the machine's boot ID.
func (l *Lease) Incarnation() fence.Incarnation { return l.incarnation }

// Moved reports whether the data directory was copied or moved since its last use.
func (l *Lease) Moved() bool { return l.moved }

// save writes sessionFile atomically and durably. It works on a full disk, because it reuses the
// space of an earlier copy of the file.
func (l *Lease) save(session int64) error {
	b, err := json.Marshal(sessionRecord{
		DataDirID: l.incarnation.DataDirID, Session: session,
		Boot: l.incarnation.Boot, Directory: l.incarnation.Directory, Machine: l.incarnation.Machine,
	})
	if err != nil {
		return err
	}
	return atomicfile.Rewrite(l.path(), b, 0o600, true)
}

// Hello begins a new session with the coordinator, and returns the session's number. The number is
// higher than all earlier session numbers, and is synced to disk.
func (l *Lease) Hello() (int64, error) {
	l.mu.Lock()
	next := l.session + 1
	l.mu.Unlock()
	if err := l.save(next); err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.session = next
	l.holder.Begin(next)
	return next, nil
}

// Sent records the time at which lease renewal number n is sent. Call it before sending the
// renewal. The Hello message, which opens a session, is renewal number 0.
func (l *Lease) Sent(session int64, n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder.Sent(session, n, l.cfg.Now())
}

// Acked handles the coordinator's acknowledgement of lease renewal number n. The new deadline of
// the assigned pods is the time at which that renewal was sent, plus ttl.
func (l *Lease) Acked(session int64, n uint64, ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.holder.Acked(session, n, ttl) {
		if h := l.slots[b]; h != nil {
			l.putLocked(b, h)
		}
	}
	close(l.acked)
	l.acked = make(chan struct{})
}

// putLocked writes a pod's lease deadline, if it has one, to the memory that the agent shares with
// the supervisors.
//
// If that memory has been recreated, putLocked first reserves the pod's slot in the new memory.
// This is safe because the memory is recreated only while no supervisor is running.
func (l *Lease) putLocked(b fence.Binding, h *fencedPod) {
	page := l.cfg.Page()
	if page != h.page {
		page.Assign(h.slot, b.Epoch)
		h.page = page
	}
	if at, ok := l.holder.Deadline(b); ok {
		page.SetDeadline(h.slot, at)
	}
}

// Assign records that the coordinator has assigned the given fenced pods (pods that must never run
// twice) to this node in the given session. If the parameter full is true, these pods replace all
// earlier assignments. A new pod gets its first lease deadline only when the coordinator
// acknowledges a later renewal.
func (l *Lease) Assign(session int64, full bool, bindings []fence.Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder.Assign(session, full, bindings)
	if full {
		l.forgetLocked()
	}
}

// Withdraw records that the given pods are no longer assigned to this node in the given session.
// Lease renewals then no longer extend the deadlines of these pods.
func (l *Lease) Withdraw(session int64, bindings []fence.Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range bindings {
		l.holder.Withdraw(session, b)
	}
	l.forgetLocked()
}

// Slot returns the index at which a pod's lease deadline is stored in shared memory. The index
// stays reserved until Release is called.
//
// The pod must have been assigned in the current session. If the deadline is too close to start the
// pod, Slot waits up to ackWait for a lease renewal.
func (l *Lease) Slot(ctx context.Context, uid string, epoch int64) (int, error) {
	wait := time.After(ackWait)
	for {
		slot, acked, err := l.trySlot(fence.Binding{UID: uid, Epoch: epoch})
		if err != nil {
			err = fmt.Errorf("pod %s epoch %d: %w", uid, epoch, err)
		}
		if acked == nil {
			return slot, err
		}
		select {
		case <-acked:
		case <-wait:
			return 0, err
		case <-ctx.Done():
			return 0, err
		}
	}
}

// trySlot is like Lease.Slot but does not wait. If the lease must be extended before the pod can
// start, it returns an error and a channel. The channel is closed when the coordinator next
// acknowledges a renewal.
func (l *Lease) trySlot(b fence.Binding) (slot int, acked <-chan struct{}, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.holder.Assigned(b) {
		return 0, nil, ErrNotAssigned
	}
	page, now := l.cfg.Page(), l.cfg.Now()
	// The pod needs a lease deadline that leaves enough time to start. Otherwise its supervisor
	// would exit immediately.
	if at, ok := l.holder.Deadline(b); !ok || at-now < fence.MinTimeToStart {
		return 0, l.acked, fmt.Errorf("lease not yet extended: %w", ErrNotAssigned)
	}
	if h := l.slots[b]; h != nil {
		l.putLocked(b, h)
		return h.slot, nil, nil
	}
	for i := 1; i <= MaxSlots; i++ {
		// Skip a shared memory slot whose kill timer is still running. After an agent restart, the
		// slot may belong to a running pod that the agent has not adopted yet.
		if l.taken[i] || page.Armed(i) > now {
			continue
		}
		page.Assign(i, b.Epoch)
		h := &fencedPod{slot: i, page: page}
		l.taken[i] = true
		l.slots[b] = h
		l.putLocked(b, h)
		return i, nil, nil
	}
	return 0, nil, ErrNoSlot
}

// Adopt registers a pod that kept running while the agent restarted. The pod keeps its lease
// deadline, which is stored in shared memory at the given slot.
func (l *Lease) Adopt(uid string, epoch int64, slot int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := fence.Binding{UID: uid, Epoch: epoch}
	if slot < 1 || slot > MaxSlots || l.taken[slot] || l.slots[b] != nil {
		return
	}
	page := l.cfg.Page()
	h := &fencedPod{slot: slot, page: page}
	if page.Deadline(slot, epoch) == 0 && page.Armed(slot) == 0 {
		// The pod's slot in shared memory is empty. Clear h.page, so that the next call of
		// putLocked reserves the slot again.
		h.page = nil
	}
	l.taken[slot] = true
	l.slots[b] = h
	l.holder.Adopt(b, page.Deadline(slot, epoch))
}

// Live reports whether a pod's lease deadline is in the future. If so, the pod cannot have moved to
// another node.
func (l *Lease) Live(uid string, epoch int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.slots[fence.Binding{UID: uid, Epoch: epoch}]
	return h != nil && l.cfg.Page().Deadline(h.slot, epoch) > l.cfg.Now()
}

// Release frees the slot in shared memory that holds a pod's lease deadline. Call it only after all
// processes of the pod have exited.
func (l *Lease) Release(uid string, epoch int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := fence.Binding{UID: uid, Epoch: epoch}
	h := l.slots[b]
	if h == nil {
		return
	}
	l.cfg.Page().Assign(h.slot, 0)
	delete(l.slots, b)
	l.taken[h.slot] = false
	l.forgetLocked()
}

// forgetLocked removes the pods that are no longer assigned to this node from l.holder. It keeps a
// pod that still has a slot for its lease deadline in shared memory, until Release frees that slot.
func (l *Lease) forgetLocked() {
	for _, b := range l.holder.Unassigned() {
		if l.slots[b] == nil {
			l.holder.Forget(b)
		}
	}
}

// Longest returns how long a fenced pod (a pod that is killed when the lease expires) can still run
// on this node at most, if the lease is not renewed. It also reads the deadlines and kill timers in
// shared memory, so the result includes pods that started before an agent restart.
func (l *Lease) Longest() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.cfg.Now()
	return max(0, l.holder.MaxRemaining(now), l.cfg.Page().Latest()-now)
}
