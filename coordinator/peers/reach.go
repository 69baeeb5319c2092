package peers

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/musterhq/muster/coordinator/trust"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
)

// reachTimeout limits the test of a joining coordinator's address. TCP sends three SYNs in that
// time.
const reachTimeout = 4 * time.Second

// ErrUnreachable means that the leader can't connect to a joining coordinator yet. That coordinator
// may try again.
var ErrUnreachable = errors.New("not reachable yet")

// ReachJoining fails unless a joining coordinator listens at HOST:PORT. It takes at most 4 s.
//
// Such a coordinator has no certificate yet, and closes each connection at once. A server that
// waits for a request is another one, for example a machine with the same private address in the
// leader's own network.
func ReachJoining(ctx context.Context, address string) error {
	deadline := time.Now().Add(reachTimeout)
	conn, err := (&net.Dialer{Deadline: deadline}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return errors.New("another server answers there")
	}
	return nil
}

// reach fails if the leader can't connect to a joining coordinator. Such a member would never get a
// vote.
func (f *Followers) reach(ctx context.Context, req *peerv1.JoinRequest) error {
	if err := checkAddress(req.GetAddress(), f.cfg.Address); err != nil {
		return err
	}
	err := f.termDeps.Reach(ctx, req.GetAddress())
	if err == nil {
		return nil
	}
	// A new host name may not resolve yet, and the network of a new pod may not be ready. In other
	// cases, a person must act.
	kind := ErrRefused
	if _, notIP := netip.ParseAddrPort(req.GetAddress()); notIP != nil || req.GetReplace() {
		kind = ErrUnreachable
	}
	host, port, _ := net.SplitHostPort(req.GetAddress()) // checkAddress has validated it
	source := trust.CallerIP(ctx)
	remedy := "allow TCP port " + port + " from the other coordinators"
	if source != host {
		remedy = "pass --advertise " + source + " if that is this machine, or " + remedy
	}
	// The cause is not wrapped, because the API would report a timeout of the dial as a timeout of
	// the whole call.
	return fmt.Errorf("%w: the leader can't connect to %s (%s), and the request came from %s: %s",
		kind, req.GetAddress(), err.Error(), source, remedy)
}
