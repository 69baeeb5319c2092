package fence

import (
	"errors"
	"strconv"
	"strings"
)

// MaxGuardStatusBytes bounds the line that a node's guard answers with, in bytes, its newline included.
const MaxGuardStatusBytes = 64

// AgentState is what a guard sees of its node's agent.
type AgentState string

// The agent states.
const (
	AgentRunning AgentState = "running"
	AgentStopped AgentState = "stopped"
	AgentDead    AgentState = "dead"
)

// GuardStatus is the line that a node's guard writes to whoever connects to its port. It is not authenticated.
type GuardStatus struct {
	// BootID is the kernel's id of the node's boot.
	BootID string
	Agent  AgentState
	// Supervisors is how many supervisors live on the node, stopped ones included.
	Supervisors int
}

var errGuardStatus = errors.New("not a guard's answer")

// guardStatusVersion leads the line; a later version only adds words behind.
const guardStatusVersion = "muster-guard/1"

// String is the line without its newline: "muster-guard/1 BOOT AGENT SUPERVISORS". The boot id is without its dashes.
func (a GuardStatus) String() string {
	return guardStatusVersion + " " + strings.ReplaceAll(a.BootID, "-", "") + " " + string(a.Agent) + " " + strconv.Itoa(a.Supervisors)
}

// ParseGuardStatus reads the line, with its newline or without. BootID comes back without its dashes.
func ParseGuardStatus(line string) (GuardStatus, error) {
	if len(line) > MaxGuardStatusBytes {
		return GuardStatus{}, errGuardStatus
	}
	f := strings.Split(strings.TrimSuffix(line, "\n"), " ")
	if len(f) < 4 || f[0] != guardStatusVersion || f[1] == "" {
		return GuardStatus{}, errGuardStatus
	}
	n, err := strconv.Atoi(f[3])
	a := GuardStatus{BootID: f[1], Agent: AgentState(f[2]), Supervisors: n}
	if err != nil || n < 0 || a.Agent != AgentRunning && a.Agent != AgentStopped && a.Agent != AgentDead {
		return GuardStatus{}, errGuardStatus
	}
	return a, nil
}
