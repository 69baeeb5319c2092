package fence

import "time"

const (
	// MinTimeToStart is the minimum time that must be left on a pod's lease. With less time left,
	// no container of the pod may start.
	MinTimeToStart = time.Second
	// MaxTermLead caps the grace period between SIGTERM and SIGKILL when the lease expires.
	MaxTermLead = 500 * time.Millisecond
	// minPollInterval is the minimum time that a supervisor sleeps before it reads the pod's
	// deadline again.
	minPollInterval = 10 * time.Millisecond
)

// Action is the kind of a Step.
type Action uint8

// The actions of a supervisor.
const (
	// Wait tells the caller to sleep until Step.Until.
	Wait Action = iota
	// Publish tells the supervisor to write the pod's deadline, Step.At, to shared memory. The
	// agent reads it there to learn how long the pod may still run.
	Publish
	// Arm tells the caller to set the kernel timer that kills the pod. The timer must fire at
	// Step.At minus KillLead. If that time has passed, the supervisor and its pod are killed
	// immediately.
	Arm
	// Term tells the caller to send the stop signal to the containers. The timer that kills the pod
	// keeps running. No other action follows.
	Term
	// Refuse tells the caller not to start the pod, because its lease expires in less than
	// MinTimeToStart. No other action follows.
	Refuse
)

// Step is the next action of a supervisor, with its argument.
type Step struct {
	Action Action
	// At is the pod's lease deadline. It is set if Action is Publish or Arm.
	At time.Duration
	// Until is the monotonic clock reading at which to call Next again. It is set for the action
	// Wait.
	Until time.Duration
}

// Supervisor decides how to arm the timer that kills one pod before its node's lease expires. The
// agent writes the pod's deadline to shared memory. In a loop, the caller reads that deadline,
// calls Next, and performs the returned step.
//
//	start ──▶ Publish ──▶ Arm ──▶ Wait ── deadline is near ──▶ Term
//	  │          ▲                 │
//	  ▼          └─ new deadline ──┘
//	Refuse
//
// Publish tells the agent which deadline the timer will use, and Arm then sets the timer. In this
// order, the agent never underestimates how long the pod may run. The caller reads the deadline
// again between these two steps, in case the agent has lowered it.
type Supervisor struct {
	lead  time.Duration
	stage stage
	// pending is the next deadline for the kill timer. The agent may still lower it before the
	// timer is set.
	pending time.Duration
	// armed is the kill timer's current deadline, or 0 if the timer has not been set yet.
	armed time.Duration
	// published is the deadline that the supervisor last reported to the agent.
	published time.Duration
}

// stage is the state of a Supervisor.
type stage uint8

const (
	// polling means that the supervisor watches the pod's deadline in shared memory. In this stage,
	// Supervisor.published is never below Supervisor.armed.
	polling stage = iota
	// arming means that Supervisor.pending has been published, and that the next step sets the
	// timer.
	arming
	// ended means that the pod was refused, or is being stopped. The stage never changes again.
	ended
)

// NewSupervisor returns the state machine for a pod with the given termination grace period.
func NewSupervisor(grace time.Duration) *Supervisor {
	return &Supervisor{lead: KillLead + min(max(grace, 0), MaxTermLead)}
}

// Next returns the next step. sharedDeadline is the pod's lease deadline, as read from the memory
// shared with the agent. It is 0 if the agent has given the pod's slot in that memory to another
// pod, or to a later placement of the same pod.
func (s *Supervisor) Next(now, sharedDeadline time.Duration) Step {
	switch {
	case s.stage == ended:
		return Step{Action: Wait, Until: now + time.Hour}
	case s.armed == 0 && sharedDeadline-now < MinTimeToStart:
		s.stage = ended
		return Step{Action: Refuse}
	case sharedDeadline == 0:
		// The agent has reused the pod's slot in shared memory, so the pod has no deadline any
		// more. Arm the timer with the time 0, which kills the pod now. Do not write to the slot.
		s.stage = ended
		return Step{Action: Arm}
	case s.stage == arming:
		s.armed = min(s.pending, sharedDeadline)
		s.stage = polling
		return Step{Action: Arm, At: s.armed}
	case sharedDeadline != s.armed:
		s.pending = sharedDeadline
		s.stage = arming
		s.published = max(sharedDeadline, s.armed)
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

// MayStart reports whether a container may start. sharedDeadline and the kill timer's deadline must
// both be at least MinTimeToStart in the future.
func (s *Supervisor) MayStart(now, sharedDeadline time.Duration) bool {
	if s.stage == ended || sharedDeadline-now < MinTimeToStart {
		return false
	}
	return s.armed-now >= MinTimeToStart
}
