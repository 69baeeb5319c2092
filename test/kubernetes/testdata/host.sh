# shellcheck shell=sh
# What control.sh and node.sh share. Both run in a simulated host, and their servers end with that host.
# $CONTROL is the address of the control plane, and $NODES has those of the Nodes. The pods of the Nth Node are in 10.244.N.0/24.
set -eu
umask 022
serve() { "$@" >>"$1.log" 2>&1 & }
await() {
	for _ in $(seq 240); do
		"$@" >await.log 2>&1 && return
		sleep 0.5
	done
	cat await.log >&2
	return 1
}
# overlay FILE TEXT changes a file for this host only.
overlay() {
	target=$(readlink -m "$1")
	case $target in /run/*) install -D /dev/null "$target" ;; esac
	echo "$2" >"/run/overlay-${1##*/}"
	mount --bind "/run/overlay-${1##*/}" "$target"
}

# No server can change a setting of the whole machine.
for group in fs kernel vm; do
	mount --rbind -o ro /proc/sys/$group /proc/sys/$group
done
overlay /etc/resolv.conf "nameserver $CONTROL"
mount -t tmpfs -o mode=755 tmpfs /var/lib
mount -t tmpfs -o mode=755 tmpfs /var/log

number=0
for address in $NODES; do
	number=$((number + 1))
	if [ "$address" = "$ADDRESS" ]; then
		own_number=$number
	else
		ip route add "10.244.$number.0/24" via "$address"
	fi
done
