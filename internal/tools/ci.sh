#!/bin/sh
# ci.sh [STAGE] is "make ci". It runs one stage, or all in the order of all_stages, and then stops at the first failure.
# With CI=true it installs missing tools first.
# shellcheck disable=SC2046,SC2086 # lists of packages and stages
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

# The tests of these packages use fake time or none, so a busy machine can't disturb them.
untimed='agent/(checks$|checks/(race|resolve)|container/seccomp|image/(prepull|unpack)|pod$|probing/(health|history)|usage)'
untimed="$untimed|cmd/muster/cli($|/config)|integrations/discovery/targetlist|muster/ui"
untimed="$untimed|coordinator/(alert|api/disruption|backup/snapshot|checks|election|events|failover|leader|lease|peers|placement)"
untimed="$untimed|coordinator/(network/(podnet|servicenet)|podresults|renewals|restarts|router|store/(backlog|fleet)|uptime|workload)"
untimed="$untimed|internal/(apply|diagnosis|event|excerpt|feed|fence|locator|model|probelint|wake)"
untimed="$untimed|test/(guest|kubernetes|mutants|partition|promise|release|structure|workloads)"
# They run at the lowest priority, and may get almost no CPU time for many minutes.
untimed_timeout=30m
# The tests of these packages are slow under the race detector. They start no goroutines, or only those that other tests race.
not_raced='alert/rules|checks/verdict|coordinator/(failover|leader/connectivity|placement|uptime)|internal/(fence|model/manifest)'
# Only the suite "race" has time for the code that is no part of a server.
not_raced="$not_raced|muster/(cmd|integrations/convert|internal/tools|loadtest|test)"
# Even the short forms of these cluster tests take about a minute or more. The suites "checks" and "cluster" run them.
long_tests='OnCallWithOnlyAPhone|APIExamplesPrint|CheckNotifiesOnceAlthough|CheckBlamesNoTargetForTheBadRoutes'
long_tests="$long_tests|CronJobThatALostNodeBlocks|OutpostsOnlyProbe|NodeWhoseDiskIsTooSmall"

raced_packages() {
	packages | grep -vE "$not_raced"
}

test_with_race_detector() {
	CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 test_packages -race -short "$@"
}

step_tools() { # as root: install the programs that the tests need, from Debian and conda-forge
	internal/tools/install.sh
}

step_test() { # "make test"
	make test
}

step_unit() { # all tests of the packages that use real time, without -short
	test_packages $(packages | grep -vE "$untimed")
}

step_unit_untimed() { # all tests of the other packages, and the simulations below test/
	test_packages -timeout $untimed_timeout $(packages | grep -E "$untimed")
}

step_cluster() { # the other tests with real processes (those on simulated hosts need root)
	build_bench
	test_cluster -timeout 30m -skip "^$main_test\$|$long_tests"
}

step_user() { # as root: the cluster tests of a first try, such as the README's, as a non-root user
	make build
	internal/tools/as-user.sh "$PWD/bin/muster" "$main_test|README|TestDev"
}

# To save time, the default leaves out the pairs of features, whose names contain "--".
step_kubelet() { # as root: compare pods with the recorded reports of a kubelet (MUSTER_PODS=. for all pods)
	make build
	MUSTER_PODS=${MUSTER_PODS:-'^(-?[^-])*$'} MUSTER_KUBELET=recorded MUSTER_BIN=$PWD/bin/muster \
		go_test -count=1 -timeout 20m -run AsUnderTheKubelet ./test/compare
}

step_verdicts() { # as root: compare checks with the recorded verdicts of curl, dig and blackbox_exporter
	make build
	MUSTER_REFERENCES=recorded MUSTER_BIN=$PWD/bin/muster go_test -count=1 ./test/compare/checks
}

step_lint() { # "make lint", and actionlint for the workflows
	make lint
	actionlint .github/workflows/*.yml
}

step_gen() { # fail if generated code is out of date
	copy=$(mktemp -d)
	trap 'rm -rf "$copy"' EXIT
	cp -R Makefile go.mod go.sum buf.yaml deploy internal proto "$copy"
	mkdir -p "$copy/docs/reference"
	make -s -C "$copy" gen
	for path in gen internal proto deploy docs/reference/api-reference.md; do
		diff -r "$copy/$path" "$path" || fail 'generated code is out of date: run "make gen"'
	done
}

step_proto() { # lint proto/, and look for breaking changes against proto/muster.binpb
	go tool -modfile=internal/tools/buf/go.mod buf lint
	go tool -modfile=internal/tools/buf/go.mod buf breaking --against proto/muster.binpb
}

step_cgroups() { # compare the handling of cgroups with containerd/cgroups
	go -C agent/container/cgroup/crosscheck vet ./...
	go -C agent/container/cgroup/crosscheck test -count=1 ./...
}

step_oracle() { # compare the defaults and errors of 1,000 generated pods and workloads with those of Kubernetes
	internal/tools/oracle.sh 1000 1
}

step_arm64() { # check that the supervisor and the agent compile for arm64
	GOARCH=arm64 go build ./cmd/muster-supervisor ./agent
}

step_race_untimed() { # the short tests on fake time under the race detector; it also compiles the stage "race"
	CGO_ENABLED=1 go list -race -export -test $(raced_packages) >/dev/null
	test_with_race_detector -timeout $untimed_timeout $(raced_packages | grep -E "$untimed")
}

step_race() { # the other short tests under the race detector (needs a C compiler)
	test_with_race_detector $(raced_packages | grep -vE "$untimed")
}

# run_stages NICENESS STAGE... runs stages in order, and records how long each took.
run_stages() {
	niceness=$1
	shift
	for stage; do
		printf '\n== make ci STAGE=%s\n' "$stage"
		start=$(date +%s)
		if ! nice -n "$niceness" internal/tools/ci.sh "$stage"; then
			echo "make ci STAGE=$stage has failed" >&2
			return 1
		fi
		printf '%-14s %4d s\n' "$stage" $(($(date +%s) - start)) >>"$dir/times"
	done
}

# run_together TIMED UNTIMED runs two lists of stages at the same time. Tests on real time mostly wait, so stages that don't
# depend on time can use the rest of the CPU. They get the lowest priority.
run_together() {
	run_stages 19 $2 >"$dir/log" 2>&1 &
	status=0
	run_stages 0 $1 || status=1
	wait $! || status=1
	cat "$dir/log"
	return $status
}

all_stages() {
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	began=$(date +%s)
	if [ "${CI:-}" = true ]; then
		run_stages 0 tools
	fi
	run_stages 0 test
	run_together 'cluster user kubelet verdicts unit race' 'race-untimed lint gen proto cgroups oracle arm64 unit-untimed'
	printf '\n'
	cat "$dir/times"
	printf '%-14s %4d s\n' all $(($(date +%s) - began))
}

if [ -z "${1:-}" ]; then
	all_stages
else
	run_step STAGE "$1"
fi
