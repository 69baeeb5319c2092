package dispatch

import "sync"

// Registry contains the open sessions. It is separate from Dispatch, because some components need it before the Dispatch is created.
type Registry struct {
	mu       sync.Mutex
	sessions map[string]*session // by node
}

// NewRegistry returns an empty registry.
func NewRegistry() *Registry { return &Registry{sessions: map[string]*session{}} }

// Wake makes the sessions of these nodes check for updates to send.
func (r *Registry) Wake(nodes []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, node := range nodes {
		r.wakeLocked(node)
	}
}

func (r *Registry) wakeLocked(node string) {
	if s := r.sessions[node]; s != nil {
		s.wake()
	}
}

// Connected reports whether a node has an open session.
func (r *Registry) Connected(node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sessions[node] != nil
}

// admit registers a session and cancels the previous session of its node.
func (r *Registry) admit(s *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.sessions[s.node]; old != nil {
		old.cancel(errReplaced)
	}
	r.sessions[s.node] = s
}

func (r *Registry) session(node string, number int64) *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.sessions[node]; s != nil && s.number == number {
		return s
	}
	return nil
}
