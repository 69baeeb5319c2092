#!/bin/sh
# bench.sh NAME [ARGUMENT...] is "make bench". It runs one benchmark, and passes the arguments on to it.
# shellcheck disable=SC2046 # lists of packages
set -eu
cd "$(dirname "$0")/../.."
. internal/tools/common.sh

step_go() { # the benchmarks of the packages (the default)
	go test -run '^$' -bench . "$@" $(packages)
}

step_failover() { # how fast pods leave lost nodes, and the outage of their clients (cuts, power losses and clients need root)
	build_bench
	bin/bench failover "$@"
}

step_kubernetes() { # as root: how fast traffic and pods leave a dead Node of Kubernetes, with and without muster (18 min)
	prepare_kubernetes
	go test -run '^$' -bench Failover -benchtime 1x -v -timeout 1h "$@" ./test/kubernetes
}

step_peers() { # the probes of pods against the kubelet and blackbox_exporter; updates docs/reference/performance.md (30 min; --quick only prints)
	build_bench
	go -C test/bench/peers/kubelet vet ./...
	go -C test/bench/peers/kubelet test ./...
	go -C test/bench/peers/kubelet build -o "$PWD/bin/kubelet-prober" .
	bin/bench peers --write docs/reference/performance.md "$@"
}

step_checks() { # an agent's checks against blackbox_exporter; updates docs/reference/performance.md (9 min; --quick only prints)
	build_bench
	exporter=$(grep -o 'github.com/prometheus/blackbox_exporter@.*' internal/tools/references.sh)
	if ! GOBIN=$cache/references/bin go install "$exporter"; then
		echo "the benchmark runs without $exporter" >&2
	fi
	bin/bench peers --checks --blackbox-current "$cache/references/bin/blackbox_exporter" --write docs/reference/performance.md "$@"
}

step_https() { # as root: HTTPS checks over a paced link, against blackbox_exporter; updates docs/reference/performance.md (4 min)
	need_root
	build_bench
	bin/bench https --write docs/reference/performance.md "$@"
}

step_idle() { # as root: CPU, wake-ups and disk writes of small installations; updates docs/reference/performance.md (6 min)
	need_root
	build_bench
	bin/bench idle --write docs/reference/performance.md "$@"
}

step_fleet() { # as root: each coordinator of 1,200 simulated agents at rest; updates docs/reference/performance.md (5 min)
	need_root
	build_bench
	bin/bench fleet --write docs/reference/performance.md "$@"
}

step_scale() { # as root: commands, the page and an outage with 5,000 targets; updates docs/reference/performance.md (6 min)
	need_root
	build_bench
	bin/bench scale --write docs/reference/performance.md "$@"
}

step_images() { # as root: images and containers against containerd; without arguments, it updates docs/reference/performance.md
	need_root
	prepare_images
	make build
	go -C test/bench/peers/containerd build -tags supervisor_embedded -o "$PWD/bin/bench-images" .
	if [ $# = 0 ]; then
		set -- --write docs/reference/performance.md
	fi
	bin/bench-images --images "$cache/images" "$@"
}

step_services() { # as root: 5,000 Services against kube-proxy
	need_root
	make build
	go -C test/bench/peers/kubelet test -c -o "$PWD/bin/kube-proxy.test" ./kubeproxy
	MUSTER_KUBE_PROXY=$PWD/bin/kube-proxy.test go test -run '^$' -bench . -benchtime 3s "$@" ./agent/network/proxy
	MUSTER_ROUNDS=20 test_cluster -count=1 -v -run OneOf20000
}

step_podnetwork() { # as root: throughput and latency between pods, with VXLAN against direct routes (2 min)
	need_root
	make build
	MUSTER_BIN=$PWD/bin/muster go test -run '^$' -bench PodNetwork -benchtime 1x "$@" ./test/cluster
}

run_step NAME "$@"
