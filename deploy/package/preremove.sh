#!/bin/sh
# dpkg passes "remove" and rpm passes 0 before a removal. Both pass something else before an upgrade.
set -e
case $1 in
remove | 0)
	muster reset || {
		echo 'muster is still installed, because its pods may still run: fix the error above, and remove it again' >&2
		exit 1
	}
	;;
esac
