package clock

import (
	"encoding/json"
	"sync"
	"time"
)

const (
	// sameClock is the difference up to which two leaders count as having the same clock. The delay
	// of a heartbeat is such a difference, and must not add up over many takeovers.
	sameClock = time.Second
	// driftDivisor limits the difference between the rates of two boot clocks to one part in this
	// many. NTP allows half of that.
	driftDivisor = 1000
	// settleTime is how long after the boot a machine may need to get the right time from the
	// network.
	settleTime = 10 * time.Minute
)

// Memory knows the last steady time at which the cluster had a leader, and measures the time since
// then on the boot clock. So a new leader continues the steady time without comparing two wall
// clocks. Memory is safe for concurrent use.
type Memory struct {
	source Source

	mu sync.Mutex
	// term identifies the leader that has given the mark. It is empty if the mark comes from a file
	// or from another follower.
	term string
	mark mark
}

// mark is one moment at which the cluster had a leader. The zero value means that no such moment is
// known.
type mark struct {
	// Steady and Boot are that moment in steady time, and on this machine's boot clock.
	Steady time.Time     `json:"Steady"`
	Boot   time.Duration `json:"Boot"`
	// Estimated means that the machine has booted since then, so Boot comes from the wall clock.
	Estimated bool `json:"Estimated"`
	// Offset is this machine's offset at that moment. It is used only if Estimated is true.
	Offset time.Duration `json:"Offset"`
}

// steadyAt returns the steady time for a reading of the boot clock.
func (m mark) steadyAt(boot time.Duration) time.Time { return m.Steady.Add(boot - m.Boot) }

// advancedTo returns the mark for a later steady time. For an earlier one, it returns m.
func (m mark) advancedTo(steady time.Time) mark {
	if steady.After(m.Steady) {
		m.Boot += steady.Sub(m.Steady)
		m.Steady = steady
	}
	return m
}

// NewMemory returns a Memory that knows no leader yet.
func NewMemory(source Source) *Memory { return &Memory{source: source} }

// Hear records the steady time in a heartbeat of a term.
func (m *Memory) Hear(term string, steady time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := mark{Steady: steady, Boot: m.source.Boot()}
	if term == m.term {
		// A heartbeat may have waited for minutes, for example while this process was frozen. The
		// earlier heartbeats of the term show when it was sent, apart from the drift of the clocks.
		sent := m.mark.advancedTo(steady)
		drift := (sent.Boot - m.mark.Boot) / driftDivisor
		next = mark{Steady: sent.Steady, Boot: min(next.Boot, sent.Boot+drift)}
	}
	m.term = term
	m.mark = next
}

// Contact is the last moment at which the cluster had a leader, as far as one coordinator knows.
type Contact struct {
	// Steady is that moment in steady time, or zero if it is unknown.
	Steady time.Time
	// Age is the time since then.
	Age time.Duration
	// Estimated means that Age comes from the wall clock, because the machine has booted since
	// then.
	Estimated bool
}

// Last returns the last known moment at which the cluster had a leader.
func (m *Memory) Last() Contact {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mark.Steady.IsZero() {
		return Contact{}
	}
	return Contact{Steady: m.mark.Steady, Age: m.source.Boot() - m.mark.Boot, Estimated: m.mark.Estimated}
}

// Learn adds what another coordinator has measured. The later moment counts, and a measured age
// replaces an estimated one.
func (m *Memory) Learn(steady time.Time, age time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if steady.After(m.mark.Steady) || m.mark.Estimated {
		m.term = ""
		m.mark = mark{Steady: steady, Boot: m.source.Boot() - age}.advancedTo(m.mark.Steady)
	}
}

// saved is a Memory as JSON.
type saved struct {
	mark
	BootID string `json:"BootID"`
}

// Save returns the data for Load, or nil if no leader is known. bootID identifies the current boot
// of the machine.
func (m *Memory) Save(bootID string) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mark.Steady.IsZero() {
		return nil
	}
	file := saved{m.mark, bootID}
	if !file.Estimated {
		booted, _ := m.source.sample()
		file.Offset = booted.Sub(m.mark.steadyAt(0))
	}
	data, _ := json.Marshal(file) // never fails
	return data
}

// Load restores what an earlier process has saved. bootID is as for Save; an empty one matches no
// boot. Load fails if the data is not JSON.
func (m *Memory) Load(data []byte, bootID string) error {
	var file saved
	if err := json.Unmarshal(data, &file); err != nil {
		return err
	}
	booted, boot := m.source.sample()
	if sameBoot := bootID != "" && bootID == file.BootID && boot >= file.Boot; !sameBoot {
		// Only the wall clock has run while the machine was off. If it is behind now, no time has
		// passed as far as it can tell.
		age := max(0, booted.Add(boot-file.Offset).Sub(file.Steady))
		file.Boot = boot - age
		file.Estimated = true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mark = file.mark
	return nil
}

// Extend records that the cluster had a leader for d longer than Load has found, but at most until
// now.
func (m *Memory) Extend(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mark = m.mark.advancedTo(m.mark.Steady.Add(min(d, m.source.Boot()-m.mark.Boot)))
}

// Continue returns the Clock for a new term. previous is the offset that the last leader has
// stored. If no leader is known, for example after a restore, this machine's wall clock is taken to
// agree with the last leader's.
func (m *Memory) Continue(previous time.Duration) *Clock {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := New(m.source, previous)
	if m.mark.Steady.IsZero() {
		return c
	}
	offset := c.booted.Sub(m.mark.steadyAt(0))
	if m.mark.Estimated {
		offset = min(offset, m.mark.Offset)
	}
	if (offset - previous).Abs() >= sameClock {
		c.offset = offset
	}
	if m.mark.Estimated {
		c.settled = settleTime
		c.maxOffset = max(c.offset, m.mark.Offset)
	}
	return c
}
