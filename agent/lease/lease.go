// Package lease owns the deadlines of a node's fenced pods: it numbers the sessions, notes when renewals go out, and
// writes what their acknowledgements allow onto the fence page, from which the pods' supervisors read it. The rules are
// internal/fence's.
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

	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/fence"
)

// MaxSlots is the number of the last slot of the page; slot 0 is the page's own.
const MaxSlots = 1023

// ackWait is how long a start waits for its time at most; a coordinator that answers gives it within milliseconds.
const ackWait = time.Second

// The errors of a slot.
var (
	// ErrNotAssigned means that this session has not assigned the binding, or that it has no time to start yet.
	ErrNotAssigned = errors.New("not assigned by the present session")
	// ErrNoSlot means that every slot is taken.
	ErrNoSlot = fmt.Errorf("all %d slots of the fence page are taken", MaxSlots)
)

// Page is the fence page; agent/supervisor's MappedPage is one. Times are readings of CLOCK_BOOTTIME.
type Page interface {
	// Assign gives a slot to an epoch, without any time; 0 gives it to none.
	Assign(slot int, epoch int64)
	SetDeadline(slot int, at time.Duration)
	// Deadline is 0 when the slot is not that epoch's.
	Deadline(slot int, epoch int64) time.Duration
	// Armed is the latest that the slot's supervisor may have armed.
	Armed(slot int) time.Duration
	// Latest is the latest of all deadlines and of all that is armed.
	Latest() time.Duration
}

// Config is what a lease works with.
type Config struct {
	// Dir is where the session's number is kept; it exists.
	Dir string
	// Here is the boot and the place of the data directory, without an instance.
	Here fence.Incarnation
	// Page returns the page to write to. It is another one after a guard has been replaced while no supervisor lived.
	Page func() Page
	// Now reads CLOCK_BOOTTIME.
	Now func() time.Duration
}

type fencedPod struct {
	slot int
	// page is where the slot was given to the binding.
	page Page
}

// Lease is a node's claim. Its methods may be called from any goroutine; none but Hello waits for the disk.
type Lease struct {
	cfg Config

	mu          sync.Mutex
	holder      *fence.Holder
	session     int64
	incarnation fence.Incarnation
	moved       bool
	slots       map[fence.Binding]*fencedPod
	taken       [MaxSlots + 1]bool
	// acked is closed at the next acknowledgement.
	acked chan struct{}
}

// sessionRecord is the file that numbers the sessions. It says where the directory was then; older agents left that out.
type sessionRecord struct {
	Instance  string `json:"instance"`
	Session   int64  `json:"session"`
	Boot      string `json:"boot,omitempty"`
	Directory string `json:"directory,omitempty"`
	Machine   string `json:"machine,omitempty"`
}

const sessionFile = "session.json"

func (l *Lease) path() string { return filepath.Join(l.cfg.Dir, sessionFile) }

// Instance returns the instance that last used a data directory.
func Instance(dir string) (string, error) {
	var id sessionRecord
	b, err := os.ReadFile(filepath.Join(dir, sessionFile))
	if err == nil {
		err = json.Unmarshal(b, &id)
	}
	return id.Instance, err
}

// New reads the last session's number. newInstance makes the id of a data directory that is new, or that has been copied or moved: the
// agent of the original may still live, and its session numbers are not to be used twice.
func New(cfg Config, newInstance func() string) (*Lease, error) {
	l := &Lease{cfg: cfg, incarnation: cfg.Here, holder: fence.NewHolder(), slots: map[fence.Binding]*fencedPod{}, acked: make(chan struct{})}
	b, err := os.ReadFile(l.path())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	var id sessionRecord
	if err == nil {
		if err := json.Unmarshal(b, &id); err != nil || id.Instance == "" || id.Session < 0 {
			return nil, fmt.Errorf("%s is damaged: a session number that may have been used must not be used again; remove the data directory to start over", l.path())
		}
		l.moved = cfg.Here.DifferentDir(fence.Incarnation{Boot: id.Boot, Directory: id.Directory, Machine: id.Machine})
	}
	if err != nil || l.moved {
		l.incarnation.Instance = newInstance()
		// Two instances of a node must not have a session of the same number.
		l.session = rand.Int64N(1 << 40)
		return l, l.save(l.session)
	}
	l.incarnation.Instance, l.session = id.Instance, id.Session
	return l, nil
}

// Incarnation is the instance, which was made with the data directory where it is now, in this boot.
func (l *Lease) Incarnation() fence.Incarnation { return l.incarnation }

// Moved reports whether the data directory was elsewhere when it was last used.
func (l *Lease) Moved() bool { return l.moved }

// save writes the file so that it is there, whole, after a power loss. On a full disk it still can: the room of the version before the last is used again.
func (l *Lease) save(session int64) error {
	b, err := json.Marshal(sessionRecord{
		Instance: l.incarnation.Instance, Session: session, Boot: l.incarnation.Boot, Directory: l.incarnation.Directory, Machine: l.incarnation.Machine,
	})
	if err != nil {
		return err
	}
	return atomicfile.Rewrite(l.path(), b, 0o600, true)
}

// Hello returns the number of a new session, higher than any before, once it is safe on disk.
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

// Sent notes the time before renewal n of a session goes out.
func (l *Lease) Sent(session int64, n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder.Sent(session, n, l.cfg.Now())
}

// Acked writes new deadlines onto the page: for ttl from when renewal n was sent.
func (l *Lease) Acked(session int64, n uint64, ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.holder.Acked(session, n, ttl, l.cfg.Now()) {
		if h := l.slots[b]; h != nil {
			l.putLocked(b, h)
		}
	}
	close(l.acked)
	l.acked = make(chan struct{})
}

// putLocked writes a binding's deadline onto the page, if it has one. A page that is new since the slot was given out
// knows nothing of it: no supervisor lived when it was made.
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

// Assign takes the fenced bindings of a session: all of them with full, otherwise more. The next acknowledgement gives
// them time to run.
func (l *Lease) Assign(session int64, full bool, bindings []fence.Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holder.Assign(session, full, bindings); full {
		l.forgetLocked()
	}
}

// Withdraw says that bindings are no longer assigned: they get no more time.
func (l *Lease) Withdraw(session int64, bindings []fence.Binding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range bindings {
		l.holder.Withdraw(session, b)
	}
	l.forgetLocked()
}

// Slot returns the slot of a binding that this session has assigned and that has time to start, the same at every call
// until Release. What is newly assigned gets its time with the next acknowledgement: for that it waits, a second at most.
func (l *Lease) Slot(ctx context.Context, uid string, epoch int64) (int, error) {
	wait := time.NewTimer(ackWait)
	defer wait.Stop()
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
		case <-wait.C:
			return 0, err
		case <-ctx.Done():
			return 0, err
		}
	}
}

// trySlot is Slot without waiting: where only time lacks, it returns what is closed at the next acknowledgement.
func (l *Lease) trySlot(b fence.Binding) (slot int, acked <-chan struct{}, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.holder.Assigned(b) {
		return 0, nil, ErrNotAssigned
	}
	page, now := l.cfg.Page(), l.cfg.Now()
	// A supervisor that finds no time on the page ends at once.
	if at, ok := l.holder.Deadline(b); !ok || at-now < fence.StartLead {
		return 0, l.acked, fmt.Errorf("no time yet: %w", ErrNotAssigned)
	}
	if h := l.slots[b]; h != nil {
		l.putLocked(b, h)
		return h.slot, nil, nil
	}
	for i := 1; i <= MaxSlots; i++ {
		// A supervisor that nobody here knows of yet may have armed by it.
		if l.taken[i] || page.Armed(i) > now {
			continue
		}
		page.Assign(i, b.Epoch)
		h := &fencedPod{slot: i, page: page}
		l.taken[i], l.slots[b] = true, h
		l.putLocked(b, h)
		return i, nil, nil
	}
	return 0, nil, ErrNoSlot
}

// Adopt says that a pod which runs already has a slot; it has the time that the page gives it.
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
		h.page = nil // the page is newer than the pod, or never gave it time: it is to hear of the epoch first
	}
	l.taken[slot], l.slots[b] = true, h
	l.holder.Adopt(b, page.Deadline(slot, epoch))
}

// Live tells whether a binding's deadline has not passed: nobody can have bound its pod anew elsewhere.
func (l *Lease) Live(uid string, epoch int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.slots[fence.Binding{UID: uid, Epoch: epoch}]
	return h != nil && l.cfg.Page().Deadline(h.slot, epoch) > l.cfg.Now()
}

// Release gives a binding's slot back: no process of it is left.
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

// forgetLocked drops what is neither assigned nor runs here.
func (l *Lease) forgetLocked() {
	for _, b := range l.holder.Unassigned() {
		if l.slots[b] == nil {
			l.holder.Forget(b)
		}
	}
}

// Longest is the longest time that any fenced pod on this node still has, by its deadline or by what its supervisor has
// armed, whether or not it has been adopted yet.
func (l *Lease) Longest() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.cfg.Now()
	return max(0, l.holder.MaxRemaining(now), l.cfg.Page().Latest()-now)
}
