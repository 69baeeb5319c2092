package spec

import "time"

// Limits of the history that an agent keeps about terminated containers.
const (
	// MaxTerminationRecords is the number of TerminationRecord values that an agent keeps per
	// container.
	MaxTerminationRecords = 3
	// MaxRecordedAttempts is the number of probe attempts kept in each TerminationRecord.
	MaxRecordedAttempts = 8
)

// TerminationRecord describes how and why a container instance terminated. Agents store it as JSON,
// so its field names must not change.
type TerminationRecord struct {
	Terminated
	// Attempt is the sequence number of this run of the container, starting at 0. It is unrelated
	// to probe attempts.
	Attempt int32 `json:"Attempt"`
	// Probe is the kind of probe whose failure caused the termination. It is 0 if no probe caused
	// it.
	Probe ProbeKind `json:"Probe,omitempty"`
	// HookFailed is true if the postStart hook failed.
	HookFailed bool `json:"HookFailed,omitempty"`
	// Why is the agent's reason for stopping the instance. It is empty if the instance exited by
	// itself.
	Why string `json:"Why,omitempty"`
	// Hint suggests a likely cause. It is usually empty.
	Hint string `json:"Hint,omitempty"`
	// StopTime is when the agent began to stop the instance. It is zero if the instance exited by
	// itself.
	StopTime time.Time `json:"StopTime,omitzero"`
	// Grace is the grace period that began at StopTime. It is zero if the instance exited by
	// itself.
	Grace time.Duration `json:"Grace,omitempty"`
	// Attempts lists up to MaxRecordedAttempts attempts of the failed probe, oldest first.
	Attempts []Attempt `json:"Attempts,omitempty"`
	// MemoryBytes is the last measured memory usage, taken at MemoryTime. It is 0 if unknown.
	MemoryBytes int64     `json:"MemoryBytes,omitempty"`
	MemoryTime  time.Time `json:"MemoryTime,omitzero"`
}

// ContainerHistory is the recent history that an agent keeps of a container. "muster why" bases its
// diagnosis on it.
type ContainerHistory struct {
	Container string
	// Terminations lists up to MaxTerminationRecords recent terminations, oldest first.
	Terminations []TerminationRecord
	// RestartTime is when the next instance may start. It is zero if no restart is pending.
	RestartTime time.Time
	// Backoff is the restart delay that will follow the next failure.
	Backoff time.Duration
	// Results lists the container's most recent probe attempts, oldest first.
	Results []ProbeAttempt
	// Log is the tail of the log of the last terminated instance.
	Log []byte
}
