#!/bin/sh
# google/nftables v0.3.0: GetRules can't read a rule with "ct original ..." that the library itself has written.
#
# The kernel reports NFTA_CT_DIRECTION as one byte, and the library decodes four. The library also omits the direction for the key
# NFT_CT_DST_IP ("ct original ip daddr"), so the kernel refuses that rule. Output seen:
#   read: netlink: attribute 3 is not a uint32; length: 1
#   write ct original ip daddr: conn.Receive: netlink receive: invalid argument
#
# Needs root; runs in its own network namespace. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26

require github.com/google/nftables v0.3.0
END
cat >main.go <<'END'
package main

import (
	"fmt"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

func main() {
	c := &nftables.Conn{}
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "t"})
	chain := c.AddChain(&nftables.Chain{Table: table, Name: "c"})
	write := func(key expr.CtKey, value ...byte) error {
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Ct{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: value},
		}})
		return c.Flush()
	}
	if err := write(expr.CtKeyPROTODST, 0, 80); err != nil {
		panic(err)
	}
	_, readErr := c.GetRules(table, chain)
	writeErr := write(20, 192, 0, 2, 1) // NFT_CT_DST_IP
	fmt.Printf("read: %v\nwrite ct original ip daddr: %v\n", readErr, writeErr)
	if readErr == nil || writeErr == nil {
		os.Exit(1)
	}
}
END
go build -mod=mod -o finding .
unshare --net ./finding
