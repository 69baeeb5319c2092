#!/bin/sh
# Runs the given make targets in order and prints how long each took. Stops at the first failure.
# With CI=true it installs missing tools first.
set -eu
cd "$(dirname "$0")/../.."
[ "${CI:-}" != true ] || ${MAKE:-make} --no-print-directory tools-ci
times=
for target in "$@"; do
	printf '\n== make %s\n' "$target"
	start=$(date +%s)
	${MAKE:-make} --no-print-directory "$target" || {
		printf 'ci: make %s failed\n' "$target" >&2
		exit 1
	}
	times="$times$(printf '%-12s %4d s' "$target" $(($(date +%s) - start)))
"
done
printf '\n%s' "$times"
