#!/bin/sh
# Runs "make demo", "make test" and the cluster tests in a fresh clone with empty caches, and prints how long each took.
# If it is run as root, it repeats them as a non-root user.
set -eu
cd "$(dirname "$0")/../.."
source=$PWD
user=65534
times=
# Use /var/tmp, because pods can't see the machine's /tmp.
dir=$(mktemp -d /var/tmp/muster-fresh.XXXXXX)
finish() {
	chmod -R u+w "$dir" # Go's module cache is read-only
	rm -rf "$dir"
}
trap finish EXIT
trap 'exit 130' INT TERM HUP
chmod 755 "$dir"

# run NAME COMMAND... tests one clone. COMMAND is the prefix that selects the user.
run() {
	name=$1
	shift
	home=$dir/$name
	mkdir "$home"
	git clone -q "file://$source" "$home/muster"
	mkdir "$home/tmp" "$home/home"
	case $name in user-*) chown -R "$user:$user" "$home" ;; esac
	for target in demo test 'ci STAGE=cluster'; do
		printf '\n== %s: make %s\n' "$name" "$target"
		start=$(date +%s)
		# shellcheck disable=SC2086 # a target may have a variable
		(cd "$home/muster" && "$@" env -i PATH="$PATH" HOME="$home/home" TMPDIR="$home/tmp" GOPATH="$home/go" \
			GOCACHE="$home/cache" GOMODCACHE="$home/go/pkg/mod" GOPROXY="$(go env GOPROXY)" GOTOOLCHAIN="$(go env GOTOOLCHAIN)" \
			CI="${CI:-}" make --no-print-directory $target)
		times="$times$(printf '%-12s make %-16s %5d s' "$name" "$target" $(($(date +%s) - start)))
"
	done
	chmod -R u+w "$home"
	rm -rf "$home"
}

if [ "$(id -u)" -eq 0 ]; then
	run root env
	run "user-$user" setpriv --reuid "$user" --regid "$user" --clear-groups
else
	echo "not root: testing only as user $(id -u)"
	run "self" env
fi
printf '\n%s' "$times"
