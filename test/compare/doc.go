// Package compare runs the same pods under a real kubelet and under muster, and compares their
// statuses and logs.
// docs/reference/kubelet.md describes the method and lists the differences.
//
//   - features.yaml has the pods' fields, and pods_test.go generates pods from them.
//   - The program in reporter/ prints what a container, a probe or a hook can see and do.
//   - node_test.go runs pods on a simulated host. kubelet_test.go and muster_test.go start the two
//     kinds of node.
//   - report_test.go turns statuses and logs into reports, and reads and writes the kubelet's
//     reports in testdata/kubelet.txt.
//   - differences.yaml lists the differences that remain. compare_test.go fails for any other.
//
// "make soak SUITE=kubelet" and "make ci STAGE=kubelet" run the comparison. They pass these
// variables:
//
//	MUSTER_BIN      the muster binary
//	MUSTER_KUBELET  the directory that internal/tools/kubelet.sh has filled, or "recorded"
//	MUSTER_PODS     a regular expression that selects pods by name (default: all)
//	UPDATE_GOLDEN   if set, the kubelet's reports replace the recorded ones
package compare
