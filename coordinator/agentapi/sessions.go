package agentapi

import "sync"

// Sessions contains the open sessions. It is separate from Dispatch, because some components need
// it before the Dispatch is created.
type Sessions struct {
	mu       sync.Mutex
	sessions map[string]*session // by node
	// waiting has the agents that report their verdicts while they wait for a turn, by node. A node
	// with a session has no entry.
	waiting map[string]*waitingAgent
}

// NewSessions returns an empty set of sessions.
func NewSessions() *Sessions {
	return &Sessions{sessions: map[string]*session{}, waiting: map[string]*waitingAgent{}}
}

// Wake makes the sessions of these nodes check for updates to send.
func (all *Sessions) Wake(nodes []string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, node := range nodes {
		all.wakeLocked(node)
	}
}

// WakeAll makes all sessions check for updates to send.
func (all *Sessions) WakeAll() {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, s := range all.sessions {
		s.wake()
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
	// The session reports all verdicts again soon. Keep them current until then, or each watch
	// would get two more messages per probe.
	if w := all.waiting[s.node]; w != nil {
		s.reported = w.reported
		delete(all.waiting, s.node)
	}
}

func (all *Sessions) session(node string, number int64) *session {
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.sessions[node]; s != nil && s.number == number {
		return s
	}
	return nil
}
