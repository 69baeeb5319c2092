// Package membership tracks which agents and coordinators are alive. It wraps the gossip protocol
// of hashicorp/memberlist.
//
// [Membership] joins the cluster (join.go, rejoin.go) and records each member's state (events.go).
// It can also check a node directly, or through another member that acts as a witness (witness.go,
// guard.go). The results are only hints: coordinator/failover decides what happens to pods.
//
// Each member probes one peer every 500 ms with a timeout of 250 ms, and gossips every 100 ms. An
// unresponsive peer is suspected for at least 4 probe intervals, longer in large clusters. All
// traffic is encrypted and labelled with the cluster ID.
// These times apply to near members. The waits for a distant one grow with its round trip
// (distance.go).
//
// # A suspected member is shown as alive
//
// memberlist has no event for suspicion, and its member list does not report that state. So a
// member is Alive, Dead or Left. This does not delay failover. When a lease renewal is late, the
// node's guard is queried, and other nodes test the node. Both happen sooner than gossip suspects
// it. For a node that still renews its lease, agents report the probes that it misses (suspect.go,
// and decision 77). Two ways to detect suspicion were rejected. One is to parse memberlist's log,
// whose format is not an API. The other is a full state exchange with the local member, which costs
// hundreds of kilobytes with 5,000 members.
//
// # The transport is muster's own
//
// memberlist's transport allocates 64 KiB per datagram. With 100 agents on two CPUs, garbage
// collection took a third of the CPU time, and the cluster never settled. transport.go reads
// datagrams into one buffer and copies only the received bytes, which leaves the same CPUs 45%
// idle. A buffer pool would not work, because memberlist does not signal when it has finished with
// a datagram.
package membership

import (
	"bytes"
	"context"
	crand "crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// leaveTimeout is the timeout of each of the two broadcasts that a member sends during a
	// graceful shutdown.
	leaveTimeout = time.Second
	// departedRetention is how long a member stays in the member list after it has died or left.
	departedRetention = time.Hour
	// maxDeparted limits how many members stay in the member list after they have died or left.
	maxDeparted = 10_000
)

// ErrNotMember means that there is no such member.
var ErrNotMember = errors.New("not a member")

// State is a member's liveness according to gossip.
type State string

// The states of a gossip member.
const (
	Alive State = "alive"
	Dead  State = "dead"
	// Left means that the member shut down gracefully.
	Left State = "left"
)

// Role distinguishes agents from coordinators.
type Role string

// The roles of a gossip member.
const (
	Agent       Role = "agent"
	Coordinator Role = "coordinator"
)

// Member describes an agent or coordinator, as this process sees it.
type Member struct {
	// Name is unique in the cluster. An agent uses its node's name.
	Name  string
	State State
	// Address is the member's gossip address, as HOST:PORT.
	Address string
	Meta    Meta
	// Since is the local time at which the member entered this state or restarted.
	Since time.Time
}

// Config configures the local member.
type Config struct {
	// Name is a DNS-1123 subdomain that is unique in the cluster. An agent uses its node's name.
	Name string
	// Cluster is the cluster ID, at most 200 bytes. Messages from other clusters are dropped.
	Cluster string
	// Key encrypts the gossip: 16, 24 or 32 bytes. SetKeys replaces it.
	Key []byte
	// Sockets are the gossip sockets. New takes ownership of them, and closes them if it fails. The
	// sockets are not used if Transport is set.
	Sockets *Sockets
	// Advertise is the IP address or host name at which peers reach this member. A host name is
	// resolved only once. If Advertise is empty, the address of Sockets is used. In that case,
	// Sockets must not be bound to 0.0.0.0 or [::].
	Advertise string
	// Meta is published to the other members. This package sets Meta.Run and Meta.Leaving.
	Meta Meta
	// Seeds, if not nil, returns the HOST:PORT addresses through which this member joins the
	// cluster. It is called at least every 30 s. On an agent, it returns the addresses of the
	// coordinators. On a coordinator, it also returns the addresses of the last known agents,
	// because the agents may not notice that the coordinator has restarted.
	Seeds func() []string
	// Transport replaces the network in tests. Run closes it before returning.
	Transport memberlist.Transport
}

// PodPinger sends one ping from this node's pod network to the node with the given pod CIDR, and
// waits for the answer. It returns PathUntested if it cannot send the ping.
type PodPinger func(ctx context.Context, pods netip.Prefix, fullSize bool, timeout time.Duration) spec.NodePathOutcome

// Deps are the dependencies of a Membership.
type Deps struct {
	// Guard queries a node's guard at HOST:PORT. It defaults to QueryGuard.
	Guard func(ctx context.Context, address string, roundTrip time.Duration) GuardResult
	// PingPods is nil on a machine without a pod network.
	PingPods PodPinger
	Log      *slog.Logger
}

// Membership is the local member of the gossip cluster. It is safe for concurrent use.
type Membership struct {
	cfg       Config
	deps      Deps
	conf      *memberlist.Config
	addr      string
	exchange  *exchange
	echoes    echoes
	distances distances
	// transport is conf.Transport without the extra time that memberlist gets.
	transport memberlist.Transport
	// missed has capacity 1. It passes the name of a member that has missed a probe to
	// confirmMisses.
	missed  chan string
	suspect atomic.Pointer[string]
	// joined is true once this member has completed a join that it started itself.
	joined atomic.Bool
	// addressRejected is true if, during the current join, the other member lists this member as
	// alive at a different address.
	addressRejected atomic.Bool

	inviteLimit *rate.Limiter
	// invitations passes an address to followInvitations, which then joins the cluster again
	// through that address. The leader sends such an invitation if it does not list this member as
	// alive. The channel is unbuffered.
	invitations chan string
	// invitable is true while followInvitations is waiting to receive from the channel invitations.
	invitable atomic.Bool

	mu sync.Mutex
	// list is nil before Run starts and after the shutdown begins.
	list    *memberlist.Memberlist
	leaving bool
	members map[string]Member
	// largest is the peak size of the members map. It is updated just before entries are pruned.
	largest  int
	conflict nameConflict
	keys     [][]byte      // the arguments of the last call of SetKeys
	rejoin   chan struct{} // Rejoin signals this channel, which has capacity 1
}

// New validates cfg and returns a Membership. The caller must call either Run or Close.
func New(cfg Config, deps Deps) (m *Membership, err error) {
	defer func() {
		if err != nil && cfg.Sockets != nil {
			cfg.Sockets.Close()
		}
	}()
	if why := validation.CheckNodeName(cfg.Name); why != "" {
		return nil, fmt.Errorf("gossip: name %q: %s", cfg.Name, why)
	}
	if len(cfg.Cluster) == 0 || len(cfg.Cluster) > 200 {
		return nil, fmt.Errorf("gossip: cluster id of %d bytes: want 1 to 200", len(cfg.Cluster))
	}
	if n := len(cfg.Key); n != 16 && n != 24 && n != 32 {
		return nil, fmt.Errorf("gossip: key of %d bytes: want 16, 24 or 32", n)
	}
	if cfg.Meta.Role != Agent && cfg.Meta.Role != Coordinator {
		return nil, fmt.Errorf("gossip: role %q: want agent or coordinator", cfg.Meta.Role)
	}
	if deps.Guard == nil {
		deps.Guard = QueryGuard
	}
	var run [8]byte
	_, _ = crand.Read(run[:]) // never fails
	cfg.Meta.Run = hex.EncodeToString(run[:])
	cfg.Meta.Leaving = false
	longest := cfg.Meta
	longest.Leaving = true
	if _, err := longest.encode(); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	m = &Membership{cfg: cfg, deps: deps, members: map[string]Member{}, rejoin: make(chan struct{}, 1)}
	m.missed = make(chan string, 1)
	m.inviteLimit = rate.NewLimiter(inviteRate, inviteBurst)
	m.invitations = make(chan string)
	m.exchange = newExchange()
	m.echoes.waiting = map[uint64]*sentEcho{}
	m.distances.byAddress = map[string]roundTrips{}
	m.conf = m.memberlistConfig()
	if err := m.setUpTransport(); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	m.conf.Transport = patientTransport{m.transport, &m.distances}
	return m, nil
}

func (m *Membership) memberlistConfig() *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Name
	c.Label = "muster/" + m.cfg.Cluster
	c.Keyring, _ = memberlist.NewKeyring(nil, m.cfg.Key) // New has checked the key
	c.ProbeInterval, c.ProbeTimeout = 500*time.Millisecond, pingTimeout
	c.SuspicionMult = 4
	c.GossipInterval = 100 * time.Millisecond
	c.TCPTimeout = 2 * time.Second
	c.EnableCompression = false
	c.DisableTcpPingsForNode = m.probeMissed
	// Let a dead member rejoin from a new address.
	c.DeadNodeReclaimTime = time.Millisecond
	c.Logger = log.New(&logWriter{log: m.deps.Log}, "", 0)
	c.Delegate = (*delegate)(m)
	c.Events = (*events)(m)
	c.Conflict = (*events)(m)
	c.Ping = &m.distances
	c.Merge = (*events)(m)
	return c
}

// setUpTransport creates the transport and determines the advertised address.
func (m *Membership) setUpTransport() error {
	c := m.conf
	if m.cfg.Transport != nil {
		m.transport = m.cfg.Transport
		ip, port, err := m.transport.FinalAdvertiseAddr("", 0)
		if err != nil {
			return err
		}
		m.addr = net.JoinHostPort(ip.String(), strconv.Itoa(port))
		return nil
	}
	at, err := netip.ParseAddrPort(m.cfg.Sockets.Address())
	if err != nil {
		return err
	}
	advertise := at.Addr().Unmap()
	if m.cfg.Advertise != "" {
		found, err := net.LookupIP(m.cfg.Advertise)
		if err != nil || len(found) == 0 {
			return fmt.Errorf("advertise %q: cannot resolve the name", m.cfg.Advertise)
		}
		advertise, _ = netip.AddrFromSlice(found[0])
		advertise = advertise.Unmap()
	}
	if advertise.IsUnspecified() {
		return fmt.Errorf("listening on %s: set the advertised address with --advertise", at)
	}
	m.transport = newTransport(m.cfg.Sockets, c.Logger, m.size)
	c.AdvertiseAddr, c.AdvertisePort = advertise.String(), int(at.Port())
	m.addr = net.JoinHostPort(c.AdvertiseAddr, strconv.Itoa(c.AdvertisePort))
	return nil
}

// keyLinger is how long a member still accepts a key after SetKeys has replaced it. This is needed
// because the members learn of a key rotation at different times.
const keyLinger = 2 * time.Minute

// SetKeys makes the member encrypt with the key primary. The member also accepts messages with the
// second key, which may be nil. It accepts the keys from earlier calls for two more minutes.
// SetKeys fails if a key has the wrong length.
func (m *Membership) SetKeys(primary, other []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	ring := m.conf.Keyring
	err := errors.Join(ring.AddKey(primary), ring.UseKey(primary))
	if len(other) > 0 {
		err = errors.Join(err, ring.AddKey(other))
	}
	m.keys = [][]byte{primary, other}
	wanted := func(key []byte) bool { return bytes.Equal(key, m.keys[0]) || bytes.Equal(key, m.keys[1]) }
	for _, key := range ring.GetKeys() {
		if wanted(key) {
			continue
		}
		time.AfterFunc(keyLinger, func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			if !wanted(key) {
				_ = ring.RemoveKey(key) // it fails only for the primary key
			}
		})
	}
	return err
}

// Address returns this member's advertised HOST:PORT.
func (m *Membership) Address() string { return m.addr }

// Close releases the sockets. It is only needed if Run is never called.
func (m *Membership) Close() error { return m.transport.Shutdown() }

// Run gossips until ctx is done and then leaves the cluster, which takes at most 2 s. It returns an
// error only if gossip fails to start. Call it at most once.
func (m *Membership) Run(ctx context.Context) error {
	list, err := memberlist.Create(m.conf)
	if err != nil {
		return errors.Join(fmt.Errorf("gossip: %w", err), m.Close())
	}
	m.mu.Lock()
	m.list = list
	m.mu.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.keepJoined(ctx, list) })
	g.Go(func() error { return m.followInvitations(ctx, list) })
	g.Go(func() error { return m.serveRequests(ctx, list) })
	g.Go(func() error { return m.confirmMisses(ctx) })
	err = g.Wait()
	m.leave(list)
	return err
}

// leave leaves the cluster gracefully. It first publishes Meta.Leaving. The other members need this
// flag to distinguish a shutdown from a crash, because memberlist reports both in the same way.
func (m *Membership) leave(list *memberlist.Memberlist) {
	m.mu.Lock()
	m.leaving, m.list = true, nil
	m.mu.Unlock()
	if err := list.UpdateNode(leaveTimeout); err != nil {
		m.deps.Log.Debug("gossip: failed to announce the shutdown", "err", err)
	}
	if err := list.Leave(leaveTimeout); err != nil {
		m.deps.Log.Debug("gossip: failed to leave gracefully", "err", err)
	}
	if err := list.Shutdown(); err != nil {
		m.deps.Log.Warn("gossip: shutdown failed", "err", err)
	}
}

// State returns the current state of the named member, or "" if it is unknown.
func (m *Membership) State(name string) State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.members[name].State
}

// Members returns all members sorted by name, including this one and those that died or left in the
// last hour. The list is empty before Run starts.
func (m *Membership) Members() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Values(m.members), func(x, y Member) int { return strings.Compare(x.Name, y.Name) })
}

// size returns the highest number of members seen so far. The result determines how many bytes a
// peer may send over one TCP connection. The current number would not work: after a long partition,
// a peer's member list can be much longer than the local one.
func (m *Membership) size() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(m.largest, len(m.members))
}

// Member returns the named member and reports whether it is known.
func (m *Membership) Member(name string) (Member, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	member, ok := m.members[name]
	return member, ok
}

// prune removes members that died or left more than departedRetention ago. If more than maxDeparted
// departed members remain, it also removes the oldest of them.
func (m *Membership) prune(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.largest = max(m.largest, len(m.members))
	var gone []Member
	for _, member := range m.members {
		if member.State != Alive {
			gone = append(gone, member)
		}
	}
	slices.SortFunc(gone, func(x, y Member) int { return y.Since.Compare(x.Since) }) // newest first
	for i, member := range gone {
		if i >= maxDeparted || now.Sub(member.Since) > departedRetention {
			delete(m.members, member.Name)
		}
	}
	m.distances.retain(m.members)
}
