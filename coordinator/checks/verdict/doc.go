// Package verdict turns the votes of nodes into the verdicts of targets. It follows two principles:
// do not blame a target for a fault of the prober, and name the evidence for every verdict.
// docs/reference/verdicts.md has the rules for users.
//
// The package has no clock, I/O or goroutines. Its caller feeds a [Table] with nodes, checks and
// reports, and acts on [Changes].
//
// # From a vote to a verdict
//
// Several nodes probe each target. Each applies the check's thresholds to its own attempts, and
// reports a vote: pass, warn or fail.
// evaluate.go gets each report, and each tick of the clock. Start to read there. Its method
// evaluate runs these steps:
//
//  1. vote.go says which votes count. A vote is missing if it is too old, or if its node is not
//     Ready or is suspect.
//  2. paths.go requests traces for failing votes, with the rules of package paths. No step waits
//     for them.
//  3. decide.go concludes the verdict. The target is Down if a quorum fails, which is by default a
//     majority that several zones confirm (quorum.go). If it gives no answer while its dependency
//     is Down, it is Unknown instead. While missing votes could still make it Down, it keeps its
//     verdict for up to [Grace]. Otherwise it is Up or Warning if votes pass, and Unknown if none
//     does. A push check has no votes, so push.go concludes its verdict with the rules of package
//     push.
//  4. transition.go appends a new verdict to the target's past. Package uptime keeps that past, and
//     explains how it becomes a month's uptime. If the verdict still waits for evidence, waits.go
//     records for how long.
//  5. serving.go decides whether the target is ready in a Service.
//  6. schedule.go gives the target its next deadline. Until then, only a changed input causes
//     another evaluation.
//  7. counts.go updates the counters for the rules about many targets, such as those of a
//     dependency (scope.go).
//
// After each tick, suspect.go looks for nodes whose own network is broken, and undoes the outages
// that they have just caused.
//
// # Inputs and outputs
//
// table.go adds nodes and checks, and target.go has the state of a target. assign.go gives it the
// nodes that package voters chooses. For a check with eachNode, pairs.go makes one target for each
// URL and node instead, and sweep.go makes those nodes probe early. absence.go pauses the targets
// that have left their source. clock.go moves all times after a step of the clock.
//
// changes.go collects the work for the caller. read.go describes targets for the API, and
// reports.go for package report. facts.go, dependencies.go, runs.go and warnings.go describe them
// for the alert rules. summary.go and sections.go give a check its status.
package verdict
