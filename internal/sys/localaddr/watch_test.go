package localaddr

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// enterNewNetwork moves the test's goroutine into a new network namespace, and returns its loopback
// device.
func enterNewNetwork(t *testing.T) netlink.Link {
	t.Helper()
	runtime.LockOSThread() // the thread ends with the test, and so does its namespace
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot create a network namespace: %v", err))
	}
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}
}

func TestWatchReportsGainedAndLostAddresses(t *testing.T) {
	lo := enterNewNetwork(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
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

func TestWatchContinuesAfterTheKernelHasDroppedNotifications(t *testing.T) {
	lo := enterNewNetwork(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	address, _ := netlink.ParseAddr("192.0.2.127/32")
	calls := 0
	err := Watch(ctx, func() {
		calls++
		switch calls {
		case 1:
			// A socket's default buffer has room for a few hundred notifications.
			for range 1000 {
				if err := errors.Join(netlink.AddrAdd(lo, address), netlink.AddrDel(lo, address)); err != nil {
					t.Fatal(err)
				}
			}
		case 3:
			cancel()
		}
	})
	if err != nil || calls != 3 {
		t.Errorf("%d calls and the error %v, want 3 and nil", calls, err)
	}
}
