package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// resendInterval is how often Ask resends an unanswered request. The receiver recognizes a
	// repeated request, and runs the check only once.
	resendInterval = 250 * time.Millisecond
	// maxRequests limits the outgoing requests in flight. Further requests fail with ErrBusy.
	maxRequests = 256
	// maxChecks limits the incoming requests that are served concurrently. Further requests are
	// dropped.
	maxChecks = 16
	// maxCachedResults limits how many results of checks a member remembers in order to answer
	// repeated requests.
	maxCachedResults = 256
	// maxMessage limits a message, in bytes, so that it fits in one datagram.
	maxMessage = 1400
	// datagramOverhead is the number of bytes that memberlist adds to a message, apart from the
	// label: 2 before the label, 29 for encryption, and 1 for the message type.
	datagramOverhead = 32
)

// Errors returned by Ask.
var (
	// ErrBusy means that too many requests are in flight.
	ErrBusy = errors.New("too many requests in flight")
	// ErrNoAnswer means that the member that was asked to check a node did not respond in time. The
	// state of that node remains unknown.
	ErrNoAnswer = errors.New("witness did not answer")
)

// Request identifies the node to check.
type Request struct {
	// Node is the member's name.
	Node string `json:"Node"`
	// Gossip is the HOST:PORT address of the node's agent. If it is empty, the address from the
	// member list is used.
	Gossip string `json:"Gossip"`
	// Guard is the HOST:PORT address of the node's guard. If the address is empty, the
	// guard is not queried and is reported as GuardSilent.
	Guard string `json:"Guard"`
	// RoundTrip is PathTest.RoundTrip.
	RoundTrip time.Duration `json:"RoundTrip,omitempty"`
}

// Reachability reports whether one member can reach a node's agent and the node's guard. The guard
// is a small process that answers even if the agent is dead.
type Reachability struct {
	// Agent is true if the agent answered at least one ping.
	Agent bool `json:"Agent"`
	// Guard is the result of querying the node's guard.
	Guard GuardResult `json:"Guard"`
}

// message is the wire format of the witness protocol, in which one member asks another (the
// witness) to check a node.
// Exactly one of Request, EchoTo and Response is set.
type message struct {
	ID      uint64   `json:"id"`
	From    string   `json:"from"`
	Request *Request `json:"ask,omitempty"`
	// EchoTo is set in a request for an echo, which tests whether datagrams arrive. It is the
	// sender's HOST:PORT. The member whose name is in the field To sends an empty Response to this
	// address. It pads the response if the request is padded. Version 0.1.0 always does.
	EchoTo   string        `json:"echo,omitempty"`
	To       string        `json:"to,omitempty"`
	Response *Reachability `json:"see,omitempty"`
	Padding  string        `json:"pad,omitempty"`
}

// exchange is the state of the requests in which one member asks another to check a node. It has
// the outgoing requests that wait for a response, and the incoming requests with their results. It
// is safe for concurrent use.
type exchange struct {
	mu sync.Mutex
	// waiting maps the ID of each outgoing request to its response channel, which has capacity 1.
	waiting map[uint64]chan Reachability
	// results caches the result of each incoming request. An entry is nil while the check is still
	// running.
	results map[requestKey]*Reachability
	// recent lists the keys of the results map, oldest first.
	recent   []requestKey
	checking int
	inbox    chan message
}

// requestKey identifies an incoming request.
type requestKey struct {
	from string
	id   uint64
}

func newExchange() *exchange {
	return &exchange{
		waiting: map[uint64]chan Reachability{}, results: map[requestKey]*Reachability{}, inbox: make(chan message, maxRequests),
	}
}

// Check pings a node's agent and queries the node's guard concurrently. It takes as long as
// spec.TestPoll.
func (m *Membership) Check(ctx context.Context, r Request) Reachability {
	result := Reachability{Guard: GuardResult{State: GuardSilent}}
	test := m.completeTest(spec.NodePathTest{Mode: spec.TestPoll, Target: r.Node, GossipAddress: r.Gossip, RoundTrip: r.RoundTrip})
	var wg sync.WaitGroup
	if r.Guard != "" {
		wg.Go(func() { result.Guard = m.deps.Guard(ctx, r.Guard, test.RoundTrip) })
	}
	udp := m.testUDP(ctx, test)
	wg.Wait()
	result.Agent = udp.Reached()
	return result
}

// Ask sends a request to another member, called the witness. The witness runs Check, and Ask
// returns the result. Ask blocks until the response arrives or ctx is done. Its errors include
// ErrNotMember, ErrBusy and ErrNoAnswer.
// Ask also accepts a witness whose state is Dead, because gossip may still show that state after a
// partition has ended.
func (m *Membership) Ask(ctx context.Context, member string, r Request) (Reachability, error) {
	witness, ok := m.Member(member)
	m.mu.Lock()
	list := m.list
	m.mu.Unlock()
	if !ok || list == nil {
		return Reachability{}, fmt.Errorf("ask %s: %w", member, ErrNotMember)
	}
	id, answer, err := m.exchange.open()
	if err != nil {
		return Reachability{}, fmt.Errorf("ask %s: %w", member, err)
	}
	defer m.exchange.close(id)
	again := time.Tick(resendInterval)
	for {
		if err := m.send(list, witness, message{ID: id, From: m.cfg.Name, Request: &r}); err != nil {
			return Reachability{}, fmt.Errorf("ask %s: %w", member, err)
		}
		select {
		case <-ctx.Done():
			return Reachability{}, fmt.Errorf("ask %s about %s: %w", member, r.Node, ErrNoAnswer)
		case result := <-answer:
			return result, nil
		case <-again:
		}
	}
}

// AskToPoll is like Ask, but takes a PathTest in the mode TestPoll and returns a PathReport. The
// named member tests two paths to the target: the TCP port of the guard, and gossip over UDP.
func (m *Membership) AskToPoll(ctx context.Context, member string, t *spec.NodePathTest) (spec.NodePathReport, error) {
	result, err := m.Ask(ctx, member, Request{Node: t.Target, Gossip: t.GossipAddress, Guard: t.GuardAddress, RoundTrip: t.RoundTrip})
	if err != nil {
		return spec.NodePathReport{}, err
	}
	report := result.Guard.report(t.BootID)
	report.GossipUDP = spec.PathSilent
	if result.Agent {
		report.GossipUDP = spec.PathAnswered
	}
	return report, nil
}

// open registers an outgoing request. It returns the request's ID, and the channel that gets its
// response.
func (a *exchange) open() (uint64, <-chan Reachability, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.waiting) >= maxRequests {
		return 0, nil, ErrBusy
	}
	// The ID is random. A counter would repeat IDs after a restart, and the receiver could
	// then answer with the cached result of an old request.
	id := rand.Uint64()
	a.waiting[id] = make(chan Reachability, 1)
	return id, a.waiting[id], nil
}

func (a *exchange) close(id uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, id)
}

// deliver passes a response to the outgoing request with the given ID. It drops late and duplicate
// responses, and never blocks.
func (a *exchange) deliver(id uint64, response Reachability) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.waiting[id]; c != nil {
		select {
		case c <- response:
		default:
		}
	}
}

// send sends one datagram. A nil error does not guarantee delivery.
func (m *Membership) send(list *memberlist.Memberlist, to Member, msg message) error {
	b, err := json.Marshal(msg)
	if err != nil {
		return err
	}
	if len(b) > maxMessage {
		return fmt.Errorf("message of %d bytes exceeds the limit of %d", len(b), maxMessage)
	}
	return list.SendToAddress(memberlist.Address{Addr: to.Address, Name: to.Name}, b)
}

// receive handles an incoming datagram. It must not block, so it drops requests when the inbox is
// full. The sender retries them.
func (m *Membership) receive(b []byte) {
	if len(b) > maxMessage {
		return
	}
	var msg message
	if err := json.Unmarshal(b, &msg); err != nil {
		m.deps.Log.Debug("gossip: malformed message", "err", err)
		return
	}
	if msg.Response != nil {
		m.finishEcho(msg.ID)
		m.exchange.deliver(msg.ID, *msg.Response)
		return
	}
	isEcho := msg.EchoTo != "" && msg.To == m.cfg.Name
	if msg.Request == nil && !isEcho {
		return
	}
	select {
	case m.exchange.inbox <- msg:
	default:
	}
}

// serveRequests serves incoming requests until ctx is done.
func (m *Membership) serveRequests(ctx context.Context, list *memberlist.Memberlist) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return nil
		case msg := <-m.exchange.inbox:
			if msg.Request == nil {
				m.replyToEcho(list, msg)
			} else if result, check := m.exchange.begin(msg); result != nil {
				m.reply(list, msg, *result)
			} else if check {
				wg.Go(func() {
					result := m.Check(ctx, *msg.Request)
					m.exchange.finish(msg, result)
					if ctx.Err() == nil {
						m.reply(list, msg, result)
					}
				})
			}
		}
	}
}

// begin decides how to handle an incoming request. It returns:
//   - the result and false, if the result is cached;
//   - nil and false, if the same check is already running or maxChecks is reached;
//   - nil and true otherwise. The caller must then run the check and call finish.
func (a *exchange) begin(msg message) (known *Reachability, check bool) {
	q := requestKey{msg.From, msg.ID}
	a.mu.Lock()
	defer a.mu.Unlock()
	if result, ok := a.results[q]; ok {
		return result, false
	}
	if a.checking >= maxChecks {
		return nil, false
	}
	a.checking++
	a.results[q] = nil
	a.recent = append(a.recent, q)
	if len(a.recent) > maxCachedResults {
		delete(a.results, a.recent[0])
		a.recent = a.recent[1:]
	}
	return nil, true
}

func (a *exchange) finish(msg message, result Reachability) {
	q := requestKey{msg.From, msg.ID}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.checking--
	if _, ok := a.results[q]; ok {
		a.results[q] = &result
	}
}

// reply sends a result to the requester. It only sends to known members, so a request cannot direct
// traffic to arbitrary addresses.
func (m *Membership) reply(list *memberlist.Memberlist, msg message, result Reachability) {
	to, ok := m.Member(msg.From)
	if !ok {
		return
	}
	if err := m.send(list, to, message{ID: msg.ID, From: m.cfg.Name, Response: &result}); err != nil {
		m.deps.Log.Debug("gossip: failed to send a response", "to", to.Name, "err", err)
	}
}
