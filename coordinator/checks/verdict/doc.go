// Package verdict decides which nodes probe the targets of checks, and turns their votes into verdicts. It follows two principles: do
// not blame a target for a fault of the prober, and name the evidence for every verdict. docs/reference/verdicts.md has the rules for
// users.
//
// The package has no clock, I/O or goroutines. Its caller feeds a [Table] with nodes, checks and reports, and acts on [Changes].
//
// # The way of a target
//
//  1. table.go adds the target with its check.
//  2. assign.go chooses its nodes. For a check with eachNode, pairs.go makes one target for each URL and node instead.
//  3. evaluate.go gets each report of a node, and each tick of the clock. Start to read there. Its method evaluate runs the next
//     four steps in order.
//  4. paths.go requests traces for failing votes, with the rules of package paths.
//  5. decide.go concludes the verdict from the votes. For a push check, push.go does that with the rules of package push.
//  6. transition.go appends a new verdict to the target's past. Package uptime keeps that past, and explains how it becomes a month's
//     uptime. If the verdict still waits for evidence, waits.go records for how long.
//  7. idle.go decides whether the next ticks may skip the target.
//
// After each tick, suspect.go looks for nodes whose own network is broken. read.go describes targets for the API, and facts.go
// describes them for the alert rules, with warnings.go and runs.go. reports.go passes them to package report. clock.go moves all times
// after a step of the clock. sweep.go makes the nodes of a check with eachNode probe early if several of them change their vote.
//
// The steps share four files, which start no step themselves. target.go and vote.go have the state of a target and of its votes.
// quorum.go says which votes make a target Down. changes.go collects the work for the caller.
package verdict
