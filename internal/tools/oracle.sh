#!/bin/sh
# oracle.sh PODS SEED compares the defaults and errors of generated pods and workloads with those of Kubernetes. Seed 0 is a random one.
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh
cd test/oracle
go vet ./...
test_properties "$1" ./... -rapid.seed="$2"
