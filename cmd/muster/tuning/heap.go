package tuning

import (
	"bytes"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/muster/cli"
)

// steadyGCPercent is how much the heap of an agent or coordinator may grow between collections, in percent: a calm one leaves little
// garbage, so that it collects seldom, and what it keeps of its probes and pods costs half as much besides itself, not as much again.
const steadyGCPercent = 50

// ReduceGCPercent has this process hold less memory for a little more processor time, unless GOGC says otherwise.
func ReduceGCPercent(env cli.Env) {
	if env.Getenv("GOGC") == "" {
		debug.SetGCPercent(steadyGCPercent)
	}
}

const (
	// startupGCPercent is steadyGCPercent while a coordinator reads its store and its agents come back: a fleet waits, and each collection goes
	// through all that has been read.
	startupGCPercent = 200
	// heapPerStoreByte is how much heap there is at most for each byte of the store's file, until a coordinator is calm.
	heapPerStoreByte = 14
	// minHugePageStore is how large a store's file is, in bytes, that is worth the trouble.
	minHugePageStore = 16 << 20
)

// Heap is a coordinator's: coordinator.Config has it.
type Heap struct {
	Env cli.Env

	mu sync.Mutex
	// addr is where huge pages were asked for: no object, for what is there belongs to the heap.
	addr, size uintptr
}

// Read implements coordinator.Heap. It has the heap that will be needed made of huge pages. Go leaves that to the system, and most give
// them only to who asks; with pages of 4 KiB, a third of the time that a large store takes is spent on getting them.
func (h *Heap) Read(store int64) {
	if h.Env.Getenv("GOGC") == "" {
		debug.SetGCPercent(startupGCPercent)
	}
	if store < minHugePageStore || debug.SetMemoryLimit(-1) != math.MaxInt64 || !hugePagesOnRequest() {
		return
	}
	size := int(store) * heapPerStoreByte
	// Memory that there isn't would be the end of the process.
	probe, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil || unix.Munmap(probe) != nil {
		return
	}
	// The heap gets addresses for it and no memory, and keeps them when it is collected. A builder's room is not zeroed, as a slice's may be.
	var reserve strings.Builder
	reserve.Grow(size)
	reserve.WriteByte(0)
	first := unsafe.StringData(reserve.String())
	if unix.Madvise(unsafe.Slice(first, size), unix.MADV_HUGEPAGE) == nil {
		h.mu.Lock()
		h.addr, h.size = uintptr(unsafe.Pointer(first)), uintptr(size)
		h.mu.Unlock()
	}
	runtime.KeepAlive(first)
	reserve.Reset()
	runtime.GC()
}

// hugePagesOnRequest tells whether the kernel gives huge pages to who asks, and to nobody else.
func hugePagesOnRequest() bool {
	b, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	return err == nil && bytes.Contains(b, []byte("[madvise]"))
}

// Calm implements coordinator.Heap. What the heap gives back from here on is not to be made into huge pages again.
func (h *Heap) Calm() {
	h.mu.Lock()
	if h.size > 0 {
		_, _, _ = unix.Syscall(unix.SYS_MADVISE, h.addr, h.size, unix.MADV_NOHUGEPAGE) // it goes on as well with them
		h.size = 0
	}
	h.mu.Unlock()
	ReduceGCPercent(h.Env)
}
