package check

import "time"

// MaxPathHops limits the number of entries in Path.Hops, and so also the highest TTL in a trace.
const MaxPathHops = 30

// Values of Path.Message.
const (
	// NoTrace is the message for a node that can't run traceroutes. NodeInfo.CheckTrace is false for such a node.
	NoTrace = "the node's agent has --check-trace=false, or is of an older build"
	// TooManyTraces is the message for a request that the coordinator or the agent has dropped, because its queue was full.
	TooManyTraces = "too many traces are waiting on the node"
)

// Path is the result of a trace: the routers between a node and an address. It is not changed after it has been reported.
type Path struct {
	// Time is when the trace began.
	Time time.Time
	// Address is the traced IP address. It may be empty if the trace could not run.
	Address string
	// Reached is true if the traced address itself has answered. That address is then the last entry of Hops.
	Reached bool
	// Hops has the TTLs 1, 2, 3 and so on, without a gap.
	Hops []PathHop
	// Message says why the trace could not run, in one line of at most MaxMessage bytes. There are no hops then.
	Message string
}

// PathHop is the answer to the packets with one TTL.
type PathHop struct {
	TTL int32
	// Address is the IP address that has answered. RTT is the round-trip time. Both are zero if there was no answer for this TTL.
	Address string
	RTT     time.Duration
}

// End returns the last router that has answered on a broken path. It returns "" if no router has answered, if the path is complete, or if p
// is nil.
func (p *Path) End() (router string) {
	if p == nil || p.Reached {
		return ""
	}
	for _, hop := range p.Hops {
		if hop.Address != "" {
			router = hop.Address
		}
	}
	return router
}

// LastHop returns the router at which most of the paths end (see Path.End), and the number of those paths. It returns "" unless at least
// two paths end at the same router. In a tie, the address that sorts first wins.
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
