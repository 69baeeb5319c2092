package simnode

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/net/ipv4"

	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/membership/envelope"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// joinBatch is the number of nodes that join in one exchange. A member that knows few others
	// accepts only 256 KiB at a time.
	joinBatch = 500
	// maxPacket is large enough for any UDP datagram.
	maxPacket = 1 << 16
	// pingTimeout is how long a real member waits for the response to a ping.
	pingTimeout = 250 * time.Millisecond
	// DeadCheckTime is how long a real member tries to reach a dead node when another member has
	// asked it to check that node.
	DeadCheckTime = 550 * time.Millisecond
	// suspicionDelay is how long real members need to suspect a node after its death. The next
	// probe starts after about 500 ms, and fails after another 500 ms.
	suspicionDelay = time.Second
	// accusers is the number of simulated nodes that report each dead node as "suspect", which is
	// memberlist's state before "dead". With this many reports, memberlist waits its shortest time
	// before it declares the node dead.
	accusers = 3
	// deathInterval is the minimum time between the reports of two deaths. It keeps the rate at
	// that of real gossip, which delivers at most about 750 suspicions per second to a member.
	deathInterval = 4 * time.Millisecond
)

// Cluster has the settings with which the simulated nodes join the gossip of real members.
type Cluster struct {
	ID string
	// Key is the gossip key, with 16, 24 or 32 bytes. The simulated nodes keep using it even if the
	// cluster rotates its key.
	Key []byte
	// Seed is HOST:PORT of a real member on this machine.
	Seed string
}

// Join makes all simulated nodes members of the cluster. They appear in the member list of c.Seed
// shortly after Join returns. Join fails if the key is invalid or the seed does not answer. Call it
// once.
func (n *Nodes) Join(ctx context.Context, c Cluster) (err error) {
	n.label = "muster/" + c.ID
	n.wire, err = envelope.New(n.label, c.Key)
	if err != nil {
		return fmt.Errorf("use the gossip key: %w", err)
	}
	close(n.joined)
	for batch := range slices.Chunk(n.memberList(), joinBatch) {
		if err := n.exchangeLists(ctx, c.Seed, batch); err != nil {
			return fmt.Errorf("join the gossip through %s: %w", c.Seed, err)
		}
	}
	return nil
}

// initialState returns a node's entry in the member list. It has the metadata of a real agent, so
// that the list has its real size.
func (n *Nodes) initialState(of *node) memberState {
	const httpPort = 7703
	meta, _ := json.Marshal(membership.Meta{ // it can't fail for strings
		Role: membership.Agent, BootID: BootID(of.index), Run: fmt.Sprintf("%016x", of.index),
		Guard: n.ports.GuardAddress(of.index), HTTP: netip.AddrPortFrom(Address(of.index), httpPort).String(),
	})
	return memberState{
		Name: of.name, Addr: Address(of.index).AsSlice(), Port: n.ports.Gossip, Meta: meta, Incarnation: 1, State: memberlist.StateAlive,
		Vsn: []uint8{memberlist.ProtocolVersionMin, memberlist.ProtocolVersionMax, memberlist.ProtocolVersion2Compatible, 0, 0, 0},
	}
}

func (n *Nodes) memberList() []memberState {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Values(n.members))
}

// exchangeLists sends members to a real member, and merges that member's list.
func (n *Nodes) exchangeLists(ctx context.Context, address string, members []memberState) error {
	conn, err := (&net.Dialer{Timeout: maxConnectionAge}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(maxConnectionAge)) // it fails only for a closed connection
	if err := memberlist.AddLabelHeaderToStream(conn, n.label); err != nil {
		return err
	}
	if err := n.wire.Write(conn, encodeList(members)); err != nil {
		return err
	}
	kind, body, err := n.wire.Read(conn, maxStreamMessage)
	if err != nil {
		return err
	}
	if kind != pushPullMsg {
		return fmt.Errorf("the response has type %d, want a member list", kind)
	}
	return n.mergeList(body)
}

// serveStream answers a ping or an exchange of member lists over TCP. It reports no
// errors: the peer only sees that the connection is closed.
func (n *Nodes) serveStream(to *node, conn net.Conn) {
	conn, _, err := memberlist.RemoveLabelHeaderFromStream(conn)
	if err != nil {
		return
	}
	kind, body, err := n.wire.Read(conn, maxStreamMessage)
	if err != nil {
		return
	}
	switch kind {
	case pingMsg:
		var p ping
		if decode(body, &p) == nil && p.isFor(to) {
			_ = n.wire.Write(conn, encode(ackMsg, ack{SeqNo: p.SeqNo}))
		}
	case pushPullMsg:
		if n.mergeList(body) == nil {
			_ = n.wire.Write(conn, encodeList(n.memberList()))
		}
	}
}

// isFor reports whether the node may answer the ping.
func (p *ping) isFor(to *node) bool { return p.Node == "" || p.Node == to.name }

// receivePackets handles the datagrams for living nodes until ctx ends.
func (n *Nodes) receivePackets(ctx context.Context) {
	buf := make([]byte, maxPacket)
	for ctx.Err() == nil {
		size, control, from, err := n.packets.ReadFrom(buf)
		if err != nil {
			wake.Sleep(ctx, listenRetry)
			continue
		}
		to := n.byAddress[addrPort(control.Dst, 0).Addr()]
		if !to.alive() {
			continue
		}
		packet, err := n.wire.DecodeDatagram(buf[:size])
		if err != nil {
			continue
		}
		for _, message := range unpack(packet) {
			n.handle(ctx, to, from.(*net.UDPAddr).AddrPort(), message)
		}
	}
}

// handle handles one message of a datagram. It ignores malformed messages.
func (n *Nodes) handle(ctx context.Context, to *node, from netip.AddrPort, message []byte) {
	body := message[1:]
	switch message[0] {
	case pingMsg:
		var p ping
		if decode(body, &p) != nil || !p.isFor(to) {
			return
		}
		if p.SourcePort != 0 {
			from = addrPort(p.SourceAddr, p.SourcePort)
		}
		n.send(to, from, encode(ackMsg, ack{SeqNo: p.SeqNo}))
	case indirectPingMsg:
		var p ping
		if decode(body, &p) != nil {
			return
		}
		// The sender asks this node to ping a third member. The forwarded ping names the original
		// sender as its source. The target then responds directly to that sender, so this node
		// needs no state and never sees the response. If the sender wants a nack (a report of no
		// response), this node therefore always sends it. That is harmless, because the sender
		// ignores a nack that follows a response.
		forwarded := ping{SeqNo: p.SeqNo, Node: p.Node, SourceAddr: p.SourceAddr, SourcePort: p.SourcePort}
		n.send(to, addrPort(p.Target, p.Port), encode(pingMsg, forwarded))
		if p.Nack {
			n.sendAfter(ctx, pingTimeout, to, from, encode(nackMsg, ack{SeqNo: p.SeqNo}))
		}
	case suspectMsg:
		var a accusation
		if decode(body, &a) == nil {
			n.merge(memberState{Name: a.Node, Incarnation: a.Incarnation, State: memberlist.StateSuspect})
		}
	case deadMsg:
		var a accusation
		if decode(body, &a) == nil {
			n.merge(memberState{Name: a.Node, Incarnation: a.Incarnation, State: memberlist.StateDead})
		}
	case aliveMsg:
		var a alive
		if decode(body, &a) == nil {
			n.merge(memberState{Name: a.Node, Addr: a.Addr, Port: a.Port, Meta: a.Meta, Incarnation: a.Incarnation, Vsn: a.Vsn})
		}
	case userMsg:
		n.witness(ctx, to, from, body)
	}
}

// send sends one datagram, unless the node is dead. It ignores errors, because any datagram may be
// lost.
func (n *Nodes) send(from *node, to netip.AddrPort, message []byte) {
	packet, err := n.wire.EncodeDatagram(message)
	if err == nil && from.alive() {
		_, _ = n.packets.WriteTo(packet, &ipv4.ControlMessage{Src: Address(from.index).AsSlice()}, net.UDPAddrFromAddrPort(to))
	}
}

// sendAfter is like send after a delay. It does not block.
func (n *Nodes) sendAfter(ctx context.Context, delay time.Duration, from *node, to netip.AddrPort, message []byte) {
	n.running.Go(func() {
		if wake.Sleep(ctx, delay) {
			n.send(from, to, message)
		}
	})
}

// broadcast sends a message to all real members. In a real fleet, gossip would bring it to them.
func (n *Nodes) broadcast(from *node, message []byte) {
	n.mu.Lock()
	addresses := slices.Collect(maps.Values(n.realMembers))
	n.mu.Unlock()
	for _, to := range addresses {
		n.send(from, to, message)
	}
}

func (n *Nodes) mergeList(body []byte) error {
	members, err := decodeList(body)
	for _, m := range members {
		n.merge(m)
	}
	return err
}

// merge handles what a real member reports about any member.
func (n *Nodes) merge(m memberState) {
	simulated := n.byName[m.Name]
	switch {
	case simulated == nil:
		n.recordRealMember(m)
	case simulated.alive() && m.State != memberlist.StateAlive:
		n.refute(simulated, m.Incarnation)
	}
}

func (n *Nodes) recordRealMember(m memberState) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch m.State {
	case memberlist.StateAlive:
		n.members[m.Name] = m
		n.realMembers[m.Name] = addrPort(m.Addr, m.Port)
	case memberlist.StateDead, memberlist.StateLeft:
		delete(n.members, m.Name)
		delete(n.realMembers, m.Name)
	case memberlist.StateSuspect:
		// Keep the member, because it may still refute the suspicion.
	}
}

// refute answers a report that a living node is suspect or dead. It announces that the node is
// alive. The announcement has a higher incarnation number (memberlist's version of a member's
// state) than the report, so it overrides the report.
func (n *Nodes) refute(accused *node, incarnation uint32) {
	n.mu.Lock()
	m := n.members[accused.name]
	m.Incarnation = max(m.Incarnation, incarnation+1)
	n.members[accused.name] = m
	n.mu.Unlock()
	announcement := alive{Incarnation: m.Incarnation, Node: m.Name, Addr: m.Addr, Port: m.Port, Meta: m.Meta, Vsn: m.Vsn}
	n.broadcast(accused, encode(aliveMsg, announcement))
}

// death is a call of Kill for one node.
type death struct {
	node *node
	at   time.Time
}

// reportDeaths makes living nodes report each killed node as "suspect" (memberlist's state before
// "dead"), until ctx ends. The real members then declare the killed node dead after their own
// timeout. Without these reports, the few real members would need many minutes to probe the killed
// node among thousands.
func (n *Nodes) reportDeaths(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-n.deaths:
			if wake.Sleep(ctx, max(deathInterval, time.Until(d.at.Add(suspicionDelay)))) {
				n.suspect(d.node)
			}
		}
	}
}

func (n *Nodes) suspect(killed *node) {
	n.mu.Lock()
	m := n.members[killed.name]
	m.State = memberlist.StateDead
	n.members[killed.name] = m
	n.mu.Unlock()
	sent := 0
	for _, accuser := range n.all {
		if sent == accusers {
			return
		}
		if accuser.alive() {
			n.broadcast(accuser, encode(suspectMsg, accusation{Incarnation: m.Incarnation, Node: killed.name, From: accuser.name}))
			sent++
		}
	}
}

// witnessMessage is the wire format of membership.Membership.Ask.
type witnessMessage struct {
	ID       uint64                   `json:"id"`
	From     string                   `json:"from"`
	Request  *membership.Request      `json:"ask,omitempty"`
	EchoTo   string                   `json:"echo,omitempty"`
	Response *membership.Reachability `json:"see,omitempty"`
	Padding  string                   `json:"pad,omitempty"`
}

// witness answers a request for an echo, or a request to check another node. The check is
// simulated: it sends nothing to the other node, but takes as long as a real check.
func (n *Nodes) witness(ctx context.Context, to *node, from netip.AddrPort, body []byte) {
	var m witnessMessage
	if json.Unmarshal(body, &m) != nil {
		return
	}
	if m.EchoTo != "" {
		// Shorten the padding. A response has longer fields than the request, and must still fit
		// into a datagram.
		padding := m.Padding[:len(m.Padding)*9/10]
		n.send(to, from, encodeWitnessMessage(&witnessMessage{ID: m.ID, Response: &membership.Reachability{}, Padding: padding}))
	}
	if m.Request == nil {
		return
	}
	result := membership.Reachability{Guard: membership.GuardResult{State: membership.GuardSilent}}
	delay := DeadCheckTime
	if target := n.byName[m.Request.Node]; target.alive() {
		result.Agent = true
		result.Guard = membership.GuardResult{State: membership.GuardAnswered, Answer: target.guardStatus()}
		delay = 0
	}
	n.sendAfter(ctx, delay, to, from, encodeWitnessMessage(&witnessMessage{ID: m.ID, From: to.name, Response: &result}))
}

func encodeWitnessMessage(m *witnessMessage) []byte {
	body, _ := json.Marshal(m) // it can't fail for these types
	return append([]byte{userMsg}, body...)
}
