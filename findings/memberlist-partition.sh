#!/bin/sh
# memberlist v0.7.0: members do not reconnect after a long partition.
#
# During a network partition, each side declares the other dead. Both still know the other's address, and exchange their full state
# with a random member every 15 s. However, dead members receive gossip only for GossipToTheDeadTime (30 s by default, 2 s here), and
# are never chosen for a state exchange. The sides stay separate until the application calls Join. Serf and Consul have loops for this.
#
# Output seen:
#   joined:                      a sees 2 members, b sees 2
#   after 15 s of partition:     a sees 1 members, b sees 1
#   45 s after its end:          a sees 1 members, b sees 1
#   after another Join:          a sees 2 members, b sees 2
#
# Takes a minute, on loopback. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26

require github.com/hashicorp/memberlist v0.7.0
END
cat >main.go <<'END'
package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

var errCut = errors.New("network is unreachable")

// cable is a real transport that can be unplugged.
type cable struct {
	*memberlist.NetTransport
	out *atomic.Bool
}

func (c cable) WriteTo(b []byte, addr string) (time.Time, error) {
	return c.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (c cable) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if c.out.Load() {
		return time.Now(), nil // a datagram is lost silently
	}
	return c.NetTransport.WriteToAddress(b, a)
}

func (c cable) DialTimeout(addr string, d time.Duration) (net.Conn, error) {
	return c.DialAddressTimeout(memberlist.Address{Addr: addr}, d)
}

func (c cable) DialAddressTimeout(a memberlist.Address, d time.Duration) (net.Conn, error) {
	if c.out.Load() {
		return nil, errCut
	}
	return c.NetTransport.DialAddressTimeout(a, d)
}

func main() {
	var out atomic.Bool
	members := []*memberlist.Memberlist{}
	for _, name := range []string{"a", "b"} {
		t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: nil})
		check(err)
		c := memberlist.DefaultLocalConfig()
		c.Name, c.Transport, c.AdvertiseAddr, c.AdvertisePort = name, cable{t, &out}, "127.0.0.1", t.GetAutoBindPort()
		c.LogOutput, c.GossipToTheDeadTime = io.Discard, 2*time.Second
		m, err := memberlist.Create(c)
		check(err)
		members = append(members, m)
	}
	a, b := members[0], members[1]
	_, err := a.Join([]string{b.LocalNode().Address()})
	check(err)
	count := func(when string) int {
		fmt.Printf("%-28s a sees %d members, b sees %d\n", when, a.NumMembers(), b.NumMembers())
		return a.NumMembers() + b.NumMembers()
	}
	joined := count("joined:")
	out.Store(true)
	time.Sleep(15 * time.Second)
	apart := count("after 15 s of partition:")
	out.Store(false)
	time.Sleep(45 * time.Second) // one push/pull is due every 15 s
	healed := count("45 s after its end:")
	_, err = a.Join([]string{b.LocalNode().Address()})
	check(err)
	if again := count("after another Join:"); joined != 4 || apart != 2 || healed != 2 || again != 4 {
		fmt.Println("this has changed")
		os.Exit(1)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
END
GOFLAGS=-mod=mod go run .
