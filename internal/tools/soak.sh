#!/bin/sh
# soak.sh [SUITE] is "make soak". It runs one suite, or all of them. Then it goes on after a failure, and ends with a table.
# A suite installs what it needs, and is meant to take at most an hour on two idle cores. docs/design/testing.md records when each one last passed.
# shellcheck disable=SC2046,SC2086 # lists of packages and files
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

# The stores and agents of this commit, and of all later ones, must work with the current build.
oldest_supported=5573da7b # version 0.1.0

# The cluster tests are divided by the names of their files in test/cluster. The suite "cluster" has all other files.
failover_files='failover|clients|connections|hosts|outage|agentpause|address|namereuse'
partition_files='partition|blockedports|firewall|coordinatornames'
networks_files='networks[a-z_]*'
takeover_files='takeover'
forwarding_files='forwarding'
coordinators_files='drain|autoscaling|followers|grow|noleader|etcd[a-z]*|snapshot|fullstore'
upgrade_files='upgrade|oldest'
checks_files='check[a-z]*|outposts|routers|push|notices|receivers|alertmanager|discover[a-z]*'
check_costs_files='manytargets|worsthour|historycost'
load_files='loadtest[a-z_]*|cost|pagescale|proxy|leaks|flood'
divided_files="$failover_files|$partition_files|$takeover_files|$forwarding_files|$coordinators_files|$upgrade_files"
divided_files="$divided_files|$checks_files|$check_costs_files|$load_files|$networks_files"

# install_tools installs the programs that the tests need. A test that still lacks one then fails, and is not skipped.
install_tools() {
	need_root
	internal/tools/install.sh "$@"
	export CI=true
}

# soak_cluster FLAG FILES runs cluster tests with their full sizes, their tight bounds and 20 rounds of each failure.
# FLAG is -run for the tests in the files, or -skip for all others.
soak_cluster() {
	files=$(find test/cluster -name '*_test.go' | grep -E "/($2)_test.go\$")
	tests=$(sed -n 's/^func \(Test[A-Za-z0-9_]*\)(t .*/\1/p' $files | paste -s -d '|')
	install_tools
	build_bench
	MUSTER_ROUNDS=20 test_cluster -count=1 -v -timeout 1h "$1" "^($tests)\$"
}

# use_oldest_build builds the oldest supported commit from the Git history, for the tests that mix it with the current build.
use_oldest_build() {
	source=$cache/$oldest_supported
	if [ ! -e "$source/bin/muster" ]; then
		git cat-file -e "$oldest_supported^{commit}" || fail "this clone lacks the commit $oldest_supported: run git fetch --unshallow"
		mkdir -p "$source"
		git archive "$oldest_supported" | tar -x -C "$source"
		make -C "$source" build COMMIT="$oldest_supported"
	fi
	export MUSTER_BASELINE_BIN="$source/bin/muster"
}

step_models() { # seeded histories: 3,000,000 of the fence, 20,000 of workloads, 2,000 of nodes and 1,000 of verdicts
	# The heaps of the models are tiny, so by default the garbage collector would run almost all the time.
	export GOGC=400
	# The verdicts of checks get one history for every 3,000 of the fence, and the alert rules one for every 10,000.
	MUSTER_MODEL_HISTORIES=3000000 go_test -timeout 1h ./internal/fence/... ./coordinator/checks/verdict ./coordinator/alert/rules
	test_properties 20000 -run AfterAnyOperations ./coordinator/uptime
	MUSTER_NODE_HISTORIES=2000 go_test -timeout 1h -run Random ./test/partition
	MUSTER_WORKLOAD_HISTORIES=20000 go_test -timeout 1h -run Random ./test/workloads
}

step_alerts() { # the models of alerts: 5,000 seeded histories, and a month with a target that loses some attempts
	# The histories need an hour of CPU time, and may share the machine with another suite.
	MUSTER_ALERT_HISTORIES=5000 go_test -timeout 2h -run Random ./test/promise
	MUSTER_LOSSY_DAYS=30 go_test -count=1 -timeout 1h -run SteadyShare ./agent/checks
}

step_mutants() { # inject bugs, and expect the tests to catch each (MUTANTS=alerts selects an area)
	GOGC=400 MUSTER_MUTANTS=1 go_test -count=1 -v -timeout 1h -run "/(${MUTANTS:-})" ./test/mutants
}

step_fuzz() { # fuzz the fast paths of probes and the reports of nodes; compare 100,000 random pods with Kubernetes' validation
	# The limit is a number of inputs. With a duration, Go 1.26 sometimes fails a run when its time is up (go.dev/issue/75804).
	go test -run '^$' -fuzz HTTPAttempt -fuzztime 120000x -fuzzminimizetime 20x ./agent/probing/attempt
	go test -run '^$' -fuzz HTTP2Attempt -fuzztime 120000x -fuzzminimizetime 20x ./agent/probing/attempt
	go test -run '^$' -fuzz BothPaths -fuzztime 120000x -fuzzminimizetime 20x ./agent/checks/handler
	test_properties 120000 -run AfterAnyReports ./coordinator/checks/verdict
	# Each input of this test has 150 reports, so it gets fewer.
	go test -run '^$' -fuzz Reports -fuzztime 2410x -fuzzminimizetime 1x ./coordinator/checks
	internal/tools/oracle.sh 100000 0
}

step_race() { # as root: all package tests under the race detector, also the slow ones
	install_tools
	CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 go_test -race -count=1 -timeout 1h $(packages | grep -v /muster/test/)
}

step_flaky() { # "make test" four times on the idle machine, and four times on a busy one (ROUNDS=20 and PACKAGES=./agent/... select)
	if [ -z "${PACKAGES:-}" ]; then
		internal/tools/flaky/repeat.sh "${ROUNDS:-4}" "$cache/flaky" make test GOFLAGS="-count=1 $GOFLAGS"
		return
	fi
	# Selected packages run all their tests, also the slow ones.
	build_bench
	MUSTER_BIN=$PWD/bin/muster internal/tools/flaky/repeat.sh "${ROUNDS:-4}" "$cache/flaky" \
		internal/tools/flaky/summary.sh go test -vet=off -run . -count=1 -timeout 30m $PACKAGES
}

step_failover() { # as root: 20 rounds of each way to lose a node, with the times that the README gives; 10 power losses under real clients
	soak_cluster -run "$failover_files"
	MUSTER_ROUNDS=20 go_test -count=1 -v -run NoOrphan ./agent/container/process
}

step_partition() { # as root: all cuts between nodes and all blocked ports, also with agents of the oldest supported build
	use_oldest_build
	soak_cluster -run "$partition_files"
}

step_networks() { # as root: the pod network on each model of a rented network, and distant agents
	use_oldest_build
	soak_cluster -run "$networks_files"
}

step_takeover() { # as root: each fault of three coordinators, three times
	soak_cluster -run "$takeover_files"
}

step_forwarding() { # as root: lost nodes and the faults of three coordinators, while the agents renew their leases through followers
	soak_cluster -run "$forwarding_files"
}

step_coordinators() { # as root: growth, restores, drains and the loss of the leader (MUSTER_FULL_STORE=1 adds full stores; 20 GiB of memory)
	use_oldest_build
	soak_cluster -run "$coordinators_files"
}

step_upgrade() { # as root: the store and the agents of the oldest supported build, power cuts, and half an hour of busy cores
	use_oldest_build
	soak_cluster -run "$upgrade_files"
}

step_checks() { # as root: the cluster tests of checks and alerts, with their full sizes and default periods; all comparisons with traceroute
	soak_cluster -run "$checks_files"
	MUSTER_ROUNDS=20 go_test -count=1 -v -run AsTraceroute ./agent/checks/route
}

step_check_costs() { # as root: thousands of targets that fail, and the cost of traces and of 30 days of latency
	soak_cluster -run "$check_costs_files"
}

step_load() { # as root: large fleets, many targets, costs and leaks
	soak_cluster -run "$load_files"
}

step_cluster() { # as root: the long versions of all other cluster tests
	soak_cluster -skip "$divided_files"
}

step_user() { # as root: the cluster tests as a non-root user
	install_tools
	build_bench
	internal/tools/as-user.sh "$PWD/bin/muster" .
}

step_fresh() { # as root: "make demo", "make test" and the cluster tests in a fresh clone with empty caches
	install_tools
	internal/tools/fresh.sh
}

step_kubelet() { # as root: run generated pods under a real kubelet and under muster, and compare them
	install_tools
	prepare internal/tools/kubelet.sh "$cache/kubelet"
	make build
	MUSTER_KUBELET=$cache/kubelet/bin MUSTER_BIN=$PWD/bin/muster go_test -count=1 -v -timeout 1h ./test/compare
}

step_verdicts() { # as root: compare the verdicts of muster with those of curl, dig, blackbox_exporter and the clients of databases
	install_tools
	prepare internal/tools/references.sh "$cache/references"
	make build
	MUSTER_REFERENCES=$cache/references/bin MUSTER_BIN=$PWD/bin/muster go_test -count=1 -v ./test/compare/checks
	MUSTER_REFERENCES=installed go_test -count=1 -v -run ExactlyIfItsClient ./agent/checks/handler
}

step_images() { # as root: run nginx, redis, PostgreSQL, Java and Python from images
	need_root
	prepare_images
	make build
	MUSTER_IMAGES=$cache/images test_cluster -count=1 -v -timeout 1h -run 'RealServers|PostgreSQL'
}

step_lockout() { # as root: the remedies for probes that MariaDB and OpenSSH block
	install_tools
	internal/tools/lockout.sh "$cache/lockout"
	MUSTER_LOCKOUT=$cache/lockout go_test -count=1 -v -run Lockout ./agent/checks/handler
}

step_packages() { # as root: install, reboot, upgrade, restore and purge three machines with the Debian package
	install_tools mmdebstrap systemd-container lintian rpm
	prepare internal/tools/guest/nspawn.sh "$cache/guests/nspawn"
	version=$(sed -n 's/^var release = "\(.*\)"/\1/p' internal/version/version.go)
	make release DIST=bin/dist-old RELEASE_ARCH="$(go env GOHOSTARCH)"
	make release DIST=bin/dist-new RELEASE_ARCH="$(go env GOHOSTARCH)" VERSION="${version%.*}.99"
	MUSTER_NSPAWN=$cache/guests/nspawn MUSTER_DIST=$PWD/bin/dist go_test -count=1 -v -timeout 1h ./test/release
}

step_kubernetes() { # as root: install and upgrade the Helm chart on three real kubelets, and take their power away
	prepare_kubernetes
	go_test -count=1 -v -timeout 1h ./test/kubernetes
}

# test_guest ARCH QEMU runs the checks on Debian 12's own kernel. QEMU is the Debian package that emulates the architecture.
test_guest() {
	install_tools mmdebstrap openssh-client qemu-user-static "$2"
	internal/tools/guest/build.sh "$cache/guests/$1" "$1"
	make release DIST=bin/dist-guest RELEASE_ARCH="$1"
	GOARCH=$1 go test -c -o "bin/dist-guest/volume-$1.test" ./agent/volume
	GOARCH=$1 go test -c -o "bin/dist-guest/cluster-$1.test" ./test/cluster
	# The release has replaced the embedded supervisor with that of the guest. This build restores the one for this machine.
	make build
	MUSTER_GUESTS=$cache/guests/$1 MUSTER_DIST=$PWD/bin/dist-guest MUSTER_BIN=$PWD/bin/muster \
		go_test -count=1 -v -timeout 1h -run "TestGuest//(${CHECK:-})" ./test/guest
}

step_guest_amd64() { # as root: Debian 12 under qemu, with systemd, cgroup v2, Docker and firewalls (CHECK=Fence selects)
	test_guest amd64 qemu-system-x86
}

step_guest_arm64() { # as root: the same on arm64
	test_guest arm64 qemu-system-arm
}

if [ -z "${1:-}" ]; then
	exec internal/tools/each.sh "$cache/soak" internal/tools/soak.sh $(step_names)
fi
run_step SUITE "$1"
