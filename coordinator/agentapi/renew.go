package agentapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
)

// maxDirectSilence is how long after a session's last direct renewal the leader acknowledges
// forwarded ones. A node that reaches only a follower gets no assignments, so it must not stay
// Ready. Agents renew directly every 9 s.
const maxDirectSilence = 10 * time.Second

// renewalOrder keeps the two ways of a session's renewals in order: directly, and through a
// follower. It is safe for concurrent use.
type renewalOrder struct {
	mu sync.Mutex
	// direct and forwarded are the numbers of the last renewal that was accepted on each way.
	direct, forwarded uint64
	// directTime is when the last direct renewal arrived, or zero.
	directTime time.Time
	// usersRevision is the revision of the list of revoked users at that time.
	usersRevision int64
}

// acceptDirect records a direct renewal. It reports whether the same renewal has already come
// through a follower. An agent repeats a renewal if the follower's response is late.
func (o *renewalOrder) acceptDirect(number uint64, usersRevision int64) (repeated bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.direct = number
	o.directTime = time.Now()
	o.usersRevision = usersRevision
	return number > 0 && number == o.forwarded
}

// acceptForwarded reports whether a forwarded renewal counts, and if so records it. A late or
// repeated renewal is no sign of life. Only direct acknowledgements carry the revoked users, so a
// change of that list makes the agent come directly.
func (o *renewalOrder) acceptForwarded(number uint64, usersRevision int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	isNew := number > max(o.direct, o.forwarded)
	sessionWorks := time.Since(o.directTime) <= maxDirectSilence
	if !isNew || !sessionWorks || usersRevision != o.usersRevision {
		return false
	}
	o.forwarded = number
	return true
}

// announced has the values that the acknowledgements on one stream have already carried.
type announced struct {
	coordinators  []string
	forwarding    bool
	spread        time.Duration
	usersRevision int64
}

// Renew implements AgentService. Lease renewals have a separate stream and need no store access, so
// other traffic cannot delay them.
func (d *Dispatch) Renew(stream agentv1.AgentService_RenewServer) error {
	node, err := d.deps.Authority.Caller(stream.Context())
	if err != nil {
		return err
	}
	from := remote(stream.Context())
	var told announced
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		s := d.session(node, r.GetSession())
		if s == nil || s.remote != from {
			return fmt.Errorf("renew session %d of node %s: %w", r.GetSession(), node, lease.ErrSessionStale)
		}
		revoked, usersRevision := d.revokedUsers()
		repeated := s.renewals.acceptDirect(r.GetNumber(), usersRevision)
		ttl, err := d.renewLease(s, r)
		if err != nil {
			return err
		}
		if ttl != nil {
			resp := &agentv1.RenewResponse{Number: r.GetNumber(), Ttl: ttl, GossipInvitation: d.inviteToGossip(node, r)}
			d.announceCluster(resp, &told)
			if usersRevision != told.usersRevision {
				told.usersRevision = usersRevision
				resp.RevokedUsers = revoked
			}
			if err := stream.Send(resp); err != nil {
				return err
			}
		}
		if !repeated {
			d.handleReports(s, r)
		}
	}
}

// renewLease renews the lease of a session, and returns the TTL for the acknowledgement. An error
// ends the session.
//
// The TTL is nil if this coordinator may no longer lead, and so must not acknowledge. The session
// goes on then. Either the leadership ends soon, or a later renewal gets a response.
func (d *Dispatch) renewLease(s *session, r *agentv1.RenewRequest) (*durationpb.Duration, error) {
	ack, err := d.deps.Leases.Renew(s.node, s.number, r.GetSynced(), r.GetLongest().AsDuration())
	if errors.Is(err, lease.ErrUncertain) {
		return nil, nil
	}
	if err != nil {
		s.cancel(fmt.Errorf("%w: %w", errLease, err))
		return nil, fmt.Errorf("renew lease of node %s: %w", s.node, err)
	}
	return durationpb.New(ack.TTL), nil
}

// announceCluster adds to an acknowledgement what has changed about the coordinators and the size
// of the fleet.
func (d *Dispatch) announceCluster(resp *agentv1.RenewResponse, told *announced) {
	view := d.deps.Cache.View()
	if spread := reconnectSpread(view); spread != told.spread {
		told.spread = spread
		resp.MaxReconnectDelay = durationpb.New(spread)
	}
	if d.cfg.Coordinators == nil {
		return
	}
	coordinators := d.cfg.Coordinators()
	coordinatorsChanged := !slices.Equal(coordinators, told.coordinators)
	if coordinatorsChanged {
		told.coordinators = coordinators
		resp.Coordinators = coordinators
	}
	forwarding := len(coordinators) > 1 && view.Len(store.NodeLeases) >= d.cfg.ForwardRenewalsFrom
	switch {
	case forwarding && (coordinatorsChanged || !told.forwarding):
		isLeader := func(address string) bool { return address == d.cfg.Address }
		resp.Followers = &agentv1.Followers{Addresses: slices.DeleteFunc(slices.Clone(coordinators), isLeader)}
	case !forwarding && told.forwarding:
		resp.Followers = &agentv1.Followers{}
	}
	told.forwarding = forwarding
}

func (d *Dispatch) revokedUsers() (revoked identity.Revocations, revision int64) {
	if d.cfg.RevokedUsers == nil {
		return nil, 0
	}
	return d.cfg.RevokedUsers()
}

func (d *Dispatch) inviteToGossip(node string, r *agentv1.RenewRequest) (address string) {
	if d.cfg.InviteToGossip == nil {
		return ""
	}
	return d.cfg.InviteToGossip(node, r.GetGossipRun())
}

// handleReports takes the round trip, the suspect and the probe results that a renewal carries.
func (d *Dispatch) handleReports(s *session, r *agentv1.RenewRequest) {
	if r.GetRoundTrip() != nil {
		d.deps.Leases.RecordRoundTrip(s.node, r.GetRoundTrip().AsDuration())
	}
	if r.GetSuspect() != "" && d.deps.Suspected != nil {
		d.deps.Suspected(s.node, r.GetSuspect())
	}
	if r.GetResults() != nil {
		d.handleResults(s, r.GetResults())
	}
}

// RenewLeases implements LeaseService. It works before Run has built the indexes, and never fails.
// The response to a renewal that does not count has no TTL. The agent then renews directly, and
// learns the reason there.
func (d *Dispatch) RenewLeases(ctx context.Context, req *agentv1.RenewLeasesRequest) (*agentv1.RenewLeasesResponse, error) {
	_, usersRevision := d.revokedUsers()
	// A stopping leader waits until each node has been sent the longer TTL. The followers may be
	// stopping too, and would then drop that acknowledgement. So it must travel directly.
	stopping := d.deps.Leases.Extending()
	responses := make([]*agentv1.ForwardRenewalsResponse, len(req.GetRenewals()))
	for i, forwarded := range req.GetRenewals() {
		resp := &agentv1.ForwardRenewalsResponse{Number: forwarded.GetRenewal().GetNumber()}
		switch {
		case stopping:
		case forwarded.GetResume():
			resp.Ttl = d.resumeForwarded(ctx, forwarded)
		default:
			resp.Ttl, resp.GossipInvitation = d.renewForwarded(forwarded, usersRevision)
		}
		responses[i] = resp
	}
	return &agentv1.RenewLeasesResponse{Responses: responses}, nil
}

// renewForwarded handles a forwarded renewal of an open session. The TTL is nil if the renewal is
// not acknowledged.
func (d *Dispatch) renewForwarded(forwarded *agentv1.ForwardedRenewal, usersRevision int64) (ttl *durationpb.Duration, invitation string) {
	// No session opens before the indexes exist. Building them holds the lock of the sessions, and
	// the resumptions in this batch must not wait for that lock.
	if !d.turns.indexed.Load() {
		return nil, ""
	}
	hello := leaseHello(forwarded.GetHello())
	r := forwarded.GetRenewal()
	s := d.session(hello.Node, hello.Session)
	// A new incarnation of the node may have the session number of the old one. A direct renewal is
	// identified by its connection. A forwarded one needs the incarnation, or the old agent's pods
	// would run on with the new agent's lease.
	if s == nil || s.incarnation != hello.Incarnation {
		return nil, ""
	}
	if !s.renewals.acceptForwarded(r.GetNumber(), usersRevision) {
		return nil, ""
	}
	ttl, err := d.renewLease(s, r)
	if err != nil {
		return nil, ""
	}
	d.handleReports(s, r)
	return ttl, d.inviteToGossip(s.node, r)
}

// resumeForwarded handles the forwarded renewal of an agent that has lost its leader. It returns
// the TTL, or nil if the lease is not resumed.
func (d *Dispatch) resumeForwarded(ctx context.Context, forwarded *agentv1.ForwardedRenewal) *durationpb.Duration {
	hello := forwarded.GetHello()
	// The follower has checked the certificate, but its copy of the store may be old.
	sender := identity.Principal{Kind: identity.KindNode, Role: identity.RoleNode, Name: hello.GetNode()}
	sender.Series = forwarded.GetCertificateSeries()
	node, err := d.deps.Authority.Caller(trust.WithPrincipal(ctx, sender))
	if err != nil || d.checkHello(hello, node) != nil {
		return nil
	}
	ack, err := d.deps.Leases.ResumeForwarded(leaseHello(hello))
	if err != nil {
		return nil
	}
	return durationpb.New(ack.TTL)
}
