package fence

import "time"

const (
	// MinTimeToStart restricts container starts. A container may start only if at least this much time remains before the pod's deadline.
	MinTimeToStart = time.Second
	// MaxTermLead caps the grace period between SIGTERM and SIGKILL when the lease expires.
	MaxTermLead = 500 * time.Millisecond
	// minPollInterval is the minimum time between two polls of the fence page.
	minPollInterval = 10 * time.Millisecond
)

// Action is the kind of a Step.
type Action uint8

// The actions of a supervisor.
const (
	// Wait tells the caller to sleep until Step.Until.
	Wait Action = iota
	// Publish tells the caller to write Step.At to the fence page, so that the agent knows the kill timer's deadline.
	Publish
	// Arm tells the caller to set the kill timer to Step.At minus KillLead. If that time has passed, the supervisor is killed
	// immediately.
	Arm
	// Term tells the caller to send the stop signal to the containers. The kill timer stays armed. This action is final.
	Term
	// Refuse tells the caller not to start the pod, because less than MinTimeToStart remains. This action is final.
	Refuse
)

// Step is the next action of a supervisor, with its argument.
type Step struct {
	Action Action
	// At is the pod's deadline. It is set for the actions Publish and Arm.
	At time.Duration
	// Until is the time at which to call Next again. It is set for the action Wait.
	Until time.Duration
}

// Supervisor decides how to arm the kill timer of one fenced pod. The agent writes the pod's deadline to the fence page, which is
// shared memory. In a loop, the caller reads that deadline, calls Next, and performs the returned step.
//
//	start ──▶ Publish ──▶ Arm ──▶ Wait ── deadline is near ──▶ Term
//	  │          ▲                 │
//	  ▼          └─ new deadline ──┘
//	Refuse
//
// A deadline is published before it is armed, so the agent never misses a timer when it computes the latest deadline. The page is
// read again between the two steps, so a deadline that the agent has already lowered is never armed.
type Supervisor struct {
	lead  time.Duration
	stage stage
	// These fields are the kill timer's next deadline, its current deadline, and the last deadline written to the fence page.
	pending, armed, published time.Duration

	supervisorFaults
}

// supervisorFaults are bugs that tests inject to check that the model detects them.
type supervisorFaults struct {
	startBeforeArming, publishAfterArming bool
}

type stage uint8

const (
	polling stage = iota
	arming
	ended
)

// NewSupervisor returns the state machine for a pod with the given termination grace period.
func NewSupervisor(grace time.Duration) *Supervisor {
	return &Supervisor{lead: KillLead + min(max(grace, 0), MaxTermLead)}
}

// Next returns the next step. The argument page is the pod's current deadline, as read from the fence page. It is 0 if the pod's
// slot in the page now belongs to another epoch.
func (s *Supervisor) Next(now, page time.Duration) Step {
	switch {
	case s.stage == ended:
		return Step{Action: Wait, Until: now + time.Hour}
	case s.armed == 0 && page-now < MinTimeToStart:
		s.stage = ended
		return Step{Action: Refuse}
	case page == 0: // the slot was reassigned, so kill the pod now and do not write to the slot
		s.stage = ended
		return Step{Action: Arm}
	case s.stage == arming:
		s.armed, s.stage = min(s.pending, page), polling
		return Step{Action: Arm, At: s.armed}
	case page != s.armed:
		s.pending, s.stage = page, arming
		if s.publishAfterArming {
			return s.Next(now, page)
		}
		s.published = max(page, s.armed)
		return Step{Action: Publish, At: s.published}
	case s.published != s.armed:
		s.published = s.armed
		return Step{Action: Publish, At: s.armed}
	}
	left := s.armed - s.lead - now
	if left <= 0 {
		s.stage = ended
		return Step{Action: Term}
	}
	return Step{Action: Wait, Until: now + max(left/2, minPollInterval)}
}

// MayStart reports whether a container may start. It checks the kill timer's deadline and the deadline in the fence page. Both
// must be at least MinTimeToStart in the future.
func (s *Supervisor) MayStart(now, page time.Duration) bool {
	if s.stage == ended || page-now < MinTimeToStart {
		return false
	}
	return s.startBeforeArming || s.armed-now >= MinTimeToStart
}
