package resolve

import (
	"cmp"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxRecords limits the records of a history. Only a slow or silent name needs one, and that
	// may be the name of each target.
	maxRecords = check.MaxClusterTargets
	// lately is how long a silence is trusted without a new sign of it. After that, the server may
	// be back, and may be slow.
	lately = time.Minute
)

// question is a fully qualified name at a name server. Without a name, it stands for all questions
// to the server.
type question struct{ server, name string }

func (q question) anyName() question { return question{server: q.server} }

// record is the past of a question.
type record struct {
	// silence is zero unless a lookup has waited in vain since the last answer.
	silence
	// heard is the time of the last answer, and took is how long that answer needed.
	heard time.Time
	took  time.Duration
}

// silence begins at the start of the oldest query without an answer. until is the last time at
// which a lookup has given up on one.
type silence struct{ since, until time.Time }

// history remembers which name servers are slow or silent. It has records for whole servers and for
// single names, because a half-broken server answers some names and drops others. It is safe for
// concurrent use.
type history struct {
	mu      sync.Mutex
	records *simplelru.LRU[question, *record]
}

func newHistory() *history {
	records, _ := simplelru.NewLRU[question, *record](maxRecords, nil) // NewLRU fails only for a size below 1.
	return &history{records: records}
}

func (h *history) recordLocked(q question) *record {
	r, exists := h.records.Get(q)
	if !exists {
		r = &record{}
		h.records.Add(q, r)
	}
	return r
}

// noteReply notes the end of a question that was asked at start.
//
// An error code shows that the server is alive, but only an answer ends the silence of the name. A
// server may need longer for the code than an attempt can wait, and each such attempt would
// otherwise be errored.
func (h *history) noteReply(q question, fault *Fault, start, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	server := h.recordLocked(q.anyName())
	switch {
	case fault == nil:
		*server = record{heard: now, took: now.Sub(start)}
		if name, exists := h.records.Get(q); exists {
			*name = *server
		}
	case fault.Reason == check.ReasonStatus:
		*server = record{heard: now, took: server.took}
	}
}

// noteWait notes that a question from the time start has no answer yet. It returns the records of
// the name and of the server.
func (h *history) noteWait(q question, start, now time.Time) (name, server record) {
	h.mu.Lock()
	defer h.mu.Unlock()
	note := func(r *record) record {
		if r.since.IsZero() && !r.heard.After(start) {
			r.silence = silence{since: start, until: now}
		}
		return *r
	}
	server = note(h.recordLocked(q.anyName()))
	// The silence of a dead server says nothing about this name. Without a note, the server's next
	// answer restores all names at once.
	isDead := !server.since.IsZero() && start.Sub(server.since) >= defaultTimeout
	if !isDead {
		return note(h.recordLocked(q)), server
	}
	if known, exists := h.records.Get(q); exists {
		name = *known
	}
	return name, server
}

// noteGiveUp notes that a lookup has stopped waiting for a question.
func (h *history) noteGiveUp(q question, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recordLocked(q.anyName()).until = now
	if name, exists := h.records.Get(q); exists {
		name.until = now
	}
}

// patience has the times that decide how long a lookup waits for a name server.
type patience struct {
	// shortChance and longChance are the shortest and the longest wait for a server that is known
	// to be silent.
	shortChance, longChance time.Duration
	// attemptTimeout is that of the check, and serverTimeout is that of resolv.conf.
	attemptTimeout, serverTimeout time.Duration
}

// end returns the time from which a later server's answer may replace the answer to a question that
// was asked at start.
//
// glibc waits for serverTimeout in each lookup, which by default is a whole attempt. So the lookups
// share that wait: it counts from the start of the silence, and not from the start of this lookup.
func (p patience) end(name, server record, start time.Time) time.Time {
	expected := 2 * cmp.Or(name.took, server.took)
	// A check with a short timeout waits for only one attempt, unless the server is known to need
	// longer.
	limit := min(p.serverTimeout, max(p.attemptTimeout, expected))
	wait := p.serverTimeout
	for _, s := range []silence{name.silence, server.silence} {
		if s.since.IsZero() {
			continue
		}
		// A silent server may be back, so it always gets a chance. It may also drop only other
		// names, so a name that is known to be slow gets its usual time. That time is lost for the
		// target, so the name gets it only until a lookup has waited for it in vain.
		chance := p.shortChance
		if hasFailed := name.until.After(s.since) && !name.until.After(start); !hasFailed {
			chance = max(chance, min(2*name.took, p.longChance))
		}
		if start.Sub(s.until) > lately {
			chance = p.longChance
		}
		wait = min(wait, max(chance, s.since.Add(limit).Sub(start)))
	}
	return start.Add(wait)
}
