package fence

import "time"

const (
	// MinTimeToStart is the time that must remain before a pod's lease deadline for one of its containers to start.
	MinTimeToStart = time.Second
	// MaxTermLead caps the grace period between SIGTERM and SIGKILL when the lease expires.
	MaxTermLead = 500 * time.Millisecond
	// minPollInterval is the minimum time that a supervisor sleeps before it reads the pod's deadline again.
	minPollInterval = 10 * time.Millisecond
)

// Action is the kind of a Step.
type Action uint8

// The actions of a supervisor.
const (
	// Wait tells the caller to sleep until Step.Until.
	Wait Action = iota
	// Publish tells the caller to write Step.At to the memory that it shares with the agent. This tells the agent how long the
	// pod may still run.
	Publish
	// Arm tells the caller to set the kernel timer that kills the pod to Step.At minus KillLead. If that time has passed, the
	// supervisor and its pod are killed immediately.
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
	// Until is the monotonic clock reading at which to call Next again. It is set for the action Wait.
	Until time.Duration
}

// Supervisor decides how to arm the timer that kills one fenced pod. The agent writes the pod's deadline to shared memory. In a
// loop, the caller reads that deadline, calls Next, and performs the returned step.
//
//	start ──▶ Publish ──▶ Arm ──▶ Wait ── deadline is near ──▶ Term
//	  │          ▲                 │
//	  ▼          └─ new deadline ──┘
//	Refuse
//
// Publish comes before Arm, so the agent never underestimates how long the pod may run. The caller reads the deadline again
// between these two steps, in case the agent has lowered it.
type Supervisor struct {
	lead  time.Duration
	stage stage
	// pending is the deadline that the next Arm step will use, unless the agent lowers it first.
	pending time.Duration
	// armed is the kill timer's current deadline, or 0 before the first Arm step.
	armed time.Duration
	// published is the deadline that the last Publish step reported to the agent.
	published time.Duration

	supervisorFaults
}

// supervisorFaults are bugs that tests inject to check that the protocol simulation detects them.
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

// Next returns the next step. The argument page is the pod's current deadline, as read from the memory shared with the agent. It
// is 0 if the agent has reused the pod's slot in that memory for another binding.
func (s *Supervisor) Next(now, page time.Duration) Step {
	switch {
	case s.stage == ended:
		return Step{Action: Wait, Until: now + time.Hour}
	case s.armed == 0 && page-now < MinTimeToStart:
		s.stage = ended
		return Step{Action: Refuse}
	case page == 0:
		// Another binding now uses the pod's slot in shared memory. Kill the pod now, and do not write to the slot.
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

// MayStart reports whether a container may start. The argument page is the pod's deadline, as read from the memory shared with
// the agent. Both this deadline and that of the kill timer must be at least MinTimeToStart in the future.
func (s *Supervisor) MayStart(now, page time.Duration) bool {
	if s.stage == ended || page-now < MinTimeToStart {
		return false
	}
	return s.startBeforeArming || s.armed-now >= MinTimeToStart
}
