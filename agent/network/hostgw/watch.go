package hostgw

import (
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/wake"
)

// changeTracker records whether netlink events have arrived since the last reconcile.
type changeTracker struct {
	mu sync.Mutex
	// changed is initially true, which forces the first reconcile.
	changed bool
	// urgent is signalled if Run should reconcile without waiting for the next periodic check.
	urgent chan struct{}
}

func newChangeTracker() *changeTracker {
	return &changeTracker{changed: true, urgent: make(chan struct{}, 1)}
}

func (s *changeTracker) mark(urgent bool) {
	s.mu.Lock()
	s.changed = true
	s.mu.Unlock()
	if urgent {
		wake.Notify(s.urgent)
	}
}

// take reports whether anything may have changed, and resets the flag.
func (s *changeTracker) take() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.changed
	s.changed = false
	return was
}

// watch receives netlink events until ctx is done. Most events wake Run immediately. Events about
// pod links and nftables are very frequent, so they do not wake Run. Run handles them at its next
// periodic check, within checkInterval.
func (n *Network) watch(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		n.subscribe(ctx, unix.NETLINK_ROUTE, n.onRouteEvent,
			unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_NEIGH)
	})
	wg.Go(func() { n.subscribe(ctx, unix.NETLINK_NETFILTER, n.onTableEvent, unix.NFNLGRP_NFTABLES) })
}

func (n *Network) onRouteEvent(m *syscall.NetlinkMessage) {
	switch m.Header.Type {
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		// ARP changes the entries of other links all the time.
		entry, err := netlink.NeighDeserialize(m.Data)
		if err == nil && entry.LinkIndex == int(n.kernel.tunnelIndex.Load()) {
			n.changes.mark(true)
		}
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		isPodLink := strings.HasPrefix(linkName(m.Data), n.names.podLinkPrefix)
		n.changes.mark(!isPodLink)
	default:
		n.changes.mark(true)
	}
}

// onTableEvent wakes Run only if a table was deleted. The reload of a firewall may delete all
// tables, and the filters with them.
func (n *Network) onTableEvent(m *syscall.NetlinkMessage) {
	n.changes.mark(m.Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_DELTABLE)
}

// linkName returns the interface name in a link message, or "" if it has none.
func linkName(data []byte) string {
	if len(data) < unix.SizeofIfInfomsg {
		return ""
	}
	attrs, err := nl.ParseRouteAttr(data[unix.SizeofIfInfomsg:])
	if err != nil {
		return ""
	}
	for _, a := range attrs {
		if a.Attr.Type == unix.IFLA_IFNAME {
			return strings.TrimRight(string(a.Value), "\x00")
		}
	}
	return ""
}

// subscribe listens to multicast groups of a netlink protocol, and reconnects after errors.
func (n *Network) subscribe(ctx context.Context, protocol int, onEvent func(*syscall.NetlinkMessage), groups ...uint) {
	for ctx.Err() == nil {
		s, err := nl.SubscribeAt(n.kernel.ns, netns.None(), protocol, groups...)
		if err == nil {
			stop := context.AfterFunc(ctx, s.Close)
			err = n.listen(s, onEvent)
			if stop() {
				s.Close()
			}
		}
		if ctx.Err() != nil {
			return
		}
		n.log.Warn("cannot watch netlink events", "protocol", protocol, "err", err)
		if wake.Sleep(ctx, checkInterval) {
			n.changes.mark(true)
		}
	}
}

func (n *Network) listen(s *nl.NetlinkSocket, onEvent func(*syscall.NetlinkMessage)) error {
	n.changes.mark(true) // reconcile now, in case something changed before this socket was opened
	for {
		messages, _, err := s.Receive()
		switch {
		case errors.Is(err, unix.ENOBUFS):
			n.changes.mark(true) // the kernel has dropped events
		case err != nil:
			return err
		}
		for i := range messages {
			onEvent(&messages[i])
		}
	}
}
