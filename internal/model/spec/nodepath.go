package spec

import (
	"slices"
	"strings"
	"time"
)

// NodePath names one of the network connections through which other machines reach a node, such as
// the node's UDP port for gossip.
type NodePath string

// The paths to a node.
const (
	// PathGuard leads to the node's guard.
	PathGuard     NodePath = "guard"
	PathGossipUDP NodePath = "gossip-udp"
	PathGossipTCP NodePath = "gossip-tcp"
	// PathPodNetwork leads from a pod's address on one node to a pod's address on another node. If
	// there is no pod network, the path leads to the tested node's own address.
	PathPodNetwork NodePath = "pod-network"
)

// AllNodePaths lists the paths in the order in which messages name them.
var AllNodePaths = []NodePath{PathGuard, PathGossipUDP, PathGossipTCP, PathPodNetwork}

// NodePathOutcome is the result of testing one NodePath.
type NodePathOutcome string

// The outcomes of a test.
const (
	// PathUntested means that the test shows nothing about the path. The test did not include the
	// path, or the testing machine could not use it.
	PathUntested NodePathOutcome = ""
	PathAnswered NodePathOutcome = "answered"
	// PathSmallOnly means that the tested machine has answered small packets, but no packet of full
	// size.
	PathSmallOnly NodePathOutcome = "small-only"
	PathSilent    NodePathOutcome = "silent"
	// PathRefused means that the tested machine's kernel or a firewall has refused the connection.
	PathRefused NodePathOutcome = "refused"
	// PathOtherMachine means that the answer did not contain the expected boot ID. So the answer
	// came from another machine, or the tested machine has rebooted.
	PathOtherMachine NodePathOutcome = "other-machine"
)

// Reached reports whether the tested machine itself has sent an answer. It is false for a refused
// connection, because the refusal may have come from a firewall.
func (o NodePathOutcome) Reached() bool { return o == PathAnswered || o == PathSmallOnly }

// NodePathTestMode selects how long a NodePathTest keeps trying, and which result ends it early.
type NodePathTestMode string

// The modes of a NodePathTest. Their times apply to a near target, and grow with the distance: see
// NodePathTest.TravelTime.
const (
	// TestPoll tests whether a node that has stopped renewing its lease is still reachable. The
	// failover of the node's pods waits for the result, so the test takes at most 600 ms.
	TestPoll NodePathTestMode = "poll"
	// TestAny ends with the first answer on any path. It takes at most 1 s. Only a leader of
	// version 0.1.0 asks for it.
	TestAny NodePathTestMode = "any"
	// TestEach tests each path with packets of full size. It takes at most 2 s.
	TestEach NodePathTestMode = "each"
)

// NodePathTest is a request to test the network paths to another machine. That machine, a node or a
// coordinator, is called the target.
type NodePathTest struct {
	Mode  NodePathTestMode
	Paths []NodePath
	// Target is the target's name in the gossip.
	Target string
	// BootID is the boot ID that the target machine must report in its answer. If BootID is empty,
	// the test accepts any boot ID.
	BootID string
	// Address is the target's IP address.
	Address string
	// GuardAddress is the HOST:PORT of the target's guard. GossipAddress is the
	// HOST:PORT at which the target takes part in the gossip protocol.
	GuardAddress, GossipAddress string
	// PodCIDR is empty if the target is not part of the pod network.
	PodCIDR string
	// PodsListen is true if the target accepts test connections in its PodCIDR. If it is false, a
	// refused connection counts as an answer.
	PodsListen bool
	// RoundTrip is the leader's estimate of the round trip from the testing machine to the target,
	// or 0. The testing machine uses its own measurement if that is longer.
	RoundTrip time.Duration
}

// TravelTime returns how much longer the test may take because of its RoundTrip. An answer over TCP
// needs two round trips, and TestEach tries two sizes in turn.
func (t *NodePathTest) TravelTime() time.Duration {
	if t.Mode == TestEach {
		return TravelTime(4, t.RoundTrip)
	}
	return TravelTime(2, t.RoundTrip)
}

// NodePathReport is the result of a NodePathTest. In the zero value, all paths are untested.
type NodePathReport struct {
	Guard, GossipUDP, GossipTCP, PodNetwork NodePathOutcome
	// AgentRuns is true if the tested node's agent is running. PodsRun is true if pods are running
	// on that node. Both facts come from the node's guard. Both fields are false if the guard did
	// not answer.
	AgentRuns, PodsRun bool
}

// Outcome returns the outcome for one path.
func (r *NodePathReport) Outcome(path NodePath) NodePathOutcome {
	switch path {
	case PathGuard:
		return r.Guard
	case PathGossipUDP:
		return r.GossipUDP
	case PathGossipTCP:
		return r.GossipTCP
	case PathPodNetwork:
		return r.PodNetwork
	}
	return PathUntested
}

// Reached reports whether the tested machine has answered on any network path.
func (r *NodePathReport) Reached() bool {
	return r.Guard.Reached() || r.GossipUDP.Reached() || r.GossipTCP.Reached() || r.PodNetwork.Reached()
}

// NodePathDirection names the two ends of a tested path.
type NodePathDirection string

// The directions of a BlockedNodePath.
const (
	FromCoordinator NodePathDirection = "from-coordinator"
	ToCoordinator   NodePathDirection = "to-coordinator"
	// FromNodes means that the path fails for all of the other nodes that have tested it.
	FromNodes NodePathDirection = "from-nodes"
	// FromSomeNodes means that the path fails for some of the nodes that have tested it, and works
	// for others.
	FromSomeNodes NodePathDirection = "from-some-nodes"
)

// BlockedNodePath is a network path to or from a node that has failed three tests in a row. The
// node kept renewing its lease during these tests, so the node itself was running.
type BlockedNodePath struct {
	Path      NodePath
	Direction NodePathDirection
	Outcome   NodePathOutcome
	// Witnesses names up to two of the other nodes whose tests of this path failed. It is empty
	// unless Direction is FromSomeNodes.
	Witnesses []string
}

// NodePaths contains the results of the tests of a node's network paths. Do not modify a value
// after it has become part of a NodeStatus.
type NodePaths struct {
	// Mesh is the ID of the group of nodes that this node belongs to. Two nodes are in the same
	// group if a network test between them has succeeded. Mesh is empty if no other node has ever
	// reached this node.
	Mesh string
	// PodsReached is true if a test has ever reached this node through the pod network
	// (PathPodNetwork).
	PodsReached bool
	// HostReached is true if the node is Partitioned, but other nodes still reach its own address.
	HostReached bool `json:",omitempty"`
	// Blocked lists the network paths that do not work. If the list is not empty, the node has the
	// condition NetworkBlocked.
	Blocked []BlockedNodePath
	// Message describes the blocked paths for the user. It names the ports, and says how to fix the
	// problem.
	Message string
}

// Equal reports whether two values have the same content. Both may be nil.
func (p *NodePaths) Equal(other *NodePaths) bool {
	if p == other || p == nil || other == nil {
		return p == other
	}
	samePath := func(a, b BlockedNodePath) bool {
		return a.Path == b.Path && a.Direction == b.Direction && a.Outcome == b.Outcome && slices.Equal(a.Witnesses, b.Witnesses)
	}
	sameHistory := p.Mesh == other.Mesh && p.PodsReached == other.PodsReached && p.HostReached == other.HostReached
	return sameHistory && p.Message == other.Message && slices.EqualFunc(p.Blocked, other.Blocked, samePath)
}

// Cause returns a key that is the same for all nodes on which the same paths fail in the same way,
// such as "guard/silent". It returns "" if p is nil or no path is blocked.
func (p *NodePaths) Cause() string {
	if p == nil {
		return ""
	}
	var parts []string
	for _, blocked := range p.Blocked {
		part := string(blocked.Path) + "/" + string(blocked.Outcome)
		if blocked.Direction == ToCoordinator {
			part = string(ToCoordinator) + "/" + part
		}
		parts = append(parts, part)
	}
	slices.Sort(parts)
	return strings.Join(slices.Compact(parts), ",")
}
