// Package agentapi implements AgentService, the coordinator's side of agent sessions. It sends each
// agent its pods and the objects that these pods need. From the agents, it receives statuses, probe
// results, events and lease renewals. The decisions are made elsewhere: package lease grants
// leases, and package leader chooses the node for each pod.
//
// session.go handles a session from the Hello message to its end. assignments.go sends pods,
// status.go stores their statuses, and verdicts.go stores the verdicts of their probes. requests.go
// relays logs, exec and port-forward. oldbindings.go records that a pod's earlier instance has
// stopped, which allows a waiting fenced pod to start. accounts.go limits the traffic of outposts,
// and closes connections with a revoked certificate.
//
// renew.go handles lease renewals. In a large fleet, most of them come in batches from the
// followers.
//
// [Dispatch.Ask] sends a request to an agent, for example for logs. The agent responds by calling
// Answer, or Interact if data flows in both directions. Join and RotateCertificate give agents
// their certificates.
//
// # Reconnecting agents
//
// After a restart or a leader change, all agents reconnect at once. They must not delay users or
// Raft: 5,000 TLS handshakes once delayed "muster status" by 5 s. Three parts prevent this:
//   - [Handshakes] lets only 64 agents perform a TLS handshake at a time. Other clients do not
//     wait. An agent identifies itself by the TLS server name "agents.muster", which grants no
//     rights. One limit for all callers was tried, and no client got its response sooner. Decision
//     48 describes the protection against peers that imitate the name.
//   - [Gate] gives the messages of agents a lower priority than other traffic.
//   - [Dispatch.ResumeLease] renews the leases of returning agents at once, and lets only a few of
//     them do a full sync at a time.
//     The others report their probe verdicts while they wait (waiting.go).
package agentapi

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// Config contains the cluster settings that agents receive.
type Config struct {
	// Owner identifies the current term, which is one period of a coordinator's leadership.
	Owner string
	// ClusterID identifies the cluster.
	ClusterID string
	// Generation increases with each restore from a snapshot.
	Generation int64
	// Version is the coordinator's version.
	Version string
	// PodCIDR is the pool from which nodes get their pod CIDRs.
	PodCIDR netip.Prefix
	// AllowProbeHosts lists the networks that probes may connect to, in addition to their own pod.
	AllowProbeHosts []netip.Prefix
	// ServiceCIDR is the network of cluster IPs.
	ServiceCIDR netip.Prefix
	// GossipKey encrypts gossip messages. NextGossipKey is the key that will replace it, and is nil
	// except during a key rotation.
	GossipKey, NextGossipKey []byte
	// GossipSeeds returns the HOST:PORT addresses at which agents can join the gossip.
	GossipSeeds func() []string
	// InviteToGossip is called for each lease renewal, and its result is sent to the agent. See
	// membership.Membership.Invite. It may be nil.
	InviteToGossip func(node, run string) (address string)
	// Coordinators returns the API addresses of all coordinators. It may be nil.
	Coordinators func() []string
	// Address is this coordinator's element in the result of Coordinators.
	Address string
	// ForwardRenewalsFrom is the number of nodes from which agents renew their leases through
	// followers.
	ForwardRenewalsFrom int
	// RevokedUsers returns the revoked certificates of users, and the revision of that list. It may
	// be nil.
	RevokedUsers func() (identity.Revocations, int64)
}

// Leases grants node leases. See lease.Leases for the methods.
type Leases interface {
	Open(ctx context.Context, h lease.Hello) (lease.Opened, error)
	Renew(node string, session int64, synced bool, maxRemaining time.Duration) (lease.Ack, error)
	Resume(h lease.Hello) (lease.Ack, error)
	ResumeForwarded(h lease.Hello) (lease.Ack, error)
	RecordRoundTrip(node string, roundTrip time.Duration)
	Extending() bool
	Closed(node string, session int64)
	Revision(node string, session int64) (int64, bool)
	Bye(node string, session int64, restart time.Duration)
}

// Authority issues and checks node certificates.
type Authority interface {
	// Join redeems a join token and signs the node's certificate request. cert and ca are
	// DER-encoded.
	Join(ctx context.Context, tokenID, secret, node string, role identity.Role, csr []byte) (cert, ca []byte, err error)
	// Rejoin is like Join, for a machine whose certificate was revoked.
	Rejoin(ctx context.Context, tokenID, secret, node string, role identity.Role, csr []byte) (cert, ca []byte, err error)
	// Readmit issues a new certificate to a node that has joined before. The node must prove that
	// it has the private key of its last certificate.
	Readmit(ctx context.Context, node string, last, csr []byte) (cert, ca []byte, err error)
	// TokenLabels returns the labels of the token with which an outpost has joined.
	TokenLabels(ctx context.Context, node string) (map[string]string, error)
	// Rotate issues a new certificate to the calling node.
	Rotate(ctx context.Context, csr []byte) (cert, ca []byte, err error)
	// Review validates a bearer token that a node has received. The caller must be a node, and the
	// token must have the role "viewer".
	Review(ctx context.Context, token string) error
	// Caller returns the node name in the caller's certificate. It fails if the certificate is
	// revoked.
	Caller(ctx context.Context) (node string, err error)
}

// Events queues events for the store.
type Events interface {
	Write(events ...spec.Event) (dropped int)
}

// Deps contains the dependencies of a Dispatch.
type Deps struct {
	Store     store.Store
	Cache     *store.Cache
	Leases    Leases
	Probes    *probes.Table
	Usage     *usage.Table
	Endpoints *endpoints.Table
	Events    Events
	Authority Authority
	// Sessions keeps track of the open sessions. If it is nil, New creates it.
	Sessions *Sessions
	// Restored decides which pods may be sent to agents after a snapshot was restored. The bindings
	// in the snapshot may be out of date. Restored may be nil.
	Restored *restore.Recovery
	// PodNetwork returns the state of the pod network. Call Sessions.WakeAll when it returns
	// another pointer.
	PodNetwork func() *netmode.State
	// Restarts is the restart limiter.
	Restarts RestartLimiter
	// StandbyImages returns the images that a node should pull in advance. It may be nil. Call
	// Sessions.Wake when its result changes.
	StandbyImages func(node string) []spec.StandbyImage
	// Departures returns the pods that have left failed nodes. It may be nil. Call Sessions.WakeAll
	// when it has new records.
	Departures func() departure.Log
	// NetworkReport returns the response of GetNetworkReport for a node.
	NetworkReport func(node string) *agentv1.GetNetworkReportResponse
	// Delivered is called when a session has sent a pod with this epoch to the agent for the first
	// time. It must not block.
	Delivered func(uid string, epoch int64)
	// Suspected is called when the node reporter says that the node suspect has not answered its
	// gossip probes. It must not block, and may be nil.
	Suspected func(reporter, suspect string)
	Log       *slog.Logger
}

// Dispatch is the coordinator's side of all sessions. It serves AgentService and LeaseService of
// muster.agent.v1.
type Dispatch struct {
	agentv1.UnimplementedAgentServiceServer
	agentv1.UnimplementedLeaseServiceServer

	cfg      Config
	deps     Deps
	requests *requestTable
	// invalid limits the rate of log lines about invalid reports.
	invalid telemetry.LineLimiter
	// origin is a hash of the cluster ID, the version and the restore generation. It is mixed into
	// the digests with which an agent says what it already has. The same revision or route can mean
	// something else in another cluster, in another version or after a restore. The digests must
	// differ in these cases.
	origin  int64
	network routeCache
	// services has the latest *serviceRoute of each Service.
	services sync.Map
	released atomic.Pointer[releasedVolumes]

	// Sessions.mu also guards the fields from byNode to indexAdvanced.
	*Sessions
	byNode map[string]map[spec.ObjectName]bool // names of the pods that are bound to each node
	bound  map[spec.ObjectName]string          // node to which each pod is bound
	pods   map[string]*spec.Pod                // by UID
	uids   map[spec.ObjectName]string
	// routes contains the address and pod network mode of each node, by node name.
	routes map[string]routeInfo
	// indexed is the store revision up to which the maps above are current.
	indexed int64
	// indexAdvanced is closed and replaced whenever d.indexed is updated.
	indexAdvanced chan struct{}
	statuses      *statusQueues
	// opening limits how many sessions are being opened concurrently.
	opening slots
	turns   *turns
}

// New returns a Dispatch. Sessions make progress only while Run is running.
func New(cfg Config, deps Deps) *Dispatch {
	return &Dispatch{
		cfg: cfg, deps: deps, requests: newRequestTable(),
		origin:        int64(wire.Digest(cfg.ClusterID+cfg.Version, cfg.Generation)), //nolint:gosec // only the bits matter
		Sessions:      cmp.Or(deps.Sessions, NewSessions()),
		byNode:        map[string]map[spec.ObjectName]bool{},
		bound:         map[spec.ObjectName]string{},
		pods:          map[string]*spec.Pod{},
		uids:          map[spec.ObjectName]string{},
		routes:        map[string]routeInfo{},
		indexAdvanced: make(chan struct{}),
		statuses:      newStatusQueues(),
		opening:       make(slots, maxOpening),
		turns:         newTurns(),
	}
}

// Run tracks the changes in the store and writes the statuses and verdicts that agents report. When
// ctx is canceled, it closes all sessions and returns.
func (d *Dispatch) Run(ctx context.Context) error {
	var writers sync.WaitGroup
	for _, q := range d.statuses.queues {
		writers.Go(func() { d.writeStatuses(ctx, q) })
	}
	d.deps.Cache.Follow(ctx, d.rebuild, d.apply)
	writers.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.sessions {
		s.cancel(errStopping)
	}
	return nil
}

// rebuild recomputes the indexes of pods and nodes, and the list of probes in Deps.Probes, from a
// snapshot of the store.
func (d *Dispatch) rebuild(v *store.View) {
	var declaring sync.WaitGroup
	declaring.Go(func() { d.declareAllProbes(v) })
	d.index(v)
	declaring.Wait()
	d.turns.indexed.Store(true)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.indexedLocked(v.Revision())
}

func (d *Dispatch) index(v *store.View) {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.byNode)
	clear(d.routes)
	d.bound = make(map[spec.ObjectName]string, v.Len(store.Bindings))
	d.pods = make(map[string]*spec.Pod, v.Len(store.Pods))
	d.uids = make(map[spec.ObjectName]string, v.Len(store.Pods))
	for pod := range store.AllOf[*spec.Pod](v, store.Pods) {
		d.pods[pod.UID], d.uids[pod.Key()] = pod, pod.UID
	}
	d.released.Store(releasedIn(v))
	for rec := range v.All(store.NodeInfo) {
		d.routeChangedLocked(rec.Key.Name, rec)
	}
	for rec := range v.All(store.Bindings) {
		d.bindLocked(rec.Key.ObjectName(), rec.Value.(*spec.Binding).Node)
	}
	d.network.outdated.Store(true)
	for _, s := range d.sessions {
		d.updateStaleLocked(s.node)
		s.wake()
	}
	for node := range d.waiting {
		d.updateStaleLocked(node)
	}
}

// declareAllProbes adds the probes of all bound pods to Deps.Probes, and removes those of other
// pods. The API can then list probes before agents reconnect.
func (d *Dispatch) declareAllProbes(v *store.View) {
	names := make([]spec.ObjectName, 0, v.Len(store.Bindings))
	for rec := range v.All(store.Bindings) {
		names = append(names, rec.Key.ObjectName())
	}
	uids := make([]string, len(names))
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for from := 0; from < len(names); from += declareBatch {
		g.Go(func() error {
			for i := from; i < min(from+declareBatch, len(names)); i++ {
				uids[i] = d.declareIfRunning(v, names[i])
			}
			return nil
		})
	}
	_ = g.Wait() // the goroutines never fail
	bound := make(map[string]bool, len(uids))
	for _, uid := range uids {
		bound[uid] = true
	}
	d.deps.Probes.Keep(func(uid string) bool { return bound[uid] }, v.Revision())
}

// declareBatch is the number of pods per goroutine in declareAllProbes.
const declareBatch = 1000

// declareIfRunning declares the probes of the named pod and returns its UID. It returns "" if the
// pod is unbound or stopped.
func (d *Dispatch) declareIfRunning(v *store.View, name spec.ObjectName) string {
	p, ok := fleet.LookupPod(v, name)
	if !ok || p.Binding == nil || p.Stopped() {
		return ""
	}
	if p.Current() == nil || p.Stop != nil || p.Deleting() {
		d.turns.awaited.Store(p.Node(), nil)
	}
	d.declare(&p)
	return p.UID
}

// declare adds the probes of a bound pod to Deps.Probes, with their stored verdicts.
func (d *Dispatch) declare(p *fleet.Pod) {
	d.deps.Probes.Declare(p.UID, p.Key(), p.Node(), p.Epoch, probes.Declared(p.Pod, p.Epoch, d.deps.Probes.Changes(d.deps.Cache, p.Pod)))
}

// shouldRun reports whether a bound pod should be sent to its node. A stopped pod is never sent. A
// pod that was restored from a snapshot waits until its node confirms that it still has the pod.
func (d *Dispatch) shouldRun(v *store.View, p *fleet.Pod) bool {
	return !p.Stopped() && (d.deps.Restored == nil || d.deps.Restored.MayAssign(v, p))
}

func (d *Dispatch) indexedLocked(revision int64) {
	d.indexed = max(d.indexed, revision)
	close(d.indexAdvanced)
	d.indexAdvanced = make(chan struct{})
}

// Wait blocks until Run has processed everything that is now in the store's cache. It fails only if
// ctx is canceled.
func (d *Dispatch) Wait(ctx context.Context) error {
	return d.waitIndexed(ctx, d.deps.Cache.View().Revision())
}

// waitIndexed blocks until Run has processed all store changes up to the revision.
func (d *Dispatch) waitIndexed(ctx context.Context, revision int64) error {
	for {
		d.mu.Lock()
		done := d.indexed >= revision
		moved := d.indexAdvanced
		d.mu.Unlock()
		if done {
			return nil
		}
		if !wake.Wait(ctx, moved) {
			return context.Cause(ctx)
		}
	}
}

func (d *Dispatch) bindLocked(name spec.ObjectName, node string) {
	if old, ok := d.bound[name]; ok {
		delete(d.byNode[old], name)
		if len(d.byNode[old]) == 0 {
			delete(d.byNode, old)
			if _, exists := d.routes[old]; !exists {
				d.turns.awaited.Delete(old)
			}
		}
		delete(d.bound, name)
		d.wakeLocked(old)
	}
	if node == "" {
		return
	}
	if d.byNode[node] == nil {
		d.byNode[node] = map[spec.ObjectName]bool{}
	}
	d.byNode[node][name] = true
	d.bound[name] = node
	d.wakeLocked(node)
}

// apply updates d's indexes of pods and nodes, and wakes the sessions that the changes affect.
func (d *Dispatch) apply(changes store.Changes) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.ContainsFunc(changes.Changes, changesRelease) {
		d.released.Store(releasedIn(d.deps.Cache.View()))
		for node := range *d.released.Load() {
			d.wakeLocked(node)
		}
	}
	for _, c := range changes.Changes {
		name := c.Key.ObjectName()
		if c.Key.Family == store.Pods || c.Key.Family == store.Stops {
			d.turns.awaited.Store(d.bound[name], nil)
		}
		switch c.Key.Family {
		case store.Claims: // the size may have changed
			d.wakeClaimUsersLocked(name)
		case store.Bindings:
			node := ""
			if c.Record != nil {
				node = c.Record.Value.(*spec.Binding).Node
				d.declareIfRunning(d.deps.Cache.View(), name)
			} else {
				d.deps.Probes.Forget(d.uids[name], c.Revision)
			}
			d.bindLocked(name, node)
		case store.Pods:
			was := d.uids[name]
			uid := ""
			delete(d.pods, was)
			delete(d.uids, name)
			if c.Record != nil {
				pod := c.Record.Value.(*spec.Pod)
				uid = pod.UID
				d.pods[uid] = pod
				d.uids[name] = uid
			}
			if uid != was {
				d.deps.Probes.Forget(was, c.Revision)
			}
			d.wakeLocked(d.bound[name])
		case store.PodStatuses:
			if c.Record == nil {
				d.wakeLocked(d.bound[name])
			} else if r := c.Record.Value.(*spec.ReportedStatus); r.Stopped { // other status changes do not affect assignments
				d.deps.Probes.Forget(r.UID, r.Epoch)
				d.wakeLocked(d.bound[name])
			}
		case store.Probes:
			if c.Record != nil {
				d.deps.Probes.ShareCauses(c.Record.Value.(*spec.ProbeRecord))
			}
		case store.NodeStatus:
			d.updateStaleLocked(c.Key.Name)
		case store.Config:
			// Some assignments are delayed after a snapshot restore. The sessions may now be able
			// to send them.
			if c.Key == restore.Key {
				for _, s := range d.sessions {
					s.wake()
				}
			}
			if node, ok := trust.NodeOf(c.Key); ok && d.sessions[node] != nil {
				s := d.sessions[node]
				if _, err := d.deps.Authority.Caller(s.ctx); err != nil {
					s.cancel(err)
				}
			}
		case store.ConfigMaps, store.Secrets, store.ServiceAccounts:
			for _, s := range d.sessions {
				s.wake() // each session checks whether its pods use the object
			}
		case store.NodeNetworks, store.NodeInfo:
			if c.Key.Family == store.NodeInfo && !d.routeChangedLocked(c.Key.Name, c.Record) {
				continue
			}
			d.network.outdated.Store(true)
			for _, s := range d.sessions {
				if s.inNetwork {
					s.wake()
				}
			}
		default:
			if fleet.IsPodRecord(c.Key) {
				d.wakeLocked(d.bound[name])
			}
		}
	}
	d.indexedLocked(changes.Revision)
}

// nameOf returns the name of the pod with the given UID. If the UID is not in d.pods yet, it scans
// all pods in the store's cache.
func (d *Dispatch) nameOf(uid string) (spec.ObjectName, bool) {
	d.mu.Lock()
	known, ok := d.pods[uid]
	d.mu.Unlock()
	if ok {
		return known.Key(), true
	}
	for rec := range d.deps.Cache.View().All(store.Pods) {
		if pod := rec.Value.(*spec.Pod); pod.UID == uid {
			return pod.Key(), true
		}
	}
	return spec.ObjectName{}, false
}

// Join implements AgentService.
func (d *Dispatch) Join(ctx context.Context, req *agentv1.JoinRequest) (resp *agentv1.JoinResponse, err error) {
	var cert, ca []byte
	if last := req.GetCertificate(); len(last) > 0 {
		cert, ca, err = d.deps.Authority.Readmit(ctx, req.GetNode(), last, req.GetCsr())
	} else {
		role := identity.RoleNode
		if req.GetOutpost() {
			role = identity.RoleOutpost
		} else if !d.deps.PodNetwork().Admits(spec.Capability(req.GetCapability())) {
			return nil, errTooOld
		}
		join := d.deps.Authority.Join
		if req.GetRevoked() {
			join = d.deps.Authority.Rejoin
		}
		cert, ca, err = join(ctx, req.GetTokenId(), req.GetSecret(), req.GetNode(), role, req.GetCsr())
	}
	if err != nil {
		return nil, fmt.Errorf("node %s: join: %w", req.GetNode(), err)
	}
	d.deps.Log.Info("node joined", "node", req.GetNode())
	return &agentv1.JoinResponse{Certificate: cert, Ca: ca}, nil
}

// GetNetworkReport implements AgentService.
func (d *Dispatch) GetNetworkReport(ctx context.Context, _ *agentv1.GetNetworkReportRequest) (*agentv1.GetNetworkReportResponse, error) {
	node, err := d.deps.Authority.Caller(ctx)
	if err != nil {
		return nil, err
	}
	return d.deps.NetworkReport(node), nil
}

// ReviewToken implements AgentService.
func (d *Dispatch) ReviewToken(ctx context.Context, req *agentv1.ReviewTokenRequest) (*agentv1.ReviewTokenResponse, error) {
	return &agentv1.ReviewTokenResponse{}, d.deps.Authority.Review(ctx, req.GetToken())
}

// RotateCertificate implements AgentService.
func (d *Dispatch) RotateCertificate(ctx context.Context,
	req *agentv1.RotateCertificateRequest) (*agentv1.RotateCertificateResponse, error) {
	cert, ca, err := d.deps.Authority.Rotate(ctx, req.GetCsr())
	if err != nil {
		return nil, fmt.Errorf("rotate certificate: %w", err)
	}
	return &agentv1.RotateCertificateResponse{Certificate: cert, Ca: ca}, nil
}
