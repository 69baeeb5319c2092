package coordinator

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/checks/ping"
	"github.com/musterhq/muster/coordinator/election"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/sys/connlimit"
	"github.com/musterhq/muster/internal/sys/localaddr"
)

// listenForPings opens the port for pings (the requests with which jobs report to push checks), if
// the port is configured. Until servePings runs, new connections wait in the kernel's backlog.
func (r *run) listenForPings() (err error) {
	if r.cfg.PingListen == "" {
		return nil
	}
	if r.pingListener, err = net.Listen("tcp", r.cfg.PingListen); err != nil {
		return fmt.Errorf("--ping-listen: %w", err)
	}
	r.onExit(func() { r.pingListener.Close() })
	address := r.pingListener.Addr().(*net.TCPAddr)
	r.cfg.PingListen = withPort(r.cfg.PingListen, address.String())
	r.addresses.Ping = address.String()
	if address.IP.IsUnspecified() {
		r.addresses.Ping = withPort(r.addresses.Listen, address.String())
	}
	return localaddr.Announce(localaddr.Ports(address.String()), r.onExit)
}

// servePings starts the server for pings (the requests with which jobs report to push checks),
// if their port is configured. It does not wait for a quorum.
func (r *run) servePings() error {
	if r.pingListener == nil {
		return nil
	}
	deps := ping.Deps{Cache: r.cache, Send: r.sendPing, Contact: r.leaderContact, Log: r.log}
	// If there are several coordinators, tell the ping server when this coordinator stopped. Pings
	// that jobs sent to it after that time may have been lost. A lone coordinator does not need
	// this, because it records its downtime when it becomes the leader again.
	if r.several {
		deps.Stopped = r.lastAlive
	}
	l := (&connlimit.Limit{Total: ping.MaxConnections, PerConn: 1}).Listener(r.pingListener)
	if r.cfg.PingTLS != nil {
		l = tls.NewListener(l, r.cfg.PingTLS)
	}
	r.spawn(func(ctx context.Context) error { return ping.New(deps).Run(ctx, l) })
	return nil
}

// leaderContact implements ping.Deps.Contact.
func (r *run) leaderContact() time.Time {
	last, _ := r.peers.Contact()
	return last
}

// sendPing implements ping.Deps.Send.
func (r *run) sendPing(ctx context.Context, req *musterv1.PingCheckRequest) error {
	if t := r.term.Load(); t != nil {
		if err := t.checks.Ping(ctx, req); err != nil {
			return api.Status(err).Err()
		}
		return nil
	}
	leader, _ := r.peers.Leader()
	if leader == nil || leader.Self {
		return election.ErrNotLeader
	}
	conn, err := r.peers.Conn(leader.Address)
	if err == nil {
		_, err = musterv1.NewCheckServiceClient(conn).PingCheck(ctx, req)
	}
	if status.Code(err) == codes.InvalidArgument {
		r.refusedPings.Write(func(leftOut int) { r.log.Warn("the leader has refused a ping", "left_out", leftOut, "err", err) })
	}
	return err
}
