package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

func (a *Agent) buildSession(context.Context) error {
	a.dialer = &dialer{join: a.cfg.Join, ca: a.cert.creds.CA, certificate: &a.cert.holder, connected: a.followAddress}
	cfg := session.Config{
		Node: a.cfg.Node, Incarnation: a.lease.Incarnation(), Version: version.Version,
		NodeInfo: a.nodeInfoFunc(), NodeInfoChanged: a.infoChanged,
		Coordinators: len(a.cfg.Join), AddressLost: a.address.lost, Dial: a.dialSession, Welcomed: a.welcomed, Services: a.services.update,
	}
	if !a.cfg.NoChecks {
		cfg.Vote = a.voter.Serve
	}
	if a.podNet != nil {
		cfg.Network = a.updateNetwork
	}
	a.session = session.New(cfg, session.Deps{
		Lease: a.lease, Pods: leasedPods{a.runner, a.lease}, Access: a.runner.Access(), Probes: a.probing, Results: a.results,
		Events: a.events, Usage: a.usage, Images: a.runtime.Images(), Standby: a.standby.Set, Log: a.log,
	})
	return a.registerMetrics()
}

// dialSession is like dialCoordinator. If the node was deleted, it first leaves the cluster's networks.
func (a *Agent) dialSession(ctx context.Context, lastErr error) (*grpc.ClientConn, error) {
	if reason.Of(lastErr) == reason.Revoked {
		a.services.leave()
		if a.podNet != nil {
			a.podNet.Leave()
		}
	}
	return a.dialCoordinator(ctx, lastErr)
}

// dialCoordinator connects to a coordinator. If the agent's certificate is expired or revoked, it replaces the certificate first.
// lastErr is the error that ended the previous session.
func (a *Agent) dialCoordinator(ctx context.Context, lastErr error) (*grpc.ClientConn, error) {
	if reason.Of(lastErr) == reason.Revoked {
		a.voter.Clear()
	}
	if err := a.cert.replace(ctx, lastErr); err != nil {
		return nil, err
	}
	a.dialer.beginSession()
	return a.dialer.connect(a.dialer.connected)
}

// welcomed is called when a coordinator accepts a session.
func (a *Agent) welcomed(w session.Welcome) {
	a.dialer.unconfirmed.Store(false)
	a.gossip.welcomed(w)
	wake.Notify(a.joined)
}

// checkSession is a health check that fails while the agent has no session.
func (a *Agent) checkSession(context.Context) error {
	switch up, err := a.session.Up(); {
	case up:
		return nil
	case err == nil:
		return errors.New("no session with a coordinator yet")
	default:
		return fmt.Errorf("no session with a coordinator: %w", err)
	}
}

// dialer connects to one of the configured coordinators. It switches to the next coordinator only if a session cannot be opened.
type dialer struct {
	join        []string
	ca          *x509.Certificate
	certificate *identity.Holder
	// connected is called with the local address of each session's connection.
	connected   func(netip.Addr)
	current     atomic.Uint32 // the coordinator in use is join[current%len(join)]
	unconfirmed atomic.Bool   // true until a coordinator accepts the latest session
}

// beginSession switches to the next coordinator if the previous session attempt failed.
func (d *dialer) beginSession() {
	if d.unconfirmed.Swap(true) {
		d.current.Add(1)
	}
}

// dial connects to the coordinator for a call outside the session. This connection never updates the node's address, because the
// session may still be using the current address.
func (d *dialer) dial(context.Context) (*grpc.ClientConn, error) { return d.connect(nil) }

func (d *dialer) connect(connected func(netip.Addr)) (*grpc.ClientConn, error) {
	to := d.join[int(d.current.Load())%len(d.join)]
	// Build a new TLS config each time. Its server name (SNI) is derived from the agent's certificate, which can change.
	creds := credentials.NewTLS(identity.AgentTLS(d.ca, d.certificate))
	opts := append(session.DialOptions(len(d.join)), session.WithTCP(connected), grpc.WithTransportCredentials(creds))
	return grpc.NewClient("passthrough:///"+to, opts...)
}

// leasedPods wraps a runner.Runner. It registers fenced pods with the node's lease before the Runner sees them, because they need
// a lease deadline to start.
type leasedPods struct {
	*runner.Runner
	lease *lease.Lease
}

func (p leasedPods) Assign(set runner.Assignments) {
	var fenced, withdrawn []fence.Binding
	for _, a := range set.Assigned {
		if a.Class == spec.Fenced {
			fenced = append(fenced, fence.Binding{UID: a.Pod.UID, Epoch: a.Epoch})
		}
	}
	for _, ref := range set.Removed {
		withdrawn = append(withdrawn, fence.Binding(ref))
	}
	p.lease.Withdraw(set.Session, withdrawn)
	p.lease.Assign(set.Session, set.Full, fenced)
	p.Runner.Assign(set)
}
