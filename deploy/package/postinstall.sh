#!/bin/sh
# Runs after an installation or an upgrade, of the deb and of the rpm. It starts nothing: "muster init" and "muster join" do that.
set -e
systemd-sysusers muster.conf
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# The coordinator comes first, because it accepts older agents. Pods outlive their agent.
for server in coordinator agent ui 'discover@*'; do
	systemctl try-restart "muster-$server.service" || echo "muster-$server has not restarted: see journalctl -u muster-$server" >&2
done
