package membership

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// pingTimeout is how long a near member may take to answer a datagram.
	pingTimeout = 250 * time.Millisecond
	// echoLifetime is how long an answer to an echo is accepted. A late answer still measures the
	// round trip, so the next wait is long enough.
	echoLifetime = pingTimeout + spec.RoundTripBound
	// maxEchoes limits the echoes that wait for an answer. If UDP is blocked in a large fleet, the
	// leader has about 600.
	maxEchoes = 4096
)

// echoes has the echoes that wait for an answer, by ID. It is safe for concurrent use.
type echoes struct {
	mu      sync.Mutex
	waiting map[uint64]*sentEcho
}

type sentEcho struct {
	id       uint64
	address  string
	sent     time.Time
	expiry   *time.Timer
	answered chan struct{}
}

// open registers an echo for echoLifetime. It returns nil if too many are waiting.
func (e *echoes) open(address string) *sentEcho {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.waiting) >= maxEchoes {
		return nil
	}
	echo := &sentEcho{id: rand.Uint64(), address: address, sent: time.Now(), answered: make(chan struct{})}
	echo.expiry = time.AfterFunc(echoLifetime, func() { e.take(echo.id) })
	e.waiting[echo.id] = echo
	return echo
}

// take removes an echo and returns it, or nil.
func (e *echoes) take(id uint64) *sentEcho {
	e.mu.Lock()
	defer e.mu.Unlock()
	echo := e.waiting[id]
	delete(e.waiting, id)
	return echo
}

// echo sends one datagram to the target of t, and waits for the answer. With fullSize, both have
// the largest size that gossip uses.
// memberlist's Ping can't do this, and has the same timeout for all members.
func (m *Membership) echo(ctx context.Context, t *spec.NodePathTest, fullSize bool) spec.NodePathOutcome {
	m.mu.Lock()
	list := m.list
	m.mu.Unlock()
	if list == nil || t.GossipAddress == "" {
		return spec.PathUntested
	}
	echo := m.echoes.open(t.GossipAddress)
	if echo == nil {
		return spec.PathUntested
	}
	request := message{ID: echo.id, EchoTo: m.addr, To: t.Target}
	if fullSize {
		request = m.padded(request)
	}
	if err := m.send(list, Member{Name: t.Target, Address: t.GossipAddress}, request); err != nil {
		return spec.PathSilent // the kernel has no route, or a local firewall has dropped the datagram
	}
	select {
	case <-echo.answered:
		return spec.PathAnswered
	case <-ctx.Done():
		return spec.PathUntested
	case <-time.After(pingTimeout + spec.TravelTime(1, t.RoundTrip)):
		return spec.PathSilent
	}
}

// ping sends one small echo to a member.
func (m *Membership) ping(ctx context.Context, name string) spec.NodePathOutcome {
	return m.echo(ctx, m.completeTest(spec.NodePathTest{Target: name}), false)
}

// finishEcho handles a response, if it belongs to an echo.
func (m *Membership) finishEcho(id uint64) {
	if echo := m.echoes.take(id); echo != nil {
		echo.expiry.Stop()
		m.distances.add(echo.address, time.Since(echo.sent))
		close(echo.answered)
	}
}

// padded returns msg with as much padding as fits into a datagram of memberlist.
func (m *Membership) padded(msg message) message {
	msg.Padding = " "
	encoded, _ := json.Marshal(msg) // never fails
	room := m.conf.UDPBufferSize - len(m.conf.Label) - datagramOverhead - len(encoded)
	msg.Padding += strings.Repeat(" ", room)
	return msg
}

// replyToEcho answers a request for an echo. Unlike reply, it sends to the address in the request,
// because a blocked TCP port may keep the sender out of the member list. This can't be abused for
// amplification: the answer is about as large as the request, and a request needs the gossip key.
func (m *Membership) replyToEcho(list *memberlist.Memberlist, msg message) {
	if _, err := netip.ParseAddrPort(msg.EchoTo); err != nil {
		return
	}
	response := message{ID: msg.ID, Response: &Reachability{}}
	if msg.Padding != "" {
		response = m.padded(response)
	}
	if err := m.send(list, Member{Address: msg.EchoTo}, response); err != nil {
		m.deps.Log.Debug("gossip: failed to send a response", "to", msg.EchoTo, "err", err)
	}
}
