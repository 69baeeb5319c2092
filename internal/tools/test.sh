#!/bin/sh
# test.sh [PACKAGE...] is "make test": the short tests of the product's packages, and then one test of a real cluster.
# With arguments, it tests only those packages.
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

if [ $# -gt 0 ]; then
	test_packages -short "$@"
	exit
fi
# The simulations, comparisons and benchmarks below test/ run in "make ci". Two quick packages there check the source itself.
product=$(packages | grep -vE '/muster/(test|internal/tools)/')
# shellcheck disable=SC2086 # a list of packages
test_packages -short $product ./test/structure ./test/mutants
test_cluster -run "^$main_test\$"
