package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

func (a *Agent) buildSession(context.Context) error {
	cfg := session.Config{
		Node: a.cfg.Node, Incarnation: a.lease.Incarnation(), Version: version.Version,
		NodeInfo: a.nodeInfoFunc(), NodeInfoChanged: a.infoChanged,
		Locator: a.cert.locator, Connected: a.followAddress,
		AddressLost: a.address.lost, Dial: a.dialSession, Welcomed: a.welcomed, Services: a.services.update,
		GossipRun: a.gossip.runToConfirm, GossipInvited: a.gossip.invited,
		RevokedUsers: func(r identity.Revocations) { a.cert.revokedUsers.Store(&r) },
	}
	if !a.cfg.NoChecks {
		cfg.Vote = a.voter.Serve
	}
	if a.closer != nil {
		cfg.DeadEndpoints = a.closer.Announce
	}
	if a.podNet != nil {
		cfg.Network = a.updateNetwork
		cfg.TestTunnel = a.podNet.TestTunnel
		a.gossip.pingPods = a.podNet.PingPods
	}
	a.session = session.New(cfg, session.Deps{
		Lease: a.lease, Pods: leasedPods{a.runner, a.lease}, Access: a.runner, Probes: a.probing, Results: a.results,
		Events: a.events, Usage: a.usage, Images: a.runtime.Images(), StandbyImages: a.standby.Set, Witness: a.gossip, Log: a.log,
	})
	return a.registerMetrics()
}

// dialSession is like dialCoordinator. If lastErr shows that the node was deleted from the cluster,
// dialSession first calls leaveCluster.
func (a *Agent) dialSession(ctx context.Context, lastErr error) (locator.Conn, error) {
	if reason.Of(lastErr) == reason.Revoked {
		if err := a.leaveCluster(ctx); err != nil {
			return nil, err
		}
	}
	return a.dialCoordinator(ctx, lastErr)
}

// dialCoordinator connects to a coordinator. If the agent's certificate is expired or revoked, it
// replaces the certificate first.
// lastErr is the error that ended the previous session.
func (a *Agent) dialCoordinator(ctx context.Context, lastErr error) (locator.Conn, error) {
	if reason.Of(lastErr) == reason.Revoked {
		a.voter.Clear()
	}
	if err := a.cert.replace(ctx, lastErr); err != nil {
		return nil, err
	}
	return session.Connect(ctx, a.cert.locator, lastErr)
}

// welcomed is called when a coordinator accepts a session.
func (a *Agent) welcomed(w session.Welcome) {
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

// coordinatorsFile is the file in the data directory that has the learned addresses of the
// coordinators, one per line.
const coordinatorsFile = "coordinators"

// newLocator returns a locator that saves the coordinators' addresses on disk. After a restart, the
// agent can then find the cluster even if all coordinators in --join are gone.
//
// The parameter names is the agent's DNS cache. newLocator makes it keep the host names of the
// coordinators and of --advertise.
func newLocator(cfg *Config, dir string, names *dnscache.Cache, dial func(address string) (locator.Conn, error)) *locator.Locator {
	path := filepath.Join(dir, coordinatorsFile)
	// If the file can't be read, the agent starts with the addresses in --join.
	saved, _ := os.ReadFile(path)
	learned := strings.Fields(string(saved))
	given := append([]string{cfg.Advertise}, cfg.Join...)
	names.Set(slices.Concat(given, learned)...)
	return locator.New(locator.Config{
		Given: cfg.Join, Learned: learned, LeaderOnly: !cfg.Outpost, Dial: dial,
		Save: func(addresses []string) {
			names.Set(slices.Concat(given, addresses)...)
			if err := atomicfile.Write(path, []byte(strings.Join(addresses, "\n")+"\n"), 0o600); err != nil {
				cfg.Log.Warn("cannot save the addresses of the coordinators", "err", err)
			}
		},
	})
}

// dial connects to a coordinator with the node's certificate.
func (c *certificate) dial(address string) (locator.Conn, error) {
	// Build a new TLS config each time. Its server name (SNI) is derived from the agent's
	// certificate, which can change.
	creds := credentials.NewTLS(c.noticeRotation(identity.AgentTLS(&c.holder, c.creds.Load().Roots()...)))
	return grpc.NewClient("passthrough:///"+address, append(session.DialOptions(c.cfg.Outpost), grpc.WithTransportCredentials(creds))...)
}

// dialCurrent connects to the session's coordinator, for a call outside the session.
func (c *certificate) dialCurrent(context.Context) (locator.Conn, error) {
	return c.dial(c.locator.Current())
}

// leasedPods wraps a runner.Runner. A fenced pod must never run twice, so it may start only with a
// deadline from the node's lease.
// leasedPods therefore registers such pods with the lease before it passes them to the Runner.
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
