package lease

import "time"

// A takeover lasts for minTakeoverTime and takeoverTimePerNode for each node, but at most for
// maxReturnTime. In this time, each agent that can reach the new leader has come to it directly.
const minTakeoverTime, takeoverTimePerNode = 10 * time.Second, 4 * time.Millisecond

// takeoverTime returns how long a new leader of this many nodes resumes leases through its
// followers.
func takeoverTime(nodes int) time.Duration {
	return min(maxReturnTime, minTakeoverTime+time.Duration(nodes)*takeoverTimePerNode)
}

// ResumeForwarded is like Resume, for a request that has come through a follower. It keeps a lease
// valid while the agent is on its way to a new leader.
//
// Such a request does not show that the agent can reach this leader. A node that can't would look
// Ready, and get no assignments. So ResumeForwarded returns ErrSealed once the takeover is over, or
// if the node has already had a connection to this leader and has lost it.
// It also does so after the node has opened a session here.
func (l *Leases) ResumeForwarded(h Hello) (Ack, error) {
	s := l.slot(h.Node)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := l.cfg.Now()
	disconnected := s.seen && s.session == 0
	if now > l.takeoverEnd || s.opened || disconnected {
		return Ack{}, ErrSealed
	}
	if err := s.grantor.Resume(h.Hello, l.cfg.Revisions); err != nil {
		return Ack{}, err
	}
	if !s.seen {
		s.onlyForwarded = true
	}
	return l.renewResumedLocked(s, h.Session, now)
}
