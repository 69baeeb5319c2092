#!/bin/sh
# ci.sh STAGE... runs make targets in order and prints how long each took. It stops at the first failure.
# With CI=true it installs missing tools first.
#
# The stage "A B / C D" runs A and B, and at the same time C and D with the lowest priority. Cluster tests mostly wait, so checks
# that don't depend on time can use the rest of the CPU.
set -eu
cd "$(dirname "$0")/../.."
[ "${CI:-}" != true ] || ${MAKE:-make} --no-print-directory tools-ci
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

# run NICENESS TARGET...
run() {
	niceness=$1
	shift
	for target; do
		printf '\n== make %s\n' "$target"
		start=$(date +%s)
		# shellcheck disable=SC2086 # MAKE may have arguments
		nice -n "$niceness" ${MAKE:-make} --no-print-directory "$target" || {
			printf 'ci: make %s failed\n' "$target" >&2
			return 1
		}
		printf '%-12s %4d s\n' "$target" $(($(date +%s) - start)) >>"$dir/times"
	done
}

# shellcheck disable=SC2086 # lists of targets
for stage; do
	case $stage in
	*/*)
		run 19 ${stage#*/} >"$dir/log" 2>&1 &
		failed=0
		run 0 ${stage%/*} || failed=1
		wait $! || failed=1
		cat "$dir/log"
		[ $failed = 0 ]
		;;
	*) run 0 $stage ;;
	esac
done
printf '\n'
cat "$dir/times"
