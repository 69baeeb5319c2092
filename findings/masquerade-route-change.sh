#!/bin/sh
# Linux 7.3, nftables 1.0.6: a masqueraded connection breaks when its route moves to another device, even if its source address stays valid.
#
# nft(8) calls masquerade a special form of snat. But only masquerade stores the outgoing device in the conntrack entry, and the kernel
# deletes the entry when a packet leaves through another one (nf_nat_oif_changed). The next packet gets a new source, and the server answers
# with a reset. Both devices stay up here, and keep their addresses. Output seen:
#   snat to 10.0.1.1: survives
#   masquerade: reset
#
# Needs root, ip, nft and python3; runs in its own network namespaces. Exit status 1: the behaviour has changed.
set -eu
program=$(
	cat <<'END'
import ctypes, os, socket, subprocess, sys

def run(script):
    subprocess.run(["sh", "-ec", script], check=True)

listener = socket.create_server(("", 80))
server_namespace = f"/proc/{os.getpid()}/fd/{os.open('/proc/self/ns/net', os.O_RDONLY)}"
run("ip link set lo up; ip address add 10.0.9.9 dev lo; echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter")

CLONE_NEWNET = 0x40000000
if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
    sys.exit("can't create the client's namespace")
for n in 1, 2:
    run(f"""ip link add link{n} up type veth peer name link{n} netns {server_namespace}
        ip address add 10.0.{n}.1/24 dev link{n}
        nsenter --net={server_namespace} sh -ec 'ip address add 10.0.{n}.2/24 dev link{n}; ip link set link{n} up'""")
run(f"""ip link set lo up; ip address add 10.0.8.8 dev lo; echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter
    ip route add 10.0.9.9 via 10.0.1.2
    nft 'add table ip t; add chain ip t c {{ type nat hook postrouting priority 100; }}; add rule ip t c {sys.argv[1]}'""")

client = socket.create_connection(("10.0.9.9", 80), timeout=10, source_address=("10.0.8.8", 0))
server, _ = listener.accept()
server.settimeout(3)
run("ip route replace 10.0.9.9 via 10.0.2.2")
client.send(b"x")
try:
    server.send(server.recv(1))
except socket.timeout:
    pass
try:
    client.recv(1)
    print("survives")
except ConnectionResetError:
    print("reset")
END
)
expect() {
	result=$(unshare --net python3 -c "$program" "$1")
	echo "$1: $result"
	[ "$result" = "$2" ]
}
expect "snat to 10.0.1.1" survives
expect masquerade reset
