# "make" lists the targets. Only Go and make are needed for build, test and demo; the other tools are built from source,
# at the versions that internal/tools pins. docs/design/testing.md describes the tiers of tests.

# All builds except -race and releases use the same flags, so that they share the build cache.
export CGO_ENABLED := 0
go_flags := -trimpath -buildvcs=false
# muster and its tests are linked without debug information, so the compiler need not write it. To debug, use plain "go build".
no_dwarf ?= -gcflags=all=-dwarf=false
# The caller can add flags, as in "GOFLAGS=-count=1 make test".
override GOFLAGS := $(strip $(go_flags) $(no_dwarf) $(filter-out $(go_flags) $(no_dwarf),$(GOFLAGS)))
export GOFLAGS

# Compilers are short-lived, so fewer garbage collections save time. GOGC must not reach a running muster, whose tuning it turns off.
go_build := GOGC=400 go build

buf  := go tool -modfile=internal/tools/buf/go.mod buf
lint := go tool -modfile=internal/tools/lint/go.mod golangci-lint
goverter := go tool -modfile=internal/tools/gen/go.mod goverter

# The benchmark that bench runs. Only the command line can change it, because some shells set a variable NAME.
NAME := go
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

# The scripts stamp bin/bench with the same version.
ci soak bench: export STAMP = $(stamp)

# Without a selection, ci and soak run for a long time and install programs. So a mistyped selection must not count as none.
selector.ci := STAGE
selector.soak := SUITE
selector.bench := NAME
selective := $(firstword $(filter ci soak bench,$(MAKECMDGOALS)))
ifneq ($(selective),)
selectors_given := $(foreach name,STAGE SUITE NAME stage suite name,$(if $(findstring command line,$(origin $(name))),$(name)))
mistyped := $(filter-out $(selective) $(selector.$(selective)),$(MAKECMDGOALS) $(selectors_given))
ifneq ($(mistyped),)
$(error "make $(selective)" does not take $(mistyped). Try "make $(selective) $(selector.$(selective))=list")
endif
endif

.DEFAULT_GOAL := help
.NOTPARALLEL:

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-12s %s\n", $$1, $$2 }' Makefile

.PHONY: build
build: ## build bin/muster, with the binaries of the supervisor and the DNS server embedded (on macOS, only the API's commands)
ifeq ($(shell GOOS=$(GOOS) go env GOOS),darwin)
	$(go_build) -ldflags '-s -w $(stamp)' -o $(out) ./cmd/muster
else
	$(go_build) -ldflags '-s -w' -o agent/supervisor/embedded/supervisor ./cmd/muster-supervisor
	$(go_build) -ldflags '-s -w' -o agent/supervisor/embedded/dns ./cmd/muster-dns
	$(go_build) -ldflags '-s -w $(stamp)' -tags supervisor_embedded -o $(out) ./cmd/muster
endif

.PHONY: sample
sample: ## build bin/sample, the toy server of the examples
	$(go_build) -o bin/sample ./deploy/examples/sample

.PHONY: demo
demo: ## show an alert, a failing probe, and the loss of a node and of the leader on this machine
	@echo 'Building muster. The first build takes a few minutes; later ones take seconds.'
	@$(MAKE) --no-print-directory build
	sh deploy/examples/demo.sh

.PHONY: test
test: build ## run the quick tests and one real cluster, without root or a network (PACKAGES=./agent/... selects)
	@internal/tools/test.sh $(PACKAGES)

.PHONY: ci
ci: ## run all checks that a change must pass (STAGE=NAME runs one, STAGE=list lists them)
	@internal/tools/ci.sh '$(STAGE)'

.PHONY: soak
soak: ## run the long tests, for hours (SUITE=NAME runs one suite of at most an hour, SUITE=list lists them)
	@internal/tools/soak.sh '$(SUITE)'

.PHONY: bench
bench: ## run a benchmark (NAME=NAME selects it, NAME=list lists them, ARGS='...' passes flags)
	@internal/tools/bench.sh '$(NAME)' $(ARGS)

.PHONY: fmt
fmt: ## format the code, and wrap its comments at 100 columns
	go run ./internal/tools/wrap
	$(lint) fmt

.PHONY: lint
lint: ## check style and import rules (PACKAGES=./agent/... selects)
	go run ./internal/tools/wrap -check
	$(lint) run $(PACKAGES)

.PHONY: gen
gen: ## generate gen/, the OpenAPI file and docs/reference/api-reference.md from proto/, then the deep copies and the converters in internal/model
	go run ./internal/tools/protogen proto/muster/v1/*.proto
	$(buf) generate --template proto/buf.gen.yaml
	$(buf) generate --template proto/httpapi/buf.gen.yaml
	go -C internal/tools/gen run ./openapi3 <.cache/muster.swagger.json >proto/httpapi/muster.openapi.json
	$(buf) generate --template internal/tools/apidoc/buf.gen.yaml
	$(goverter) gen ./internal/model/spec ./internal/model/wire
	cp deploy/prometheus/muster-alerts.yml deploy/helm/muster/files/

.PHONY: proto-image
proto-image: ## save the current API as the baseline against which CI looks for breaking changes
	$(buf) build --exclude-source-info -o proto/muster.binpb

# A release must be reproducible, so it ignores the flags in the environment.
.PHONY: release
release: override GOFLAGS := $(go_flags)
release: export no_dwarf :=
release: ## write archives, deb and rpm packages, OCI images, the Helm chart, licenses and checksums to dist/ (RELEASE_ARCH=amd64 selects)
	MAKE='$(MAKE)' internal/tools/release/release.sh '$(DIST)' '$(VERSION)' $(RELEASE_ARCH)
