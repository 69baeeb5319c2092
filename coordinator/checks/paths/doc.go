// Package paths decides which nodes trace the route to a failing target, and which path each vote
// shows. A trace is the measurement, like a run of traceroute, and a path is its result. Paths are
// only evidence for people: no verdict depends on them.
// docs/reference/paths.md has the rules for users, and decision 76 has the reasons.
//
// The package has no clock, lock or I/O. The caller passes the votes of a target and the time to
// [Tracker.Update], sends the requests that it returns, and passes the responses to
// [Tracker.Observe].
//
// A node traces when its vote fails before a connection exists. One passing node traces too, for
// comparison. All votes of a node share one trace for each network, so the number of traces does
// not grow with the number of targets.
//
// A trace has these states:
//
//	a vote needs a trace --+--> running -- the node responds, or traceTimeout passes --> finished
//	                       |
//	                       +--> refused     (the node can't trace, or has too many traces)
//
//	a new vote has a stored path --> restored
//
// Only a running trace changes its state. A vote that needs a newer path gets another trace.
package paths
