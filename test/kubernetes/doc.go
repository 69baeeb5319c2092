// Package kubernetes installs the release's chart and image on a real Kubernetes of three Nodes.
// "make soak SUITE=kubernetes" runs the tests, and "make bench NAME=kubernetes" the benchmark.
//
// The control plane and each Node are simulated hosts, so they have their own namespaces and no
// route out. testdata/control.sh and testdata/node.sh start them. The test itself plays the Ingress
// controller and the receiver of alerts. It needs root, cgroups of version 1, and these variables:
//
//	MUSTER_KUBELET  the directory that internal/tools/kubelet.sh has filled
//	MUSTER_DIST     the directory of a release
package kubernetes
