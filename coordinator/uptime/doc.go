// Package uptime keeps the past of a target, and sums up its times. It gets verdicts from
// package verdict, and knows no node and no rule about votes. It has no clock, I/O or goroutines.
//
// # From a verdict to a month's uptime
//
//  1. Each new verdict, and each start or end of a pause, is a transition. It begins a state, which
//     lasts until the next one.
//  2. [Past.Append] ends the current state, and adds its time to the days, the months and the
//     outages. So these count up to the last transition. Readers add the current state themselves,
//     and a steady target needs no write.
//  3. The function measure says how the time of a state counts. A pause, the verdict Unknown and a
//     [Gap] are not measured. Of the rest, Down is downtime, while Up and Warning are uptime.
//  4. [Past.Month] returns the counters of a month. The measured time is the time in which the
//     target existed, minus the paused and the unknown time. The uptime is 1 - downtime / measured
//     time.
//  5. Package report adds up the targets of a check, including the removed ones. The API then
//     divides, with check.Measurement.Uptime.
//
// # The five forms of the past
//
// A [Past] has a limited size, so it drops old transitions. Four summaries outlast them.
//
//	form         file            keeps                 is for
//	transitions  transitions.go  the last 50           the current state, and the evidence for it
//	earlier      badtime.go      the window of alerts  the bad time of a flapping target
//	outages      outages.go      the last 50           the lists of outages
//	days         days.go         check.KeptDays        the uptime of a recent time
//	months       months.go       check.KeptMonths      reports
//
// Only this package can write them, and write.go has all exported operations that do. After any
// series of those, the days, the months and the outages have the same downtime, as far back as each
// of them reaches.
package uptime
