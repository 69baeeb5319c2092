// Package partition tests the verdicts about nodes with generated histories, on fake time. The
// leader, the leases, the store's cache and the endpoints are real. The network, the gossip and the
// agents are simulated (network_test.go, cluster_test.go). The judge knows only the true state of
// the machines, and what users can see (judge_test.go).
//
// MUSTER_NODE_HISTORIES sets the number of histories. A seed selects the faults. The leader's own
// random choices vary between runs.
package partition
