#!/bin/sh
# models.sh FENCE ALERTS NODES WORKLOADS runs the given numbers of seeded histories. The verdicts of checks get one history for every
# 3,000 of the fence.
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

MUSTER_MODEL_HISTORIES=$1 go_test -timeout 1h ./internal/fence/... ./coordinator/checks/verdict
MUSTER_ALERT_HISTORIES=$2 go_test -timeout 1h -run Random ./test/promise
MUSTER_NODE_HISTORIES=$3 go_test -timeout 1h -run Random ./test/partition
MUSTER_WORKLOAD_HISTORIES=$4 go_test -timeout 1h -run Random ./test/workloads
