package supervisor

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/proc"
)

const (
	// PageName is the name of the memfd that contains the lease deadlines. See [MappedPage].
	PageName = "muster-fence"
	// PageBytes is the size of the shared memory that contains the lease deadlines.
	PageBytes = 64 << 10
	// GuardSocket is the name of a Unix socket in the data directory. The guard listens on it. The
	// guard is a small process on each node that outlives the agent, and hands out the shared
	// memory with the lease deadlines.
	GuardSocket = "guard.sock"
)

// MappedPage is a mapping of the node's fence page, the shared memory through which the agent
// passes lease deadlines to supervisors. Each pod that must stop when the lease expires (a fenced
// pod) has one slot. Slots are accessed with atomic loads and stores, so access never blocks and is
// safe across goroutines and processes.
type MappedPage struct {
	words *[PageBytes / 8]uint64
	mem   []byte
	fd    int
	ino   uint64
}

// These constants describe the layout of a slot in 64-bit words. A slot is one pod's part of a
// MappedPage. Slot 0 is reserved for a hash of the boot ID.
const (
	slotWords    = 8
	wordEpoch    = 0
	wordDeadline = 1
	wordArmed    = 2
)

// MapPage maps the shared memory with the lease deadlines, given its descriptor. On success it
// takes ownership of fd. If the page is new, MapPage marks it with the current boot ID. It rejects
// a page that is marked with another boot ID.
func MapPage(fd int) (*MappedPage, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, os.NewSyscallError("fstat page", err)
	}
	if st.Size != PageBytes {
		return nil, errors.New("fence page has the wrong size")
	}
	mem, err := unix.Mmap(fd, 0, PageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap page", err)
	}
	// Try to keep the page in RAM. Ignore an error, because RLIMIT_MEMLOCK may forbid this.
	unix.Mlock(mem)
	p := &MappedPage{words: (*[PageBytes / 8]uint64)(unsafe.Pointer(&mem[0])), mem: mem, fd: fd, ino: st.Ino}
	tag := bootTag()
	if !atomic.CompareAndSwapUint64(&p.words[0], 0, tag) && atomic.LoadUint64(&p.words[0]) != tag {
		unix.Munmap(mem)
		return nil, errors.New("fence page belongs to another boot")
	}
	return p, nil
}

// bootTag returns a nonzero hash of the boot ID.
func bootTag() uint64 {
	var tag uint64
	for _, c := range strings.ReplaceAll(proc.BootID(), "-", "") {
		tag = tag*31 + uint64(c)
	}
	return tag | 1
}

// CheckPage returns an error unless [MapPage] accepts fd. It leaves fd open.
func CheckPage(fd int) error {
	p, err := MapPage(fd)
	if err != nil {
		return err
	}
	return unix.Munmap(p.mem)
}

// Same reports whether p and q map the same shared memory.
func (p *MappedPage) Same(q *MappedPage) bool { return p.ino == q.ino }

// Close unmaps the page and closes its descriptor. The page must not be used afterwards.
// Further calls do nothing, because the descriptor may belong to another file by then.
func (p *MappedPage) Close() {
	if p.mem == nil {
		return
	}
	unix.Munmap(p.mem)
	p.mem = nil
	unix.Close(p.fd)
}

func (p *MappedPage) word(slot, w int) *uint64 { return &p.words[slot*slotWords+w] }

// Assign reserves a slot for a pod, and clears the slot's lease deadline. The epoch identifies the
// pod's placement on this node. Only the agent may call Assign. If another pod used the slot
// before, all its processes must have exited.
func (p *MappedPage) Assign(slot int, epoch int64) {
	atomic.StoreUint64(p.word(slot, wordEpoch), 0)
	atomic.StoreUint64(p.word(slot, wordDeadline), 0)
	atomic.StoreUint64(p.word(slot, wordArmed), 0)
	atomic.StoreUint64(p.word(slot, wordEpoch), uint64(epoch))
}

// SetDeadline writes a pod's lease deadline to the given slot. The deadline is on the
// [proc.Boottime] clock. Only the agent may call SetDeadline.
func (p *MappedPage) SetDeadline(slot int, at time.Duration) {
	atomic.StoreUint64(p.word(slot, wordDeadline), uint64(at))
}

// Deadline returns the lease deadline in the given slot, on the [proc.Boottime] clock. The epoch
// identifies the pod's placement on this node. If the slot is not reserved for that epoch, Deadline
// returns 0, and the pod must not run.
func (p *MappedPage) Deadline(slot int, epoch int64) time.Duration {
	at := time.Duration(atomic.LoadUint64(p.word(slot, wordDeadline)))
	if int64(atomic.LoadUint64(p.word(slot, wordEpoch))) != epoch {
		return 0
	}
	return at
}

// Armed returns the deadline that the slot's supervisor has published for its kill timer, on the
// [proc.Boottime] clock. The timer kills the pod fence.KillLead before that deadline. Armed returns
// 0 if no deadline was published.
func (p *MappedPage) Armed(slot int) time.Duration {
	return time.Duration(atomic.LoadUint64(p.word(slot, wordArmed)))
}

// Latest returns the latest time until which any pod with a lease deadline may run, on the
// [proc.Boottime] clock. Each slot has two deadlines: one that the agent has granted, and one that
// the supervisor uses for its kill timer. Latest returns the maximum of both over all slots,
// including the slots of pods that the agent does not know.
func (p *MappedPage) Latest() time.Duration {
	latest := uint64(0)
	for slot := 1; slot < PageBytes/8/slotWords; slot++ {
		latest = max(latest, atomic.LoadUint64(p.word(slot, wordDeadline)), atomic.LoadUint64(p.word(slot, wordArmed)))
	}
	return time.Duration(latest)
}

// publish sets the deadline that Armed returns. Only the slot's supervisor may call it. The
// supervisor must publish a deadline before it sets its kill timer for that deadline.
func (p *MappedPage) publish(slot int, at time.Duration) {
	atomic.StoreUint64(p.word(slot, wordArmed), uint64(at))
}

// Expired reports whether the kill timer of the given slot has expired. It returns false if the
// slot has a different epoch, which means that the slot is not reserved for this pod instance.
func (p *MappedPage) Expired(slot int, epoch int64) bool {
	armed := p.Armed(slot)
	return int64(atomic.LoadUint64(p.word(slot, wordEpoch))) == epoch && armed > 0 && proc.Boottime() >= armed-fence.KillLead
}

// FetchPage gets the shared memory with the lease deadlines, and maps it. The memory comes from the
// guard, a small process on each node that outlives the agent. The guard's socket is in dataDir.
func FetchPage(ctx context.Context, dataDir string) (*MappedPage, error) {
	conn, err := Dial(ctx, dataDir, GuardSocket)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write([]byte("page\n")); err != nil {
		return nil, err
	}
	var b [64]byte
	var oob [64]byte
	_, oobn, _, _, err := conn.ReadMsgUnix(b[:], oob[:])
	if err != nil {
		return nil, err
	}
	fds := TakeFDs(oob[:oobn], 1)
	if fds == nil {
		return nil, errors.New("guard sent no page")
	}
	p, err := MapPage(fds[0])
	if err != nil {
		unix.Close(fds[0])
	}
	return p, err
}

// TakeFDs returns the file descriptors in socket control messages, and marks them close-on-exec.
// Unless there are exactly n, it closes them and returns nil.
func TakeFDs(oob []byte, n int) (all []int) {
	msgs, _ := unix.ParseSocketControlMessage(oob)
	for i := range msgs {
		fds, _ := unix.ParseUnixRights(&msgs[i]) // other kinds of message have no descriptors
		all = append(all, fds...)
	}
	for _, fd := range all {
		unix.CloseOnExec(fd)
	}
	if len(all) != n {
		for _, fd := range all {
			unix.Close(fd)
		}
		return nil
	}
	return all
}
