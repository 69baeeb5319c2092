package localaddr

import (
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Watch calls changed once when it has begun to watch, and then whenever this machine may have
// gained or lost an address. It blocks until ctx ends, and then returns nil. It fails if the
// kernel's notifications can't be received.
func Watch(ctx context.Context, changed func()) error {
	socket, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
	if err != nil {
		return fmt.Errorf("subscribe to address changes: %w", err)
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, socket.Close)()
	for {
		changed()
		_, _, err := socket.Receive()
		if ctx.Err() != nil {
			return nil
		}
		// ENOBUFS means that the kernel has dropped notifications, so it counts as a change.
		if err != nil && !errors.Is(err, unix.ENOBUFS) {
			return fmt.Errorf("receive address changes: %w", err)
		}
	}
}
