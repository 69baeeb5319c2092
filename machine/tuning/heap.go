// Package tuning adjusts a server's process for lower memory and CPU use: the garbage collector and
// huge pages (heap.go, pace.go), and the kernel's timer slack (slack.go). These settings affect the
// whole process, so the agent and coordinator packages must not change them. [RaiseTimerSlack] even
// re-executes the program.
//
// Agents and coordinators run with a timer slack of 1 ms. While a Go program is active, the
// runtime's monitor thread sleeps for only 20 µs at a time. A node with probes is never fully idle,
// so with the kernel's default slack of 50 µs, that thread wakes 14,000 times a second. With a
// slack of 1 ms, the runtime notices a blocked thread up to 1 ms later. That delay is accepted,
// because no timer of a server needs more precision. Containers get the original slack back.
package tuning

import (
	"bytes"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// steadyGCPercent is the GOGC value of an agent, and of a small or busy coordinator. It is half of
// Go's default, which saves memory. The CPU cost is very small, because the servers produce little
// garbage.
const steadyGCPercent = 50

// ReduceGCPercent lowers the memory use of the process at a small CPU cost. It does nothing if GOGC
// is set.
func ReduceGCPercent(getenv func(string) string) {
	if getenv("GOGC") == "" {
		debug.SetGCPercent(steadyGCPercent)
	}
}

const (
	// startupGCPercent is the highest GOGC value while a coordinator loads its store and agents
	// reconnect. It is high, because each garbage collection scans all loaded data and delays the
	// agents.
	startupGCPercent = 200
	// heapPerStoreByte is the ratio of the coordinator's peak heap size during startup to the size
	// of etcd's database file.
	heapPerStoreByte = 14
	// minHugePageStore is the minimum size of etcd's database file, in bytes, for using huge pages.
	// A smaller store does not benefit enough.
	minHugePageStore = 16 << 20
)

// Heap implements coordinator.Heap. It tunes the Go heap for speed while a coordinator starts, and
// for size afterwards.
type Heap struct {
	Getenv func(string) string

	mu sync.Mutex
	// addr is the start of the memory range for which huge pages were requested. It is an integer,
	// because a pointer would keep the garbage collector from reusing the range.
	addr uintptr
	// size is the length in bytes of the range at addr. It is 0 if no huge pages are requested.
	size uintptr
	// adapting is true while adaptGCPercent runs after each garbage collection.
	adapting bool
	// pacing is the timer that calls the method pace. It is nil during startup, and if GOGC is set.
	pacing *time.Timer
	pacer  pacer
}

// adaptGCPercent chooses GOGC during startup, and schedules itself to run again after the next
// garbage collection.
//
// A collection takes time only for memory that contains pointers. If the heap consists of many
// small objects, collections are expensive, so GOGC is set to the high startupGCPercent. If the
// heap consists of large values, collections are cheap, so GOGC is set to the low steadyGCPercent.
func (h *Heap) adaptGCPercent(struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.adapting {
		return
	}
	heap := []metrics.Sample{{Name: "/gc/scan/heap:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(heap)
	// Scale GOGC with the share of the heap that has pointers. It reaches startupGCPercent when
	// that share is one half.
	percent := 2 * startupGCPercent * heap[0].Value.Uint64() / max(1, heap[1].Value.Uint64())
	debug.SetGCPercent(int(min(max(percent, steadyGCPercent), startupGCPercent)))
	runtime.AddCleanup(new(*byte), h.adaptGCPercent, struct{}{})
}

// BeginStartup prepares the heap for loading a store of the given size in bytes. It makes garbage
// collections rarer, unless GOGC is set. For a large store, it also requests huge pages. With
// normal 4 KiB pages, page faults take a third of the loading time.
func (h *Heap) BeginStartup(storeBytes int64) {
	if h.Getenv("GOGC") == "" {
		h.mu.Lock()
		h.adapting = true
		h.mu.Unlock()
		h.adaptGCPercent(struct{}{})
	}
	if storeBytes >= minHugePageStore {
		h.RequestHugePages(int(storeBytes) * heapPerStoreByte)
	}
}

// RequestHugePages asks the kernel for huge pages for the memory that the heap will use next. The
// parameter size is the length of that memory in bytes. RequestHugePages touches no memory. It does
// nothing if Go has a memory limit, or if that much memory is not available.
func (h *Heap) RequestHugePages(size int) {
	if debug.SetMemoryLimit(-1) != math.MaxInt64 || !hugePagesOnRequest() {
		return
	}
	// Check that the memory is available, because a failed Go allocation is fatal.
	probe, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil || unix.Munmap(probe) != nil {
		return
	}
	// Request huge pages for the memory that the heap will use: allocate a large buffer, call
	// madvise on it, and free it. The heap then reuses that address range. Use a strings.Builder,
	// because make() might zero the buffer and so touch every page.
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

// hugePagesOnRequest reports whether transparent huge pages are in madvise mode.
func hugePagesOnRequest() bool {
	b, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	return err == nil && bytes.Contains(b, []byte("[madvise]"))
}

// EndStartup tunes the heap for low memory use. It starts the timer that adjusts GOGC periodically.
// It also turns huge pages off, because they would keep freed heap memory in RAM.
func (h *Heap) EndStartup() {
	h.mu.Lock()
	if h.adapting {
		h.pacing = time.AfterFunc(paceInterval, h.pace)
	}
	h.adapting = false
	if h.size > 0 {
		_, _, _ = unix.Syscall(unix.SYS_MADVISE, h.addr, h.size, unix.MADV_NOHUGEPAGE) // on failure, the process just uses more memory
		h.size = 0
	}
	h.mu.Unlock()
	ReduceGCPercent(h.Getenv)
}
