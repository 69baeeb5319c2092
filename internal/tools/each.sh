#!/bin/sh
# each.sh DIR PROGRAM NAME... runs "PROGRAM NAME" for each name, also after a failure, and writes its output to DIR/NAME.log.
# It ends with a table of the results, and fails if one of the runs has failed.
set -eu
logs=$1
program=$2
shift 2
mkdir -p "$logs"
trap 'exit 130' INT TERM HUP
table=$(printf '%-14s %-7s %s' SUITE RESULT MINUTES)
status=0

for name; do
	echo "running $name; the output is in $logs/$name.log"
	start=$(date +%s)
	result=passed
	if ! "$program" "$name" >"$logs/$name.log" 2>&1; then
		result=FAILED
		status=1
		tail -n 20 "$logs/$name.log"
	fi
	minutes=$((($(date +%s) - start + 59) / 60))
	table=$(printf '%s\n%-14s %-7s %d' "$table" "$name" "$result" "$minutes")
done
printf '\n%s\n' "$table"
exit $status
