#!/bin/sh
# repeat.sh ROUNDS DIR COMMAND... runs a command ROUNDS times on the idle machine, and ROUNDS times with one busy loop per core.
# It keeps the logs in a new directory in DIR, and counts the failures that summary.sh has printed.
set -eu
rounds=$1
if ! [ "$rounds" -gt 0 ]; then
	echo "ROUNDS must be a positive number" >&2
	exit 2
fi
mkdir -p "$2"
logs=$(mktemp -d "$2/$(date +%Y%m%d-%H%M).XXXXXX")
shift 2
status=0
loops=

finish() {
	# A loop that has not run yet still has this script's handler, which would swallow SIGTERM.
	# shellcheck disable=SC2086 # a list of PIDs
	kill -KILL $loops 2>/dev/null || true
	wait
	printf '\nThe logs are in %s\n' "$logs"
	sed -n 's/^FAILED //p' "$logs"/*.log | sort | uniq -c | sort -rn
}
trap finish EXIT
trap 'exit 130' INT TERM HUP

# repeat NAME COMMAND...
repeat() {
	name=$1
	shift
	for round in $(seq "$rounds"); do
		log=$logs/$name-$round.log
		result=passed
		if ! "$@" >"$log" 2>&1; then
			result=failed
			status=1
			grep -q '^FAILED ' "$log" || echo 'FAILED [outside the tests]' >>"$log"
		fi
		echo "$name round $round of $rounds $result"
	done
}

repeat idle "$@"
for _ in $(seq "$(nproc)"); do
	while kill -0 $$; do :; done 2>/dev/null & # it also ends if this script is killed
	loops="$loops $!"
done
repeat busy "$@"
exit $status
