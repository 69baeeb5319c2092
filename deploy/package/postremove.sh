#!/bin/sh
# /var/lib/muster stays even after a purge, because it has volumes and snapshots. So do the users who own those files.
set -e
if [ "$1" = purge ]; then
	for server in agent coordinator ui; do
		rm -f /etc/muster/$server.yaml.d/setup.yaml /etc/muster/$server.yaml.d/token.yaml
		rmdir /etc/muster/$server.yaml.d 2>/dev/null || true # it may be missing, or have the administrator's files
	done
	units=/etc/systemd/system/muster-coordinator.service.d
	rm -f /etc/muster/setup.unfinished $units/setup-data-dir.conf $units/setup-snapshot-dir.conf
	rmdir /etc/muster $units 2>/dev/null || true
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload
