package fence

import (
	"errors"
	"strconv"
	"strings"
)

// MaxGuardStatusBytes is the maximum length of the status line that a guard sends, including the
// newline.
const MaxGuardStatusBytes = 64

// AgentState is the state of the agent process, as the guard sees it.
type AgentState string

// The states of an agent. AgentStopped means suspended by a signal such as SIGSTOP.
const (
	AgentRunning AgentState = "running"
	AgentStopped AgentState = "stopped"
	AgentDead    AgentState = "dead"
)

// GuardStatus is the line that a node's guard writes to every connection on its TCP port. The guard
// is a small process that outlives the agent, so its answer distinguishes a dead agent from a dead
// machine. The line is not authenticated.
type GuardStatus struct {
	// BootID is the node's kernel boot ID.
	BootID string     `json:"BootID"`
	Agent  AgentState `json:"Agent"`
	// Supervisors is the number of live supervisor processes on the node, including suspended ones.
	// Each running pod has one supervisor.
	Supervisors int `json:"Supervisors"`
}

var errGuardStatus = errors.New("malformed guard status")

// guardStatusVersion is the first word of a guard's status line. Later versions may only append
// words to the line.
const guardStatusVersion = "muster-guard/1"

// String returns "muster-guard/1 BOOT AGENT SUPERVISORS" without a newline. Dashes are removed from
// the boot ID.
func (a GuardStatus) String() string {
	return guardStatusVersion + " " + strings.ReplaceAll(a.BootID, "-", "") + " " + string(a.Agent) + " " + strconv.Itoa(a.Supervisors)
}

// ParseGuardStatus parses a status line with an optional trailing newline. The returned BootID has
// no dashes.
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
	knownState := a.Agent == AgentRunning || a.Agent == AgentStopped || a.Agent == AgentDead
	if err != nil || n < 0 || !knownState {
		return GuardStatus{}, errGuardStatus
	}
	return a, nil
}
