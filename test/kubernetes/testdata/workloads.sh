#!/bin/sh
# workloads.sh NODE KIND... prints manifests of web servers. Each prefers NODE, except for "web", which has a pod on every Node.
set -eu
node=$1
shift

# pod NAME [FIELD] prints the fields of a pod's template, on one line. FIELD replaces the preference for NODE.
pod() {
	tr '\n\t' '  ' <<END
metadata: {name: $1, labels: {app: $1, tier: workload}},
spec: {
	${2:-$affinity}
	terminationGracePeriodSeconds: 1,
	securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}},
	restartPolicy: ${restart:-Always},
	containers: [{
		name: httpd, image: "busybox:test", command: [httpd, -f, -p, "8080", -h, /www],
		securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}
END
}
preference="{weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [$node]}]}}"
affinity="affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [$preference]}},"

# workload KIND NAME FIELDS [FIELD_OF_POD]
workload() {
	echo "---
{apiVersion: apps/v1, kind: $1, metadata: {name: $2, labels: {tier: workload}},
 spec: {$3 selector: {matchLabels: {app: $2}}, template: {$(pod "$2" "${4:-}")}}}"
}

# service NAME ADDRESS
service() {
	echo "---
{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {clusterIP: $2, selector: {app: $1}, ports: [{port: 80, targetPort: 8080}]}}"
}

for kind; do
	case $kind in
	web)
		workload Deployment web 'replicas: 3,' 'topologySpreadConstraints: [
			{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}],'
		service web 10.96.0.81
		;;
	lone)
		workload Deployment lone ''
		service lone 10.96.0.82
		;;
	stateful) workload StatefulSet stateful '' ;;
	daemon) workload DaemonSet daemon '' ;;
	pinned) workload Deployment pinned '' "nodeName: $node," ;;
	job)
		echo "---
{apiVersion: batch/v1, kind: Job, metadata: {name: job, labels: {tier: workload}}, spec: {template: {$(restart=Never pod job)}}}"
		;;
	bare)
		echo "---
{apiVersion: v1, kind: Pod, $(pod bare)}"
		;;
	esac
done
