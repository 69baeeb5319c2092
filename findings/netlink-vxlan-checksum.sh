#!/bin/sh
# vishvananda/netlink v1.3.1: a VXLAN device that is created with UDPCSum false has UDP checksums.
#
# The library sends the attribute only if the field is true, and the kernel's default is on. So the field can't turn checksums off, and a
# loop that compares the wanted device with the existing one replaces it forever. Output seen on Linux 7.3:
#   created with UDPCSum false, read back as true
#
# Needs root; runs in its own network namespace. Exit status 1: the behaviour has changed.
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
	"os"

	"github.com/vishvananda/netlink"
)

func main() {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "tunnel"
	if err := netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, VxlanId: 1, Port: 4789, UDPCSum: false}); err != nil {
		panic(err)
	}
	link, err := netlink.LinkByName(attrs.Name)
	if err != nil {
		panic(err)
	}
	hasChecksums := link.(*netlink.Vxlan).UDPCSum
	fmt.Println("created with UDPCSum false, read back as", hasChecksums)
	if !hasChecksums {
		os.Exit(1)
	}
}
END
go build -mod=mod -o finding .
unshare --net ./finding
