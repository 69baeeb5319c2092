package check

import (
	"cmp"
	"time"
)

// MaxPathHops limits Path.Hops, and the TTL of a hop.
const MaxPathHops = 30

// Values of Path.Message.
const (
	// NoTrace is for a node without NodeInfo.CheckTrace.
	NoTrace = "the node's agent has --check-trace=false, or is of an older build"
	// TooManyTraces is for a request that the coordinator or the agent has dropped.
	TooManyTraces = "too many traces are waiting on the node"
)

// Path is the result of a trace: the routers between a node and an address. It is not changed after it has been reported.
type Path struct {
	// Time is when the trace began.
	Time time.Time
	// Address is the traced IP address. It may be empty if the trace could not run.
	Address string
	// Reached means that Address itself has answered. It is then the last hop.
	Reached bool
	// Hops has the TTLs 1, 2, 3 and so on, without a gap.
	Hops []PathHop
	// Message says why the trace could not run, in one line of at most MaxMessage bytes. There are no hops then.
	Message string
}

// PathHop is the answer to the packets with one TTL.
type PathHop struct {
	TTL int32
	// Address is the IP address that has answered, and RTT the round trip. Both are zero for a silent hop.
	Address string
	RTT     time.Duration
}

// End returns the last router that has answered. It is "" without one, for a complete path, and for nil.
func (p *Path) End() (router string) {
	if p == nil || p.Reached {
		return ""
	}
	for _, hop := range p.Hops {
		router = cmp.Or(hop.Address, router)
	}
	return router
}

// LastHop returns the most common End of some paths, and how many have it. It is "" if no two have the same. The lowest text wins a tie.
func LastHop(paths []*Path) (router string, count int) {
	counts := map[string]int{}
	for _, path := range paths {
		end := path.End()
		counts[end]++
		if n := counts[end]; end != "" && n > 1 && (n > count || n == count && end < router) {
			router = end
			count = n
		}
	}
	return router, count
}
