package tuning

import (
	"bufio"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"testing"
	"time"
)

// vmFlags returns the VmFlags of the mapping in /proc/self/smaps that contains the address.
func vmFlags(t *testing.T, address uintptr) []string {
	t.Helper()
	f, err := os.Open("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	within := false
	for lines := bufio.NewScanner(f); lines.Scan(); {
		var from, to uintptr
		if n, _ := fmt.Sscanf(lines.Text(), "%x-%x ", &from, &to); n == 2 {
			within = from <= address && address < to
		}
		if flags, ok := strings.CutPrefix(lines.Text(), "VmFlags: "); ok && within {
			return strings.Fields(flags)
		}
	}
	t.Fatalf("no memory mapping contains address %x", address)
	return nil
}

func resident(t *testing.T) int64 {
	t.Helper()
	b, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Fatal(err)
	}
	var all, pages int64
	if _, err := fmt.Sscan(string(b), &all, &pages); err != nil {
		t.Fatal(err)
	}
	return pages * int64(os.Getpagesize())
}

func TestStartupRequestsHugePagesWithoutTouchingMemory(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	h := &Heap{Getenv: func(string) string { return "" }}
	h.BeginStartup(minHugePageStore - 1)
	if h.size != 0 {
		t.Errorf("%d bytes for a small store", h.size)
	}
	for range 40 { // fill the heap with garbage, so that an ordinary allocation would have to zero its pages
		_ = strings.Repeat("x", 10<<20)
	}
	runtime.GC()
	before := resident(t)
	const store = 64 << 20
	h.BeginStartup(store)
	// Skip this check with -short. That flag is used with the race detector, which needs more
	// memory.
	if more := resident(t) - before; more > store && !testing.Short() {
		t.Errorf("%d bytes more are resident", more)
	}
	if !hugePagesOnRequest() {
		if h.size != 0 {
			t.Errorf("requested huge pages for %d bytes, but the kernel is not in madvise mode", h.size)
		}
		return
	}
	address := h.addr + h.size/2
	if flags := vmFlags(t, address); h.size != store*heapPerStoreByte || !strings.Contains(strings.Join(flags, " "), "hg") {
		t.Errorf("%d bytes with the flags %v", h.size, flags)
	}
	h.EndStartup()
	h.EndStartup() // a second call is harmless
	h.pacing.Stop()
	if flags := vmFlags(t, address); strings.Contains(strings.Join(flags, " "), "hg") {
		t.Errorf("after startup, with the flags %v", flags)
	}
}

func TestStartupAllowsMuchGarbageOnlyForAHeapOfPointers(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	await := func(heap any, want uint64) {
		t.Helper()
		percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		for end := time.Now().Add(10 * time.Second); ; {
			runtime.GC()
			time.Sleep(10 * time.Millisecond)
			metrics.Read(percent)
			if percent[0].Value.Uint64() == want {
				break
			}
			if time.Now().After(end) {
				t.Fatalf("GOGC is %d with a heap of %T, want %d", percent[0].Value.Uint64(), heap, want)
			}
		}
		runtime.KeepAlive(heap)
	}
	h := &Heap{Getenv: func(string) string { return "" }}
	h.BeginStartup(0)
	await(make([]byte, 64<<20), steadyGCPercent)
	await(make([]*int, 8<<20), startupGCPercent)
	h.EndStartup()
	h.pacing.Stop()
	await(make([]*int, 8<<20), steadyGCPercent)
}
