// Package kubernetes installs the release's chart and image on a real Kubernetes of one node. "make soak SUITE=kubernetes" runs it.
//
// The node is a simulated host, so it has its own namespaces and no route out. testdata/node.sh starts it. The test itself plays the
// Ingress controller and the receiver of alerts. It needs root, cgroups of version 1, and these variables:
//
//	MUSTER_KUBELET  the directory that internal/tools/kubelet.sh has filled
//	MUSTER_DIST     the directory of a release
package kubernetes
