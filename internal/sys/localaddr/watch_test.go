package localaddr

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestWatchReportsGainedAndLostAddresses(t *testing.T) {
	runtime.LockOSThread() // the thread ends with the test, and so does its namespace
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("cannot create a network namespace: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}
	address, _ := netlink.ParseAddr("192.0.2.127/32")
	calls := 0
	err := Watch(ctx, func() {
		calls++
		var err error
		switch calls {
		case 1:
			err = netlink.AddrAdd(lo, address)
		case 2:
			err = netlink.AddrDel(lo, address)
		default:
			cancel()
		}
		if err != nil {
			t.Fatal(err)
		}
	})
	if err != nil || calls != 3 {
		t.Errorf("%d calls and the error %v, want 3 and nil", calls, err)
	}
}
