// Package promise tests the three rules at the top of docs/reference/alerts.md. It runs the real
// voters, verdicts, alert rules and queues on fake time, from the attempts to the requests at the
// receivers.
//
// world_test.go has the true state of the world, as a list of faults, and draw_test.go draws random
// worlds. cluster_test.go runs muster in a world, and user_test.go acts as its users and jobs.
// judge_test.go compares the world with the messages that the receivers got. It does not look at
// muster's internal state. judge_silence_test.go has the rules 1 and 3, judge_noise_test.go has
// rule 2, and judge_jobs_test.go applies the rules to push checks. judge_report_test.go compares
// the world with the monthly reports. silences_test.go draws, makes and judges silences and
// acknowledgements. reference_test.go compares verdicts and alerts with an evaluation of
// everything.
//
// A failed history prints the broken rules, each with a subject and a time. Its faults and the
// webhooks' messages follow, in order.
//
// A seed fixes the faults and the schedules of the nodes. Only the order of events at the same
// instant can vary. To run a single seed, such as 788, set a higher number of histories and select
// its subtest:
//
//	MUSTER_ALERT_HISTORIES=789 go test ./test/promise -run 'RandomHistories/^788$'
package promise
