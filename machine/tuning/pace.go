package tuning

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// paceInterval is how often a coordinator chooses GOGC after its startup.
	paceInterval = 5 * time.Second
	// leanGCPercent is the GOGC value for a large heap while it is growing or idle. A lower value
	// would save little more memory, and double the CPU time.
	leanGCPercent = 25
	// minLeanHeap is the smallest heap that gets leanGCPercent, in bytes. For a smaller heap, the
	// saving is not worth the CPU time.
	minLeanHeap = 64 << 20
	// maxLeanGoroutines is the highest number of goroutines per CPU at which leanGCPercent is used.
	// It corresponds to about 700 agents. With more agents, frequent collections would delay the
	// lease renewals.
	maxLeanGoroutines = 5000
	// costlyScan is the size of the heap's part with pointers, in bytes, from which a collection
	// takes about a second of CPU time. Under load, such a heap gets costlyGCPercent.
	costlyScan, costlyGCPercent = 384 << 20, 100
	// takeoverGCPercent is the GOGC value just after this coordinator has become the leader. The
	// high value usually postpones the next garbage collection until all nodes have renewed their
	// leases.
	takeoverGCPercent = 100
	// takeoverIntervals is how long a new leader uses takeoverGCPercent, as a number of
	// paceIntervals. Within that time, the agents should have reconnected to the new leader.
	takeoverIntervals = int(time.Minute / paceInterval)
)

// pacer chooses GOGC for a coordinator after its startup.
//
// After each paceInterval, it puts the process into the first of these states that applies:
//   - Takeover: BeginTakeover was called less than takeoverIntervals ago. GOGC is
//     takeoverGCPercent.
//   - Small or crowded: the heap is below minLeanHeap, or the goroutines exceed maxLeanGoroutines.
//     GOGC is steadyGCPercent.
//   - Resting: the process has allocated little. GOGC is leanGCPercent, which is cheap with so
//     little garbage.
//   - Costly: the heap has reached costlyScan. GOGC is costlyGCPercent. With a lower value,
//     collections would run without a break during a large outage, and delay Raft's heartbeats.
//   - Growing: the process has allocated much, and the live heap is above its average. GOGC is
//     leanGCPercent. That costs CPU time, but it saves memory permanently. Go never moves objects,
//     so the gaps that garbage leaves between new records could never be returned to the kernel.
//   - Busy: any other load. GOGC is steadyGCPercent.
type pacer struct {
	// allocated is the total of all allocations, in bytes. burst is the number of bytes
	// allocated since the process was last in the state Resting.
	allocated, burst uint64
	// average is a moving average of the live heap.
	average uint64
	// takeover is the number of paceIntervals for which the state Takeover still lasts. It is 0 in
	// all other states.
	takeover int
}

// observe must be called once per paceInterval. Its arguments are the bytes of the live heap and of
// its part with pointers, the bytes of all allocations so far, and the goroutines per CPU. It
// returns the value for GOGC.
// release is true if a large burst of allocations has just ended, so that it is worth returning
// free memory to the kernel.
func (p *pacer) observe(live, scanned, allocated uint64, goroutines int) (percent int, release bool) {
	recent := allocated - p.allocated
	p.allocated = allocated
	p.burst += recent
	p.average = (7*p.average + live) / 8
	if p.takeover > 0 {
		p.takeover--
		p.average = live
		return takeoverGCPercent, false
	}
	resting := recent < live/16
	growing := recent > live/4 && live > p.average+p.average/32
	smallOrCrowded := live < minLeanHeap || goroutines > maxLeanGoroutines
	if !smallOrCrowded && !resting && scanned >= costlyScan {
		return costlyGCPercent, false
	}
	busy := !resting && !growing
	if smallOrCrowded || busy {
		return steadyGCPercent, false
	}
	if resting {
		release = p.burst > live
		p.burst = 0
	}
	return leanGCPercent, release
}

// pace sets GOGC to the value that pacer.observe chooses, and schedules itself to run again after
// paceInterval.
func (h *Heap) pace() {
	heap := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/gogc:percent"}, {Name: "/gc/scan/heap:bytes"},
	}
	metrics.Read(heap)
	goroutines := runtime.NumGoroutine() / runtime.GOMAXPROCS(0)
	h.mu.Lock()
	percent, release := h.pacer.observe(heap[0].Value.Uint64(), heap[3].Value.Uint64(), heap[1].Value.Uint64(), goroutines)
	// Call SetGCPercent only if the value changes, because each call stops the world.
	if uint64(percent) != heap[2].Value.Uint64() {
		debug.SetGCPercent(percent)
	}
	h.pacing.Reset(paceInterval)
	h.mu.Unlock()
	if release {
		debug.FreeOSMemory()
	}
}

// BeginTakeover raises GOGC for a minute, while the agents reconnect to this new leader. The heap
// grows in that time, but garbage collections delay the agents less.
func (h *Heap) BeginTakeover() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.pacing != nil {
		h.pacer.takeover = takeoverIntervals
		debug.SetGCPercent(takeoverGCPercent)
	}
}
