#!/bin/sh
# as-user.sh PROGRAM PATTERN runs the matching cluster tests against the muster binary PROGRAM as a non-root user, with a temporary home.
# It does nothing unless it is run as root.
set -eu
program=$1
pattern=$2
user=65534
cd "$(dirname "$0")/../.."
if [ "$(id -u)" -ne 0 ]; then
	echo 'not root: "make ci STAGE=cluster" runs these tests as this user'
	exit 0
fi
command -v setpriv >/dev/null || {
	echo "setpriv is missing: run make ci STAGE=tools" >&2
	[ -z "${CI:-}" ]
	exit
}
dir=$(mktemp -d -p /var/tmp) # pods have a private /tmp
trap 'rm -rf "$dir"' EXIT
go test -c -o "$dir/e2e" ./test/cluster
go build -o "$dir/sample" ./deploy/examples/sample
cp "$program" "$dir/muster"
[ ! -e "${program%/*}/bench" ] || cp "${program%/*}/bench" "$dir/" # only the tests of the failover benchmark need it
mkdir -p "$dir/project/deploy" "$dir/home" "$dir/tmp"
cp -r README.md docs "$dir/project/"
cp -r deploy/examples "$dir/project/deploy/"
chmod 755 "$dir"
chown "$user:$user" "$dir/home" "$dir/tmp"
cd "$dir/home"
# These tests of several coordinators take long, and don't depend on the user. The test of a restore stands in for them.
skip='TestOneCoordinatorGrows|TestGrowingCompletes|TestCoordinatorsAreReplaced|TestPageSays'
setpriv --reuid "$user" --regid "$user" --clear-groups env -i CI="${CI:-}" PATH="$PATH" HOME="$dir/home" TMPDIR="$dir/tmp" \
	MUSTER_BIN="$dir/muster" MUSTER_SAMPLE="$dir/sample" MUSTER_ROOT="$dir/project" \
	MUSTER_ROUNDS="${MUSTER_ROUNDS:-}" "$dir/e2e" -test.timeout 1h -test.parallel 5 -test.run "$pattern" -test.skip "$skip"
