// Package promise tests the three rules at the top of docs/alerts.md. It runs the real voters, verdicts, alert rules and queues on fake
// time, from the attempts to the requests at the receivers.
//
// world_test.go has the true state of the world, as a list of faults. cluster_test.go runs muster in that world. judge_test.go compares
// the world with what the receivers got, and knows nothing else.
//
// A seed fixes the faults and the schedules of the nodes. Only the order of events at the same instant can vary.
package promise
