#!/bin/sh
# as-user.sh UID PROGRAM PATTERN runs the matching cluster tests against the muster binary PROGRAM as user UID, with a temporary home.
# It does nothing unless it is run as root.
set -eu
cd "$(dirname "$0")/../.."
if [ "$(id -u)" -ne 0 ]; then
	echo "not root: the tests have already run as a non-root user"
	exit 0
fi
command -v setpriv >/dev/null || {
	echo "setpriv is missing: run make tools-ci" >&2
	[ -z "${CI:-}" ]
	exit
}
dir=$(mktemp -d -p /var/tmp) # pods have a private /tmp
trap 'rm -rf "$dir"' EXIT
go test -c -o "$dir/e2e" ./test/cluster
go build -o "$dir/sample" ./deploy/examples/sample
cp "$2" "$dir/muster"
[ ! -e "${2%/*}/bench" ] || cp "${2%/*}/bench" "$dir/" # only the tests of the failover benchmark need it
mkdir -p "$dir/project/deploy" "$dir/home" "$dir/tmp"
cp -r README.md docs "$dir/project/"
cp -r deploy/examples "$dir/project/deploy/"
chmod 755 "$dir"
chown "$1:$1" "$dir/home" "$dir/tmp"
cd "$dir/home"
# These tests of several coordinators take long, and don't depend on the user. The test of a restore stands in for them.
skip='TestOneCoordinatorGrows|TestGrowingCompletes|TestCoordinatorsAreReplaced|TestPageSays'
setpriv --reuid "$1" --regid "$1" --clear-groups env -i CI="${CI:-}" PATH="$PATH" HOME="$dir/home" TMPDIR="$dir/tmp" \
	MUSTER_BIN="$dir/muster" MUSTER_SAMPLE="$dir/sample" MUSTER_EXAMPLES="$dir/project/deploy/examples" MUSTER_ROOT="$dir/project" MUSTER_ROUNDS="${MUSTER_ROUNDS:-}" "$dir/e2e" -test.timeout 15m -test.parallel 5 -test.run "$3" -test.skip "$skip"
