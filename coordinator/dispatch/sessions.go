package dispatch

import "sync"

// Sessions contains the open sessions. It is separate from Dispatch, because some components need it before the Dispatch is created.
type Sessions struct {
	mu       sync.Mutex
	sessions map[string]*session // by node
}

// NewSessions returns an empty set of sessions.
func NewSessions() *Sessions { return &Sessions{sessions: map[string]*session{}} }

// Wake makes the sessions of these nodes check for updates to send.
func (all *Sessions) Wake(nodes []string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, node := range nodes {
		all.wakeLocked(node)
	}
}

func (all *Sessions) wakeLocked(node string) {
	if s := all.sessions[node]; s != nil {
		s.wake()
	}
}

// Connected reports whether a node has an open session.
func (all *Sessions) Connected(node string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.sessions[node] != nil
}

// admit registers a session and cancels the previous session of its node.
func (all *Sessions) admit(s *session) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if old := all.sessions[s.node]; old != nil {
		old.cancel(errReplaced)
	}
	all.sessions[s.node] = s
}

func (all *Sessions) session(node string, number int64) *session {
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.sessions[node]; s != nil && s.number == number {
		return s
	}
	return nil
}
