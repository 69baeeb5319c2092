package check

import (
	"slices"
	"time"
)

// MaxPathHops limits the number of entries in Path.Hops, and so also the highest TTL in a trace.
const MaxPathHops = 30

// Values of Path.Message.
const (
	// NoTrace is the message for a node that can't run traceroutes. NodeInfo.CheckTrace is false
	// for such a node.
	NoTrace = "the node's agent has --check-trace=false"
	// TooManyTraces is the message for a request that the coordinator or the agent has dropped,
	// because its queue was full.
	TooManyTraces = "too many traces are waiting on the node"
)

// Path is the result of a trace: the routers between a node and an address. It is not changed after
// it has been reported.
type Path struct {
	// Time is when the trace began.
	Time time.Time
	// Address is the traced IP address. It may be empty if the trace could not run.
	Address string
	// Reached is true if the traced address itself has answered. That address is then the last
	// entry of Hops.
	Reached bool
	// Hops has the TTLs 1, 2, 3 and so on, without a gap. It ends with the reply of the target or
	// of a router that rejects the packet. Without such a reply, it has MaxPathHops entries.
	Hops []PathHop
	// Message says why the trace could not run, in one line of at most MaxMessage bytes. There are
	// no hops then.
	Message string
}

// PathHop is the answer to the packets with one TTL.
type PathHop struct {
	TTL int32
	// Address is the IP address that has answered. RTT is the round-trip time. Both are zero if
	// there was no answer for this TTL.
	Address string
	RTT     time.Duration
}

// Answered returns the number of hops up to and including the last one that has answered. It
// returns 0 if p is nil.
func (p *Path) Answered() int {
	if p == nil {
		return 0
	}
	for i, hop := range slices.Backward(p.Hops) {
		if hop.Address != "" {
			return i + 1
		}
	}
	return 0
}

// StoppedEarly reports whether the trace has stopped although a later hop might have answered. For
// example, a route may have more than MaxPathHops routers.
func (p *Path) StoppedEarly() bool {
	if p == nil || p.Reached || len(p.Hops) == 0 {
		return false
	}
	last := p.Hops[len(p.Hops)-1].Address
	if len(p.Hops) < MaxPathHops {
		return last == ""
	}
	// If the last router has answered before, the packets are in a routing loop, or that router
	// rejects them. No new router follows then.
	isLast := func(hop PathHop) bool { return hop.Address == last }
	return last != "" && !slices.ContainsFunc(p.Hops[:len(p.Hops)-1], isLast)
}

// End returns the router after which a broken path ends: that router has answered, and all hops
// behind it were probed without an answer. End returns "" if no router has answered, if the path is
// complete, if the trace has stopped early, or if p is nil.
func (p *Path) End() (router string) {
	answered := p.Answered()
	if answered == 0 || p.Reached || p.StoppedEarly() {
		return ""
	}
	return p.Hops[answered-1].Address
}

// LastHop returns the router at which most of the paths end (see Path.End), and the number of those
// paths. It returns "" unless at least two paths end at the same router. In a tie, the address that
// sorts first wins.
func LastHop(paths []*Path) (router string, count int) {
	counts := map[string]int{}
	for _, path := range paths {
		end := path.End()
		counts[end]++
		n := counts[end]
		shared := end != "" && n > 1
		winsTie := n == count && end < router
		if shared && (n > count || winsTie) {
			router = end
			count = n
		}
	}
	return router, count
}
