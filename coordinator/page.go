package coordinator

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/musterhq/muster/coordinator/trust/pageviewer"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// pageInterval is the time between two looks at the page's client config. It is short, because
	// "muster init" waits for the next one.
	pageInterval = 2 * time.Second
	// pageTimeout limits one update of the page's entry in the list of users.
	pageTimeout = 5 * time.Second
)

// startPageViewer updates Config.PageConfig once, and then keeps it valid in the background. A
// failure never stops the coordinator.
func (r *run) startPageViewer() {
	if r.cfg.PageConfig == "" {
		return
	}
	authority := r.authority.With(r.db, r.isCoordinator)
	file := pageviewer.File{Path: r.cfg.PageConfig, Coordinator: r.cfg.Name, Authority: authority, Users: r.users}
	failing := false
	update := func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, pageTimeout)
		defer cancel()
		err := file.Update(ctx, r.localAddress(), r.peers.Addresses())
		if err != nil && !failing {
			r.log.Warn("cannot renew the page's credentials", "err", err)
		}
		failing = err != nil
	}
	update(r.starting)
	r.spawn(func(ctx context.Context) error {
		for {
			if !wake.Sleep(ctx, pageInterval) {
				return nil
			}
			update(ctx)
		}
	})
}

// localAddress returns HOST:PORT of the API for a client on this machine. It prefers loopback,
// which still works after the machine's address has changed.
func (r *run) localAddress() string {
	address := r.apiListener.Addr().(*net.TCPAddr)
	if address.IP.IsUnspecified() {
		return net.JoinHostPort("127.0.0.1", strconv.Itoa(address.Port))
	}
	return address.String()
}
