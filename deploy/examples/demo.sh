#!/bin/sh
# Shows muster at work on this machine: an outage and its alert, a failing probe, a dead node and a dead leader.
# It waits for each condition, so a busy machine only makes it slower. It cleans up on exit, also after Ctrl-C.
# "make demo" builds bin/muster and runs it.
set -eu
cd "$(dirname "$0")/../.."

# patience limits each wait, in seconds.
patience=120

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
[ -z "${NO_COLOR:-}" ] && [ -t 1 ] || say() { printf '\n== %s\n' "$*"; }
# now sets $now to the uptime in hundredths of a second. This clock is monotonic, and reading it starts no process.
now() {
	read -r up _ </proc/uptime
	now=${up%.*}${up#*.}
}
seconds() { printf '%d.%d s' $(($1 / 100)) $(($1 % 100 / 10)); }
fail() {
	printf 'demo: %s\n' "$*" >&2
	for log in "$dir/dev/servers.log" "$dir/log" "$dir/output"; do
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
dev= registry= chat= service=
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
	stop "$chat"
	stop "$service"
	muster dev cleanup --data-dir "$dir/dev" >/dev/null || status=1
	rm -rf "$dir"
	exit "$status"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
# make passes on its GOFLAGS, so this build shares the cache with that of muster.
CGO_ENABLED=0 go build -buildvcs=false -ldflags '-s -w' -o "$dir/bin/sample" ./deploy/examples/sample

# await COMMAND… repeats a command until it succeeds.
await() {
	now
	deadline=$((now + patience * 100))
	until "$@"; do
		now
		[ "$now" -lt "$deadline" ] || fail "still false after $patience s: $*"
		sleep 0.1
	done
}
# prints PATTERN COMMAND… succeeds if the command does, and if a line of its output matches.
prints() {
	pattern=$1
	shift
	"$@" >"$dir/output" 2>&1 && grep -Eq "$pattern" "$dir/output"
}
# show PATTERN COMMAND… repeats a command until it prints the pattern, and then shows the command with that output.
show() {
	await prints "$@"
	shift
	printf '$ %s\n' "$*"
	cat "$dir/output"
}
# power_off NAME kills all processes of a node or a coordinator, and sets $killed to the time.
power_off() {
	printf '$ muster dev kill %s\n' "$1"
	now
	killed=$now
	muster dev kill "$1" --data-dir "$dir/dev"
}

# The toy servers listen on an address of their own, so that their ports are free.
address=127.0.99.1
POD_IP=$address PORT=19099 sample chat >"$dir/chat" &
chat=$!
sample registry >"$dir/registry" &
registry=$!
await test -s "$dir/registry"
mkdir -p "$dir/certs.d/registry.example.com"
printf 'server = "%s"\n' "$(cat "$dir/registry")" >"$dir/certs.d/registry.example.com/hosts.toml"

dev_is_ready() {
	kill -0 "$dev" 2>/dev/null || fail "muster dev has ended"
	grep -q '^muster is ready' "$dir/out"
}
start_dev() {
	: >"$dir/out"
	muster dev --coordinators 3 --notify "generic+http://$address:19099" "$@" --ports free --no-context --data-dir "$dir/dev" \
		>"$dir/out" 2>"$dir/log" &
	dev=$!
	await dev_is_ready
}
say "1. Three coordinators and three agents start. Alerts go to a toy chat"
printf '$ muster dev --coordinators 3 --notify generic+http://%s:19099\n' "$address"
export MUSTER_CONFIG="$dir/dev/client.yaml"
start_dev --registry-config "$dir/certs.d"
await prints Ready muster get node node-1
if prints . muster get node node-1 -o 'jsonpath={.status.muster.no_images}'; then
	echo "This machine can't run images, so the pods will run as plain processes."
	stop "$dev"
	start_dev --images ignore
fi
show Ready muster get nodes

start_service() {
	POD_IP=$address PORT=18080 sample web >/dev/null &
	service=$!
	await prints . sample get "http://$address:18080/"
}
# show_message PATTERN waits for a message in the chat, and shows all lines from there on.
show_message() {
	await grep -q "$1" "$dir/chat"
	sed -n "/$1/,\$p" "$dir/chat"
}
say "2. Three nodes check a web server"
start_service
show created muster create check shop "http://$address:18080/" --period 1s --alert-after 2s
await prints ' Up .* 3/3 ' muster get check shop

say "3. The server stops. The nodes agree, and an alert arrives"
stop "$service"
show_message '^chat: Down: shop'
show 'is Down: 3 of 3' muster why check/shop
await muster delete check shop --ignore-not-found >/dev/null

# pods prints a line "NAME NODE PHASE READY RESTARTS IP" for each pod.
pods() {
	muster get pods "$@" -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.phase} {.status.conditions[?(@.type=="Ready")].status} {.status.containerStatuses[0].restartCount} {.status.podIP}{"\n"}{end}' 2>/dev/null
}
all_are_ready() { [ "$(pods | awk '$3 == "Running" && $4 == "True"' | wc -l)" -eq 7 ]; }
say "4. Seven pods start. Each node's agent runs their probes"
show single muster apply -f deploy/examples/web.yaml,deploy/examples/echo.yaml,deploy/examples/worker.yaml,deploy/examples/single.yaml
await all_are_ready
show 'exec +success' muster get probes --kind liveness

say "5. A container fails its probe. muster restarts it, and says why"
await prints '^web' pods -l app=web
read -r web _ _ _ _ ip <"$dir/output"
show fails sample get "http://$ip:8080/fail"
await prints "^$web [^ ]+ Running True [1-9]" pods
show 500 muster why "pod/$web"

await prints . muster get pod single -o 'jsonpath={.spec.nodeName}'
node=$(cat "$dir/output")
# run_elsewhere COUNT SELECTOR succeeds if that many pods run on other nodes.
run_elsewhere() { [ "$(pods -l "$2" | awk -v node="$node" '$2 != node && $3 == "Running"' | wc -l)" -eq "$1" ]; }
say "6. The machine $node dies. Its pods move"
power_off "$node"
await run_elsewhere 6 'app in (web,echo,worker)'
now
deployments=$((now - killed))
await run_elsewhere 1 app=single
now
single=$((now - killed))
await all_are_ready
show single muster get pods -o wide

say "7. The leading coordinator dies. Another one takes over"
await prints . muster get coordinators -o 'jsonpath={.items[?(@.role=="Leader")].name}'
leader=$(cat "$dir/output")
power_off "$leader"
show scaled muster scale deployment/worker --replicas 3
now
takeover=$((now - killed))
show "^$leader +[^ ]+ +no " muster get coordinators

say "What you saw"
cat <<END
- Three nodes agreed that a server was down, and one alert reached the chat.
- A container failed its liveness probe, and was restarted.
- A machine died. The pods of Deployments ran elsewhere after $(seconds "$deployments").
  The single-instance pod took $(seconds "$single"), because muster first made sure that the old copy had stopped.
- The leader died, and muster accepted a write again after $(seconds "$takeover").

What to run next:
  bin/muster dev    starts such a cluster for you, with a web page. The README's quick start begins there.
  make test         runs the quick tests.
END
