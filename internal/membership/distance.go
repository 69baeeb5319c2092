package membership

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/model/spec"
)

// roundTrips has the last measurements for one member, newest first. Each member keeps one for
// every other member, so it lacks the longer history that spec.RoundTrips has for warnings.
type roundTrips [5]time.Duration

// distances has the recent round trips to other members, by gossip address. They come from
// memberlist's probes and from echoes. It is safe for concurrent use.
type distances struct {
	mu        sync.Mutex
	byAddress map[string]roundTrips
}

func (d *distances) add(address string, roundTrip time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	trips, known := d.byAddress[address]
	if !known {
		for i := range trips {
			trips[i] = roundTrip
		}
	}
	copy(trips[1:], trips[:])
	trips[0] = roundTrip
	d.byAddress[address] = trips
}

func (d *distances) to(address string) (roundTrip time.Duration, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	trips, known := d.byAddress[address]
	return slices.Min(trips[:]), known
}

// retain forgets the addresses that none of the members has.
func (d *distances) retain(members map[string]Member) {
	used := make(map[string]bool, len(members))
	for _, member := range members {
		used[member.Address] = true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.byAddress, func(address string, _ roundTrips) bool { return !used[address] })
}

// AckPayload implements memberlist.PingDelegate.
func (*distances) AckPayload() []byte { return nil }

// NotifyPingComplete implements memberlist.PingDelegate. memberlist calls it only for an answer
// within pingTimeout. confirmMisses measures the members that are further away.
func (d *distances) NotifyPingComplete(other *memberlist.Node, roundTrip time.Duration, _ []byte) {
	d.add(other.Address(), roundTrip)
}

// RoundTrip returns the smallest recent round trip to the named member, which may be dead. It
// reports whether there is a measurement.
func (m *Membership) RoundTrip(name string) (roundTrip time.Duration, known bool) {
	member, _ := m.Member(name)
	return m.distances.to(member.Address)
}

// completeTest returns a copy of a test, with what this member knows about the target. The leader's
// estimate of the round trip is too short if the direct route is slower than the way past the
// leader. A leader of version 0.1.0 sends none.
func (m *Membership) completeTest(test spec.NodePathTest) *spec.NodePathTest {
	if test.GossipAddress == "" {
		member, _ := m.Member(test.Target)
		test.GossipAddress = member.Address
	}
	measured, _ := m.distances.to(test.GossipAddress)
	test.RoundTrip = max(test.RoundTrip, measured)
	return &test
}

// patientTransport gives memberlist's TCP connections two more round trips.
//
// memberlist has the same timeouts for all members, and ignores an answer over UDP after 500 ms.
// But it suspects a member only after a ping over TCP has failed too. So this keeps a distant
// member alive, and a near one is suspected as soon as ever.
type patientTransport struct {
	memberlist.Transport
	distances *distances
}

func (t patientTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	roundTrip, _ := t.distances.to(address)
	conn, err := t.Transport.DialTimeout(address, timeout+spec.TravelTime(1, roundTrip))
	if err != nil {
		return nil, err
	}
	return patientConn{conn, spec.TravelTime(2, roundTrip)}, nil
}

// patientConn is a connection whose deadline comes later than its user asks.
type patientConn struct {
	net.Conn
	extra time.Duration
}

func (c patientConn) SetDeadline(deadline time.Time) error {
	if !deadline.IsZero() {
		deadline = deadline.Add(c.extra)
	}
	return c.Conn.SetDeadline(deadline)
}
