#!/bin/sh
# test.sh [PACKAGE...] is "make test": the short tests of the product's packages, and then one test of a real cluster.
# With arguments, it tests only those packages.
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

# This replaces the function of common.sh, because testcount writes the summary here.
go_test() {
	go test -vet=off -json "$@"
}

run_tests() {
	if [ $# -gt 0 ]; then
		test_packages -short "$@"
		return
	fi
	# The simulations, comparisons and benchmarks below test/ run in "make ci". Two quick packages there check the source itself.
	product=$(packages | grep -vE '/muster/(test|internal/tools)/')
	# shellcheck disable=SC2086 # a list of packages
	test_packages -short $product ./test/structure ./test/mutants || return
	test_cluster -run "^$main_test\$"
}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
go build -o "$dir/testcount" ./internal/tools/testcount
# A pipeline has the status of its last command, and "go test" can fail before it runs a test.
{ run_tests "$@" && touch "$dir/passed"; } | "$dir/testcount"
[ -e "$dir/passed" ]
