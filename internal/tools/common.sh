# shellcheck shell=sh
# The scripts behind "make test", "make ci", "make soak" and "make bench" read this file. They rely on the environment that make sets.

# make passes the variables of its command line on to each make below it. "make ci STAGE=test" must not reach those.
unset MAKEFLAGS MAKELEVEL STAGE SUITE NAME

# Downloads and images that take long to make are kept here.
cache=$PWD/.cache

# The one cluster test of "make test".
main_test=TestProbesReportAndActAndPodsLeaveADeadMachine

fail() {
	echo "$*" >&2
	exit 1
}

need_root() {
	[ "$(id -u)" = 0 ] || fail "this needs root"
}

# list_steps prints the steps of the calling script. A step is a function, and the comment in its first line describes it.
list_steps() {
	sed -n 's/^step_\([a-z0-9_]*\)() { # \(.*\)/\1 \2/p' "internal/tools/${0##*/}" | while read -r name description; do
		printf '%-18s %s\n' "$(echo "$name" | tr _ -)" "$description"
	done
}

step_names() {
	list_steps | cut -d ' ' -f 1
}

# run_step VARIABLE NAME ARGUMENT... runs a step. VARIABLE is the variable of make that has selected it.
run_step() {
	variable=$1
	step=$2
	shift 2
	if [ "$step" = list ]; then
		list_steps
	elif step_names | grep -qxF -e "$step"; then
		"step_$(echo "$step" | tr - _)" "$@"
	else
		echo "$variable=$step is unknown. These are known:" >&2
		list_steps >&2
		exit 2
	fi
}

# go_test ARGUMENT... runs "go test", and names the failed tests at the end. The linter includes "go vet".
# Slow tests run only if -run selects them. A later -run replaces this one.
go_test() {
	internal/tools/flaky/summary.sh go test -vet=off -run . "$@"
}

# test_packages ARGUMENT... runs package tests. These wait more than they compute, so more of them run at a time than there are cores.
#
# Linking the test programs takes more CPU time than the short tests do. Several linkers run at once, so each needs only one thread.
# The linkers and the tests are short-lived, so fewer garbage collections save them about a fifth of their CPU time.
test_packages() {
	GOGC=400 go_test -p $((2 * $(nproc))) -parallel 6 -toolexec 'env GOMAXPROCS=1' "$@"
}

# test_properties CASES ARGUMENT... runs that many cases of each property, and fails if a package needs more than an hour.
#
# rapid 1.3 stops just before the timeout of "go test", and passes with fewer cases (engine.go, findBug). So timeout(1) sets the limit.
test_properties() {
	cases=$1
	shift
	go test -run . -count=1 -v -timeout 0 -exec 'timeout --verbose --foreground --signal=QUIT 1h' "$@" -rapid.checks="$cases"
}

# test_cluster ARGUMENT... runs tests with real processes against bin/muster. Only those that mostly wait run in parallel.
test_cluster() {
	MUSTER_BIN=$PWD/bin/muster go_test -parallel 7 -toolexec 'env GOGC=400' "$@" ./test/cluster
}

# packages prints all packages but the cluster tests. Those with the longest tests come first, so that they start first.
packages() {
	# With -e, a package that does not load is listed too, so its tests fail.
	go list -e ./agent/container/process ./coordinator/store/etcd ./loadtest/fleet ./... | grep -v /test/cluster
}

# build_bench builds bin/muster, and bin/bench with the benchmarks in test/bench.
build_bench() {
	make build
	go build -ldflags "-s -w ${STAMP:-}" -o bin/bench ./test/bench
}

# prepare SCRIPT DIR INPUT... runs "SCRIPT DIR", unless DIR was made by the same script from the same input files.
prepare() {
	script=$1
	directory=$2
	shift 2
	sum=$(cat "$script" "$@" | sha256sum)
	if [ "$(cat "$directory/built" 2>/dev/null)" != "$sum" ]; then
		"$script" "$directory"
		echo "$sum" >"$directory/built"
	fi
}

prepare_images() {
	internal/tools/install.sh mmdebstrap
	prepare internal/tools/images/build.sh "$cache/images" internal/tools/images/*/*
}

# prepare_kubernetes builds what test/kubernetes needs, and exports its variables.
prepare_kubernetes() {
	need_root
	internal/tools/install.sh
	prepare internal/tools/kubelet.sh "$cache/kubelet"
	make release DIST=bin/dist-kubernetes RELEASE_ARCH="$(go env GOHOSTARCH)"
	export CI=true MUSTER_KUBELET="$cache/kubelet/bin" MUSTER_DIST="$PWD/bin/dist-kubernetes"
}
