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
	// leanGCPercent is the GOGC value of a large heap that grows or rests. Lower values save little more, and double the CPU time.
	leanGCPercent = 25
	// minLeanHeap is the size of a large heap, in bytes. A smaller one would save too little.
	minLeanHeap = 64 << 20
	// maxLeanGoroutines is the number of goroutines per CPU above which the heap is not kept lean. That is about 700 agents. With more,
	// frequent collections delay the renewals.
	maxLeanGoroutines = 5000
	// takeoverGCPercent is the GOGC value during a takeover. It usually postpones the next collection until all leases are renewed.
	takeoverGCPercent = 100
	// takeoverIntervals is how long agents may take to return to a new leader.
	takeoverIntervals = int(time.Minute / paceInterval)
)

// pacer chooses GOGC for a coordinator after its startup.
//
// At rest, there is so little garbage that a low value is cheap. During growth, a low value costs CPU time, but it saves memory for good:
// Go never moves objects, so the gaps that garbage leaves between new records can't be returned to the kernel.
// Any other load gets steadyGCPercent.
type pacer struct {
	// allocated is the total of all allocations, and burst is the part since the last rest.
	allocated, burst uint64
	// average is a moving average of the live heap.
	average uint64
	// takeover is the number of intervals that remain of a takeover.
	takeover int
}

// observe takes the live heap and the total of all allocations in bytes, and the goroutines per CPU, once per paceInterval. It returns
// GOGC, and whether a burst has ended whose memory is worth releasing.
func (p *pacer) observe(live, allocated uint64, goroutines int) (percent int, release bool) {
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
	if live < minLeanHeap || goroutines > maxLeanGoroutines || !resting && !growing {
		return steadyGCPercent, false
	}
	if resting {
		release = p.burst > live
		p.burst = 0
	}
	return leanGCPercent, release
}

// pace applies the pacer's decision, and runs again after paceInterval.
func (h *Heap) pace() {
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/gogc:percent"}}
	metrics.Read(heap)
	h.mu.Lock()
	percent, release := h.pacer.observe(heap[0].Value.Uint64(), heap[1].Value.Uint64(), runtime.NumGoroutine()/runtime.GOMAXPROCS(0))
	if uint64(percent) != heap[2].Value.Uint64() { // each call stops the world
		debug.SetGCPercent(percent)
	}
	h.pacing.Reset(paceInterval)
	h.mu.Unlock()
	if release {
		debug.FreeOSMemory()
	}
}

// BeginTakeover favors speed while the agents return, although the heap grows.
func (h *Heap) BeginTakeover() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.pacing != nil {
		h.pacer.takeover = takeoverIntervals
		debug.SetGCPercent(takeoverGCPercent)
	}
}
