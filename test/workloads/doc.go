// Package workloads checks five rules on seeded histories of all kinds of workload:
//
//  1. A rollout never takes more pods out of service than its strategy allows, and counts the nodes
//     that it may have killed.
//  2. Work that has succeeded does not run again, and work starts only when it is due. Where muster
//     can't know, it says so in time.
//  3. A pod never starts without its data, or without access to it, unless a warning names the node
//     and the directory.
//  4. Whatever waits or is skipped has an event with the cause, and "muster why" names the command
//     that ends the wait.
//  5. Replicas stay apart: each deletion and each placement leaves them as evenly spread as it can.
//
// The decisions come from the real packages workload, placement and claims, and from the real
// validation. The machines, the store and the rest of the leader are simulated. Each rule has a
// file. A rule reads only the true state of the world, and what a user can see.
// Only an agent knows whether a pod has access to its files, so the agent's tests cover that part
// of rule 3.
//
// MUSTER_WORKLOAD_HISTORIES sets the number of histories. MUSTER_WORKLOAD_SEED selects one, and
// prints it.
package workloads
