#!/bin/sh
# Unpacks the servers of "make soak SUITE=lockout" into a directory. It installs nothing on the machine.
set -eu
mkdir -p "$1"
cd "$1"
[ ! -e complete ] || exit 0
apt-get download mariadb-server-core mariadb-client monitoring-plugins-standard \
	libaio1 libmariadb3 liburing2 libnuma1 libpmem1 libdaxctl1 libndctl6
for package in *.deb; do dpkg-deb -x "./$package" .; done
# The OpenSSH of Debian 12 is too old to block anyone.
micromamba create -q -y -p "$PWD/openssh" -c conda-forge openssh=10.5p1
touch complete
