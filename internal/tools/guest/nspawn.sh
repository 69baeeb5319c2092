#!/bin/sh
# nspawn.sh DIR builds DIR/root, a small Debian 12 with systemd, for "make soak SUITE=packages". It needs root and a Debian mirror.
set -eu
umask 022
dir=${1:?usage: nspawn.sh DIR}
command -v mmdebstrap >/dev/null || {
	echo "nspawn.sh: mmdebstrap is missing: install Debian's package mmdebstrap" >&2
	exit 1
}
mkdir -p "$dir"
rm -rf --one-file-system "$dir/root"
mmdebstrap --mode=root --variant=apt --include=systemd-sysv,dbus,iproute2,nftables,procps,util-linux --dpkgopt=force-unsafe-io \
	bookworm "$dir/root" http://deb.debian.org/debian
: >"$dir/root/etc/machine-id" # each machine gets its own at its first boot
rm -f "$dir"/root/etc/hostname "$dir"/root/etc/systemd/system/timers.target.wants/*
