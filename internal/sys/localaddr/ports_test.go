package localaddr

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestPortsAreThoseOfLocalAddresses(t *testing.T) {
	got := Ports(":1", "0.0.0.0:2", "[::]:3", "127.0.0.9:4", "localhost:5", "198.51.100.77:6", ":0", "no port")
	if want := []int32{1, 2, 3, 4, 5}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestListeningFindsServersThatOtherMachinesReach(t *testing.T) {
	runtime.LockOSThread() // the thread ends with the test, and so does its namespace
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot create a network namespace: %v", err))
	}
	keep := func(c io.Closer, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
	}
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}
	address, _ := netlink.ParseAddr("192.0.2.127/32")
	if netlink.LinkSetUp(lo) != nil || netlink.AddrAdd(lo, address) != nil {
		t.Fatal("cannot configure the namespace")
	}
	keep(net.Listen("tcp4", ":1"))
	keep(net.Listen("tcp", ":2"))
	keep(net.Listen("tcp", "192.0.2.127:3"))
	keep(net.Listen("tcp", "127.0.0.53:4"))
	keep(net.ListenPacket("udp4", ":5"))
	keep(net.ListenPacket("udp", ":6"))
	keep(net.ListenPacket("udp", "127.0.0.1:7"))
	keep(net.Dial("tcp", "192.0.2.127:3"))
	keep(net.Dial("udp", "192.0.2.127:5"))
	var ends []func()
	if err := Announce([]int32{7700, 7700, 53}, func(end func()) { ends = append(ends, end) }); err != nil {
		t.Fatal(err)
	}
	got, err := Listening()
	equal := func(ports []int32, want ...int32) bool {
		return slices.Equal(slices.Sorted(slices.Values(ports)), want)
	}
	if err != nil || !equal(got.TCP, 1, 2, 3) || !equal(got.UDP, 5, 6) || !equal(got.Muster, 53, 7700) {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, end := range ends {
		end()
	}
	if got, err := Listening(); err != nil || len(got.Muster) > 0 {
		t.Errorf("after the announcements: %+v, %v", got, err)
	}
}
