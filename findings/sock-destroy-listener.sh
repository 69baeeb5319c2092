#!/bin/sh
# vishvananda/netlink v1.3.1 on Linux 7.3: SocketDestroy(local, remote) closes the listener on the local port if that connection is gone.
#
# The library sends no socket cookie, and the kernel looks the addresses up as for an incoming packet. One would expect ENOENT. Output seen:
#   destroy a connection that does not exist: <nil>
#   connect to the listener: dial tcp4 127.0.0.1:8080: connect: connection refused
#
# Needs root and CONFIG_INET_DIAG_DESTROY; runs in its own network namespace. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26

require github.com/vishvananda/netlink v1.3.1
END
cat >main.go <<'END'
package main

import (
	"fmt"
	"net"
	"os"

	"github.com/vishvananda/netlink"
)

func main() {
	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}); err != nil {
		panic(err)
	}
	listener, err := net.Listen("tcp4", "127.0.0.1:8080")
	if err != nil {
		panic(err)
	}
	defer listener.Close()
	destroyErr := netlink.SocketDestroy(listener.Addr(), &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 40000})
	_, dialErr := net.Dial("tcp4", "127.0.0.1:8080")
	fmt.Printf("destroy a connection that does not exist: %v\nconnect to the listener: %v\n", destroyErr, dialErr)
	if destroyErr != nil || dialErr == nil {
		os.Exit(1)
	}
}
END
go build -mod=mod -o finding .
GODEBUG=multipathtcp=0 unshare --net ./finding
