# "make" lists the targets. Only Go and make are needed for build, test and demo; the other tools are built from source,
# at the versions that internal/tools pins.

# All builds except -race use the same flags, so that they share the build cache.
export CGO_ENABLED := 0
go_flags := -trimpath -buildvcs=false
# The caller can add flags, as in "GOFLAGS=-count=1 make test".
override GOFLAGS := $(strip $(go_flags) $(filter-out $(go_flags),$(GOFLAGS)))
export GOFLAGS

buf  := go tool -modfile=internal/tools/buf/go.mod buf
lint := go tool -modfile=internal/tools/lint/go.mod golangci-lint
goverter := go tool -modfile=internal/tools/gen/go.mod goverter
# Cluster tests are timing-sensitive, so they run apart from other packages. Only those that mostly wait run in parallel.
e2e  := -parallel 7 ./test/cluster/...
# The packages with the longest tests come first, so that they start first.
rest  = $$(go list ./agent/container/process ./coordinator/store/etcd ./loadtest/fleet ./... | grep -v /test/cluster)
# The tests of these packages are slow under the race detector. They start no goroutines, or only those that other tests race.
serial := alert/rules|test/(mutants|promise|structure|workloads)|checks/verdict|leader/(connectivity|failover|placement)|internal/(fence|model/manifest)
raced = $$(echo $(rest) | tr ' ' '\n' | grep -vE '$(serial)')
# The tests of these packages use fake time or none, so CI can run them with the lowest priority.
untimed := coordinator/(alert|checks|store/backlog|cluster/(peers|router)|leader)|cmd/muster/ui|test/partition|agent/pod$$|internal/model/(check|spec|wire)
# Package tests wait more than they compute, so more of them run at a time than there are cores. "make lint" includes go vet.
unit  = -vet=off -p $$((2 * $$(nproc))) -parallel 6
race_test = CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(summary) go test $(unit) -race -short
# The one cluster test of "make test".
main_test := TestProbesReportAndActAndPodsLeaveADeadMachine
# The package tests that need too much CPU time for "make test", and their packages.
slow_tests    := TestAllAsNonRootUser|TestReportsRenderInBrowser|TestBrowserCheckDetectsBrokenReports
slow_packages := ./agent/container/process ./loadtest/harness
# It runs "go test", and names the failed tests at the end.
summary := internal/tools/flaky/summary.sh
# How often test-flaky runs the tests on the idle machine, and again on the busy one.
ROUNDS ?= 4
# The unprivileged user for test-user.
test_uid := 65534
# Where the images of real servers are cached.
IMAGES ?= .cache/images
# Where the disks of test-guest are cached, and its architectures.
GUESTS ?= .cache/guests
GUEST_ARCH ?= amd64 arm64
# Where the programs of Kubernetes are cached, for compare and test-kubernetes.
KUBELET ?= .cache/kubelet
# Where the programs of compare-checks are cached.
REFERENCES ?= .cache/references
# The file that build writes.
out := bin/muster
# The commit in "muster version". Set it by hand to build without a Git checkout.
COMMIT ?= $(shell test -e .git && git describe --always --abbrev=8 --exclude='*' --dirty=.dirty 2>/dev/null)
# The version of a release, and its architectures.
VERSION ?= $(shell sed -n 's/^var release = "\(.*\)"/\1/p' internal/version/version.go)
RELEASE_ARCH ?= amd64 arm64
# Where release writes.
DIST ?= dist
stamp = -X github.com/musterhq/muster/internal/version.release=$(VERSION) -X github.com/musterhq/muster/internal/version.build=$(COMMIT:%=+%)

.DEFAULT_GOAL := help
.NOTPARALLEL:

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-14s %s\n", $$1, $$2 }' Makefile

.PHONY: build
build: ## build bin/muster, with the binaries of the supervisor and the DNS server embedded
	go build -ldflags '-s -w' -o agent/supervisor/embedded/supervisor ./cmd/muster-supervisor
	go build -ldflags '-s -w' -o agent/supervisor/embedded/dns ./cmd/muster-dns
	go build -ldflags '-s -w $(stamp)' -tags supervisor_embedded -o $(out) ./cmd/muster

.PHONY: build-bench
build-bench: build ## build bin/muster and bin/bench, which has the benchmarks of failover and of other probers
	go build -ldflags '-s -w $(stamp)' -o bin/bench ./test/bench

# A release must be reproducible, so it ignores the flags in the environment.
.PHONY: release
release: override GOFLAGS := $(go_flags)
release: ## write archives, deb and rpm packages, OCI images, the Helm chart, licenses and checksums to dist/ (RELEASE_ARCH=amd64 selects)
	MAKE='$(MAKE)' internal/tools/release/release.sh '$(DIST)' '$(VERSION)' $(RELEASE_ARCH)

.PHONY: sample
sample: ## build bin/sample, the toy server of the examples
	go build -o bin/sample ./deploy/examples/sample

.PHONY: build-arm64
build-arm64: ## check that the supervisor and the agent compile for arm64
	GOARCH=arm64 go build ./cmd/muster-supervisor ./agent

.PHONY: demo
demo: build ## show a check, a failing probe, and the loss of a node and of the leader on this machine
	sh deploy/examples/demo.sh

.PHONY: test
test: build ## run the package tests, then one test of a real cluster (needs neither root nor a network)
	$(summary) go test $(unit) -skip '^($(slow_tests))$$' $(or $(PACKAGES),$(rest))
ifndef PACKAGES
	MUSTER_BIN=$(CURDIR)/bin/muster $(summary) go test -vet=off -run '^$(main_test)$$' $(e2e)
endif

.PHONY: test-flaky
test-flaky: ## repeat "make test" without the cache, idle and with busy loops, and count the failures (ROUNDS=4 and PACKAGES=./agent/... select)
	internal/tools/flaky/repeat.sh '$(ROUNDS)' .cache/flaky $(MAKE) test GOFLAGS='-count=1 $(GOFLAGS)'

.PHONY: test-cluster
test-cluster: build-bench ## run the other cluster tests (those on simulated hosts need root)
	MUSTER_BIN=$(CURDIR)/bin/muster $(summary) go test -vet=off -timeout 30m -skip '^$(main_test)$$' $(e2e)

.PHONY: test-slow
test-slow: ## render the reports in a browser and, as root, repeat the container runtime's tests as a non-root user
	$(summary) go test $(unit) -run '^($(slow_tests))$$' $(slow_packages)

.PHONY: test-user
test-user: build-bench ## as root: run the cluster tests as a non-root user
	internal/tools/as-user.sh $(test_uid) $(CURDIR)/bin/muster .

.PHONY: test-user-quick
test-user-quick: build ## as root: run the cluster tests of a first try, such as the README's, as a non-root user
	internal/tools/as-user.sh $(test_uid) $(CURDIR)/bin/muster '$(main_test)|README|TestDev'

.PHONY: build-race
build-race: ## compile what test-race needs; CI does that while the cluster tests wait
	CGO_ENABLED=1 go list -race -export -test $(raced) >/dev/null

.PHONY: test-race test-race-timed test-race-untimed
test-race: test-race-untimed test-race-timed ## run the short tests under the race detector (needs a C compiler)
test-race-timed:
	$(race_test) $$(echo "$(raced)" | grep -vE '$(untimed)')
test-race-untimed:
	$(race_test) $$(echo "$(raced)" | grep -E '$(untimed)')

.PHONY: model
model: ## check the fence's model with 300,000 seeded histories, the verdicts of checks with 100, alerts and nodes with 200, and workloads with 20,000
	MUSTER_MODEL_HISTORIES=$${MUSTER_MODEL_HISTORIES:-300000} go test -timeout 1h ./internal/fence/... ./coordinator/checks/verdict
	MUSTER_ALERT_HISTORIES=$${MUSTER_ALERT_HISTORIES:-200} go test -timeout 2h -run Random ./test/promise
	MUSTER_NODE_HISTORIES=$${MUSTER_NODE_HISTORIES:-200} go test -timeout 1h -run Random ./test/partition
	MUSTER_WORKLOAD_HISTORIES=$${MUSTER_WORKLOAD_HISTORIES:-20000} go test -timeout 1h -run Random ./test/workloads

.PHONY: soak
soak: build-bench ## run the long versions of the tests, with 20 rounds of each failure
	MUSTER_ROUNDS=20 MUSTER_BIN=$(CURDIR)/bin/muster go test -count=1 -v -timeout 3h $(e2e)
	MUSTER_ROUNDS=20 go test -count=1 -v -run NoOrphan ./agent/container/process
	if [ "$$(id -u)" = 0 ]; then $(MAKE) test-user compare compare-checks soak-images soak-lockout test-package test-kubernetes test-guest; else echo 'not root: skipping the tests that need it'; fi
	$(MAKE) test-flaky
	$(MAKE) mutants
	$(MAKE) model MUSTER_MODEL_HISTORIES=3000000 MUSTER_ALERT_HISTORIES=5000 MUSTER_NODE_HISTORIES=2000
	MUSTER_LOSSY_DAYS=30 go test -count=1 -timeout 1h -run SteadyShare ./agent/checks
	$(MAKE) oracle MUSTER_ORACLE_PODS=100000 MUSTER_ORACLE_SEED=0
	$(MAKE) fuzz MUSTER_FUZZ=120000

$(IMAGES)/built: internal/tools/images/build.sh $(wildcard internal/tools/images/*/*)
	$< $(IMAGES)
	touch $@

.PHONY: soak-images
soak-images: build $(IMAGES)/built ## as root: run nginx, redis, PostgreSQL, Java and Python in a cluster (needs mmdebstrap)
	MUSTER_IMAGES=$(abspath $(IMAGES)) MUSTER_BIN=$(CURDIR)/bin/muster go test -count=1 -v -timeout 30m -run 'RealServers|PostgreSQL' $(e2e)

.PHONY: soak-lockout
soak-lockout: ## as root: test the remedies for probes that MariaDB and OpenSSH block (needs Debian and micromamba)
	internal/tools/lockout.sh $(CURDIR)/bin/lockout
	MUSTER_LOCKOUT=$(CURDIR)/bin/lockout go test -count=1 -v -run Lockout ./agent/checks/handler

# The build for this machine comes last, so that the embedded supervisor stays that of this machine.
.PHONY: test-guest
test-guest: ## as root: test on Debian 12 under qemu, amd64 and arm64 (GUEST_ARCH=arm64 and CHECK=Fence select)
	for arch in $(GUEST_ARCH); do internal/tools/guest/build.sh $(GUESTS)/$$arch $$arch || exit; done
	$(MAKE) release DIST=bin/dist-guest RELEASE_ARCH='$(GUEST_ARCH)'
	for arch in $(GUEST_ARCH); do for dir in agent/volume test/cluster; do \
		GOARCH=$$arch go test -c -o bin/dist-guest/$${dir#*/}-$$arch.test ./$$dir || exit; done; done
	$(MAKE) build
	MUSTER_GUESTS='$(abspath $(GUEST_ARCH:%=$(GUESTS)/%))' MUSTER_DIST=$(CURDIR)/bin/dist-guest MUSTER_BIN=$(CURDIR)/bin/muster \
		go test -count=1 -v -timeout 2h -run 'TestGuest//($(CHECK))' ./test/guest

$(GUESTS)/nspawn/built: internal/tools/guest/nspawn.sh
	$< $(GUESTS)/nspawn
	touch $@

.PHONY: test-package
test-package: $(GUESTS)/nspawn/built ## as root: install, reboot, upgrade, restore and purge three machines with the package (needs systemd-nspawn, lintian)
	$(MAKE) release DIST=bin/dist-old RELEASE_ARCH=$$(go env GOHOSTARCH)
	$(MAKE) release DIST=bin/dist-new RELEASE_ARCH=$$(go env GOHOSTARCH) VERSION=$(basename $(VERSION)).99
	MUSTER_NSPAWN=$(abspath $(GUESTS))/nspawn MUSTER_DIST=$(CURDIR)/bin/dist go test -count=1 -v -timeout 30m ./test/release

.PHONY: crosscheck
crosscheck: ## compare cgroup handling with containerd/cgroups
	cd agent/container/cgroup/crosscheck && go vet ./... && go test -count=1 ./...

.PHONY: oracle
oracle: ## compare defaulting and validation of generated pods and workloads with Kubernetes
	cd test/oracle && go vet ./... && go test -count=1 -v -timeout 1h -rapid.checks=$${MUSTER_ORACLE_PODS:-3000} -rapid.seed=$${MUSTER_ORACLE_SEED:-1} ./...

$(KUBELET)/built: internal/tools/kubelet.sh
	$< $(KUBELET)
	touch $@

.PHONY: compare
compare: build $(KUBELET)/built ## as root: run generated pods under a real kubelet and under muster, and compare them (needs micromamba)
	MUSTER_KUBELET=$(abspath $(KUBELET))/bin MUSTER_BIN=$(CURDIR)/bin/muster go test -count=1 -v -timeout 1h ./test/compare

.PHONY: test-kubernetes
test-kubernetes: $(KUBELET)/built ## as root: install the release's Helm chart on a real Kubernetes, delete its pods and upgrade it (needs micromamba)
	$(MAKE) release DIST=bin/dist-kubernetes RELEASE_ARCH=$$(go env GOHOSTARCH)
	MUSTER_KUBELET=$(abspath $(KUBELET))/bin MUSTER_DIST=$(CURDIR)/bin/dist-kubernetes go test -count=1 -v -timeout 1h ./test/kubernetes

# To save time in CI, the default leaves out the pairs, whose names contain "--".
.PHONY: compare-recorded
compare-recorded: build ## as root: compare muster with the kubelet's recorded reports (MUSTER_PODS=. for all pods)
	MUSTER_PODS=$${MUSTER_PODS:-'^(-?[^-])*$$'} MUSTER_KUBELET=recorded MUSTER_BIN=$(CURDIR)/bin/muster \
		go test -vet=off -count=1 -timeout 20m -run AsUnderTheKubelet ./test/compare

$(REFERENCES)/built: internal/tools/references.sh
	$< $(REFERENCES)
	touch $@

.PHONY: compare-checks
compare-checks: build $(REFERENCES)/built ## as root: probe generated servers with muster, curl, dig and blackbox_exporter (needs micromamba)
	MUSTER_REFERENCES=$(abspath $(REFERENCES))/bin MUSTER_BIN=$(CURDIR)/bin/muster go test -count=1 -v ./test/compare/checks

.PHONY: compare-checks-recorded
compare-checks-recorded: build ## as root: compare muster with the recorded verdicts of compare-checks
	MUSTER_REFERENCES=recorded MUSTER_BIN=$(CURDIR)/bin/muster go test -vet=off -count=1 ./test/compare/checks

.PHONY: mutants
mutants: ## check that the tests catch injected bugs (MUTANTS=alerts selects an area)
	MUSTER_MUTANTS=1 go test -count=1 -v -timeout 1h -run '/($(MUTANTS))' ./test/mutants

# The limit is a number of inputs. With a duration, Go 1.26 sometimes fails the run when the time is up (go.dev/issue/75804).
.PHONY: fuzz
fuzz: ## compare the fast paths with net, net/http and grpc-go, and send hostile reports (2,000 inputs each, or MUSTER_FUZZ)
	for name in HTTPAttempt HTTP2Attempt; do \
		go test -run '^$$' -fuzz $$name -fuzztime $${MUSTER_FUZZ:-2000}x -fuzzminimizetime 20x ./agent/probing/attempt || exit; \
	done
	go test -run '^$$' -fuzz BothPaths -fuzztime $${MUSTER_FUZZ:-2000}x -fuzzminimizetime 20x ./agent/checks/handler
	go test -run AfterAnyReports ./coordinator/checks/verdict -rapid.checks $${MUSTER_FUZZ:-2000}
	go test -run '^$$' -fuzz Reports -fuzztime $$(($${MUSTER_FUZZ:-2000} / 50 + 10))x -fuzzminimizetime 1x ./coordinator/checks # 150 reports each

.PHONY: bench
bench: ## run the benchmarks
	go test -run '^$$' -bench . $(rest)

.PHONY: bench-services
bench-services: build ## as root: compare muster with kube-proxy at 5,000 Services (needs nft)
	cd test/bench/peers/kubelet && go test -c -o $(CURDIR)/bin/kube-proxy.test ./kubeproxy
	MUSTER_KUBE_PROXY=$(CURDIR)/bin/kube-proxy.test go test -run '^$$' -bench . -benchtime 3s ./agent/network/proxy
	MUSTER_ROUNDS=20 MUSTER_BIN=$(CURDIR)/bin/muster go test -count=1 -v -run OneOf20000 ./test/cluster

.PHONY: bench-failover
bench-failover: build-bench ## measure how fast pods move off lost nodes (FAILOVER='--agents 10' passes flags; cutting a node off needs root)
	bin/bench failover $(FAILOVER)

.PHONY: bench-peers
bench-peers: build-bench ## compare the probes of pods with the kubelet and blackbox_exporter; updates docs/performance.md (30 min; PEERS=--quick only prints, 5 min)
	cd test/bench/peers/kubelet && go vet ./... && go test ./... && go build -o $(CURDIR)/bin/kubelet-prober .
	bin/bench peers --write docs/performance.md $(PEERS)

# The version is that of compare-checks. If the download fails, bench-checks runs without this peer.
$(REFERENCES)/bin/blackbox_exporter: internal/tools/references.sh
	-GOBIN=$(abspath $(@D)) go install $$(grep -o 'github.com/prometheus/blackbox_exporter@.*' $<)

.PHONY: bench-checks
bench-checks: build-bench $(REFERENCES)/bin/blackbox_exporter ## compare an agent's checks with blackbox_exporter; updates docs/performance.md (9 min; PEERS=--quick only prints, 3 min)
	bin/bench peers --checks --blackbox-current $(REFERENCES)/bin/blackbox_exporter --write docs/performance.md $(PEERS)

.PHONY: bench-images
bench-images: build $(IMAGES)/built ## as root: compare muster with containerd; updates docs/performance.md (needs mmdebstrap, containerd)
	cd test/bench/peers/containerd && go build -tags supervisor_embedded -o $(CURDIR)/bin/bench-images .
	bin/bench-images --images $(IMAGES) $(or $(BENCH),--write docs/performance.md)

.PHONY: cover
cover: ## write cover.out and show the test coverage per package
	go test -short -coverprofile cover.out $(rest)
	go tool cover -func cover.out | tail -n 1

.PHONY: lint
lint: ## check style and import rules (PACKAGES=./agent/... selects)
	$(lint) run $(PACKAGES)

.PHONY: lint-workflows
lint-workflows: ## check the workflows for GitHub Actions (needs actionlint)
	actionlint .github/workflows/*.yml

.PHONY: fmt
fmt: ## format the code
	$(lint) fmt

.PHONY: gen
gen: ## generate gen/ and docs/api-reference.md from proto/, then the deep copies in internal/model/spec and the converters in internal/model/wire
	go run ./internal/model/kind/protogen proto/muster/v1 internal/model/kind/*.proto
	$(buf) generate --template proto/buf.gen.yaml
	$(buf) generate --template internal/tools/apidoc/buf.gen.yaml
	$(goverter) gen ./internal/model/spec ./internal/model/wire
	cp deploy/prometheus/muster-alerts.yml deploy/helm/muster/files/

.PHONY: gen-check
gen-check: ## fail if generated code is out of date
	@dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && cp -R Makefile go.mod go.sum buf.yaml deploy internal proto "$$dir" && mkdir "$$dir/docs" && \
		$(MAKE) -s -C "$$dir" gen && diff -r "$$dir/gen" gen && diff -r "$$dir/internal" internal && diff -r "$$dir/proto" proto && \
		diff -r "$$dir/deploy" deploy && diff "$$dir/docs/api-reference.md" docs/api-reference.md || \
		{ echo 'generated code is out of date: run "make gen"' >&2; exit 1; }

.PHONY: proto-check
proto-check: ## lint proto/, and check it for breaking changes against proto/muster.binpb
	$(buf) lint
	$(buf) breaking --against proto/muster.binpb

.PHONY: proto-image
proto-image: ## save the current API as the baseline for proto-check
	$(buf) build --exclude-source-info -o proto/muster.binpb

.PHONY: fresh
fresh: ## run demo, test and test-cluster in fresh clones with empty caches, as root and as a non-root user
	internal/tools/fresh.sh

.PHONY: tools-ci
tools-ci: ## install the tests' system dependencies with apt-get
	internal/tools/install.sh

ci_untimed := lint lint-workflows gen-check proto-check crosscheck oracle model build-arm64 build-race test-race-untimed
.PHONY: ci
ci: ## run all checks that a change must pass
	internal/tools/ci.sh test 'test-cluster / $(ci_untimed)' 'test-user-quick compare-recorded compare-checks-recorded / fuzz' \
		test-slow test-race-timed
