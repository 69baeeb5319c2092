#!/bin/sh
# Shows muster at work on this machine: four nodes, a check of a service that goes down, a node whose checks move, the
# examples in this directory, a container that fails its probe, a node whose pods move, and a leader that dies.
# Exits non-zero if the pods do not move in time, or if no other coordinator takes over.
# Cleans up on exit, including Ctrl-C.
# "make demo" builds bin/muster and runs it.
set -eu
cd "$(dirname "$0")/../.."

deployments_within=400 # hundredths of a second from the node's death
single_within=1000
takeover_within=500 # from the leader's death

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
[ -z "${NO_COLOR:-}" ] && [ -t 1 ] || say() { printf '\n== %s\n' "$*"; }
run() {
	printf '$ %s\n' "$*"
	"$@"
}
# now sets $now to the uptime in hundredths of a second. This clock is monotonic, and reading it starts no process.
now() {
	read -r up _ </proc/uptime
	now=${up%.*}${up#*.}
}
seconds() { printf '%d.%02d s' $(($1 / 100)) $(($1 % 100)); }
fail() {
	printf 'demo: %s\n' "$*" >&2
	for log in "$dir/dev/servers.log" "$dir/log"; do
		[ -s "$log" ] && printf 'the last lines of %s:\n' "$log" >&2 && tail -n 30 "$log" >&2
	done
	exit 1
}

[ -x bin/muster ] || {
	echo 'demo: bin/muster is missing: run "make build" first' >&2
	exit 1
}
# Not below /tmp: pods without an image have a private /tmp, and would not see the sample there.
base=${TMPDIR:-/var/tmp}
case $base/ in /tmp/*) base=/var/tmp ;; esac
dir=$(mktemp -d "$base/muster-demo.XXXXXX")
PATH=$dir/bin:$PWD/bin:$PATH
export PATH
dev= registry= service=
# stop PID: stops a child process, if there is one, and waits for it.
stop() {
	[ -n "$1" ] || return 0
	kill -TERM "$1" 2>/dev/null || true
	wait "$1" || true
}
finish() {
	status=$?
	trap '' INT TERM HUP
	trap - EXIT
	stop "$dev"
	stop "$registry"
	stop "$service"
	muster dev cleanup --data-dir "$dir/dev" >/dev/null || status=1
	rm -rf "$dir"
	exit "$status"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false' go build -o "$dir/bin/sample" ./deploy/examples/sample

# until_true SECONDS COMMAND…: repeats COMMAND until it succeeds, and fails after SECONDS.
until_true() {
	now
	deadline=$((now + $1 * 100))
	what=$*
	shift
	until "$@"; do
		now
		[ "$now" -lt "$deadline" ] || fail "not in time: $what"
		sleep 0.1
	done
}

say "A registry starts on this machine, with an image of the sample program"
printf '$ sample registry\n'
sample registry >"$dir/registry" &
registry=$!
until_true 60 test -s "$dir/registry"
cat "$dir/registry"
mkdir -p "$dir/certs.d/registry.example.com"
printf 'server = "%s"\n' "$(cat "$dir/registry")" >"$dir/certs.d/registry.example.com/hosts.toml"

dev_ready() {
	kill -0 "$dev" 2>/dev/null || fail "muster dev has ended"
	grep -q '^muster is ready' "$dir/out"
}
start_dev() {
	printf '$ muster dev --coordinators 3 --nodes 4 %s\n' "$*"
	: >"$dir/out"
	muster dev --coordinators 3 --nodes 4 "$@" --ports free --no-context --data-dir "$dir/dev" >"$dir/out" 2>"$dir/log" &
	dev=$!
	until_true 60 dev_ready
}
say "Three coordinators and four agents start, each a process of its own"
export MUSTER_CONFIG="$dir/dev/client.yaml"
start_dev --registry-config "$dir/certs.d"
no_images=$(muster get node node-1 -o 'jsonpath={.status.muster.no_images}')
if [ -n "$no_images" ]; then
	say "This machine can't run images, so the pods run the sample program on the host"
	printf '%s\n' "$no_images"
	stop "$dev"
	start_dev --images ignore
fi
run muster get nodes

# The service listens on an address of its own, so that its port is free.
start_service() {
	printf '$ sample web\n'
	POD_IP=127.0.99.1 PORT=18080 sample web >/dev/null &
	service=$!
	until_true 10 service_responds
}
service_responds() { sample get http://127.0.99.1:18080/ >/dev/null 2>&1; }
verdict_is() { [ "$(muster get check shop -o 'jsonpath={.status.verdict} {.status.passingVotes}')" = "$*" ]; }
voters() { muster get targets shop -o 'jsonpath={.items[0].votes[*].node}'; }
say "Three nodes check a service that muster does not run"
start_service
run muster create check shop http://127.0.99.1:18080/ --period 1s
say "The service goes down, and comes back"
stop "$service"
until_true 30 verdict_is Down 0
run muster why check/shop
start_service
until_true 30 verdict_is Up 3
run muster get checks
voter=$(voters | cut -d ' ' -f 1)
say "$voter dies, and the fourth node takes over its check"
run muster dev kill "$voter" --data-dir "$dir/dev"
replaced() { ! voters | grep -q "$voter" && verdict_is Up 3; }
until_true 30 replaced
run muster why check/shop
run muster delete check shop
run muster delete node "$voter"

# pods lists NAME NODE PHASE READY RESTARTS IP, one pod per line.
pods() {
	muster get pods "$@" -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.phase} {.status.conditions[?(@.type=="Ready")].status} {.status.containerStatuses[0].restartCount} {.status.podIP}{"\n"}{end}'
}
all_ready() { [ "$(pods | awk '$3 == "Running" && $4 == "True"' | wc -l)" -eq 7 ]; }

say "A shop starts: four parts, each behind a Service (its redis is a stand-in)"
run muster apply -f deploy/examples/shop.yaml 2>"$dir/warnings" || fail "$(cat "$dir/warnings")"
head -n 1 "$dir/warnings"
until_true 60 all_ready
run muster get services
shop=$(muster get service frontend -o 'jsonpath={.spec.clusterIP}')
if grep -q 'virtual addresses' "$dir/warnings"; then
	shop=$(pods -l app=frontend | awk '{ print $6; exit }'):8100
fi
shop_answers() { sample get "http://$shop/" >/dev/null 2>&1; }
until_true 10 shop_answers
run sample get "http://$shop/"
run muster delete -f deploy/examples/shop.yaml

say "The other examples are applied"
run muster apply -f deploy/examples/web.yaml,deploy/examples/echo.yaml,deploy/examples/worker.yaml,deploy/examples/single.yaml
until_true 60 all_ready
run muster get pods -o wide
run muster get probes
[ -n "$no_images" ] || run muster image list

say "A container fails its liveness probe and is started again"
web=$(pods -l app=web | awk '{ print $1; exit }')
ip=$(pods -l app=web | awk '{ print $6; exit }')
run sample get "http://$ip:8080/fail"
restarted() { [ "$(pods -l app=web | awk -v n="$web" '$1 == n { print $5 }')" -ge 1 ]; }
until_true 30 restarted
until_true 30 all_ready
run muster get events --for "pod/$web"
run muster get pod "$web"

node=$(muster get pod single -o 'jsonpath={.spec.nodeName}')
before=$(pods -l 'app in (web,echo,worker)' | awk -v n="$node" '$2 == n' | wc -l)
[ "$before" -gt 0 ] || fail "no pod of a Deployment is on $node: nothing to show"
say "$node dies, as a machine that loses its power: $before pods of Deployments and the single-instance pod are on it"
now
killed=$now
run muster dev kill "$node" --data-dir "$dir/dev"
deployments= single=
while [ -z "$deployments" ] || [ -z "$single" ]; do
	list=$(pods)
	now
	took=$((now - killed))
	[ "$took" -lt 6000 ] || fail "the pods of $node are not elsewhere within a minute"
	elsewhere=$(printf '%s\n' "$list" | awk -v n="$node" '$1 != "single" && $2 != "" && $2 != n && $3 == "Running"' | wc -l)
	[ -n "$deployments" ] || [ "$elsewhere" -ne 6 ] || deployments=$took
	[ -n "$single" ] || [ "$(printf '%s\n' "$list" | awk -v n="$node" '$1 == "single" && $2 != "" && $2 != n && $3 == "Running"' | wc -l)" -ne 1 ] || single=$took
	sleep 0.05
done
until_true 30 all_ready
say "Everything runs on the other nodes"
run muster get nodes
run muster get pods -o wide
run muster get failovers
run muster logs single --tail 3

leader=$(muster get coordinators -o 'jsonpath={.items[?(@.role=="Leader")].name}')
say "The leader of the coordinators dies, and another one takes over"
run muster get coordinators
now
killed=$now
run muster dev kill "$leader" --data-dir "$dir/dev"
printf '$ muster scale deployment/worker --replicas 3\n'
until_true 30 muster scale deployment/worker --replicas 3
now
takeover=$((now - killed))
run muster rollout status deployment/worker --timeout 30s
leader_is_missed() { muster status | grep -q "$leader is unreachable"; }
until_true 10 leader_is_missed
run muster status

say "From the leader's death until the next write"
printf 'the takeover:             %s (the demo allows %s)\n' "$(seconds "$takeover")" "$(seconds "$takeover_within")"
say "From the node's death until Running elsewhere"
printf 'pods of Deployments:      %s (the demo allows %s)\n' "$(seconds "$deployments")" "$(seconds "$deployments_within")"
printf 'the single-instance pod:  %s (the demo allows %s)\n' "$(seconds "$single")" "$(seconds "$single_within")"
[ "$deployments" -le "$deployments_within" ] || fail "the pods of Deployments took too long"
[ "$single" -le "$single_within" ] || fail "the single-instance pod took too long"
[ "$takeover" -le "$takeover_within" ] || fail "the takeover took too long"
