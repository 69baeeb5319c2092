#!/bin/sh
# summary.sh COMMAND... runs "go test" and keeps its exit status. It ends with a line "FAILED PACKAGE TEST" for each failure.
set -u
dir=$(mktemp -d) || exit
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM HUP
{
	"$@" 2>&1
	echo $? >"$dir/status"
} | tee "$dir/log"
read -r status <"$dir/status" || exit
[ "$status" != 0 ] || exit 0

echo
# Go prints the output of each package in one piece, and names the package in the last line.
awk '
	# A subtest replaces its parent.
	function add(name, note) {
		if (n == 0 || index(name, names[n] "/") != 1) n++
		names[n] = name
		notes[n] = note
	}
	/^ *--- FAIL: / { add($3, "") }

	/^\trunning tests:$/ { state = "timeout" }
	state == "timeout" && /^\t\t/ { add($1, " [timed out]") }

	# Go names no test if another goroutine panics. The first stack shows the test only if it has started that goroutine.
	/^(panic|fatal error): / { state = "panic" }
	/^goroutine / { state = (state == "panic") ? "stack" : "" }
	state == "stack" && match($0, /\.Test[A-Z][A-Za-z0-9_]*/) {
		name = substr($0, RSTART + 1, RLENGTH - 1)
		if (n == 0 || index(names[n] "/", name "/") != 1) add(name, " [panic]")
		state = ""
	}

	/^FAIL\t/ {
		if (n == 0) add(($3 ~ /^\[/) ? $3 " " $4 : "[crashed or exited]", "")
		for (i = 1; i <= n; i++) print "FAILED", $2, names[i] notes[i]
		n = 0
		state = ""
	}
' "$dir/log"
exit "$status"
