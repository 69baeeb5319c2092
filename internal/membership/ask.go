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
)

const (
	// pings and pingInterval are how a member's agent is looked for: three messages, 150 ms apart.
	pings        = 3
	pingInterval = 150 * time.Millisecond
	// resendInterval is when a question that may be lost is put once more; a witness looks only once.
	resendInterval = 250 * time.Millisecond
	// maxRequests bounds the questions in flight from here, maxChecks those that are worked on for others. What is beyond
	// that is refused here, and not answered there.
	maxRequests, maxChecks = 256, 16
	// maxCachedResults is for how many questions a witness remembers its answer.
	maxCachedResults = 256
	// maxMessage bounds a message, in bytes: it has to fit into one datagram.
	maxMessage = 1024
)

// The errors of Ask.
var (
	// ErrBusy means that too many questions are in flight.
	ErrBusy = errors.New("too many questions in flight")
	// ErrNoAnswer means that the witness did not answer in time: it says nothing about the target.
	ErrNoAnswer = errors.New("witness did not answer")
)

// Request names whom to look at.
type Request struct {
	// Node is the member's name.
	Node string
	// Gossip and Guard are where its agent and its guard listen, HOST:PORT. Without Gossip the agent is looked for where
	// the looking member knows it; without Guard the guard is not asked, and counts as silent.
	Gossip, Guard string
}

// Reachability is what a member sees of another one, its agent and its machine apart.
type Reachability struct {
	// Agent tells whether the agent answered one of three pings.
	Agent bool
	// Guard is how the machine's guard behaved.
	Guard GuardResult
}

// Silent tells whether nothing at all was heard.
func (s Reachability) Silent() bool { return !s.Agent && s.Guard.State == GuardSilent }

// message is what members say to each other. Exactly one of Request and Sight is set.
type message struct {
	ID       uint64        `json:"id"`
	From     string        `json:"from"`
	Request  *Request      `json:"ask,omitempty"`
	Response *Reachability `json:"see,omitempty"`
}

// exchange has the questions of this member and those of others.
type exchange struct {
	m *Membership

	mu sync.Mutex
	// waiting has a channel of capacity 1 for each question in flight.
	waiting map[uint64]chan Reachability
	// results remembers, per question of others, the answer: nil while it is being looked for. recent has its keys, the
	// oldest first.
	results  map[requestKey]*Reachability
	recent   []requestKey
	checking int
	inbox    chan message
}

// requestKey is one question of one member.
type requestKey struct {
	from string
	id   uint64
}

func newExchange(m *Membership) *exchange {
	return &exchange{m: m, waiting: map[uint64]chan Reachability{}, results: map[requestKey]*Reachability{}, inbox: make(chan message, maxRequests)}
}

// Check looks at a member from here: three pings and the guard at the same time. It takes at most 600 ms.
func (m *Membership) Check(ctx context.Context, r Request) Reachability {
	result := Reachability{Guard: GuardResult{State: GuardSilent}}
	var wg sync.WaitGroup
	if r.Guard != "" {
		wg.Go(func() { result.Guard = m.deps.Guard(ctx, r.Guard) })
	}
	answered := make(chan bool, pings)
	for i := range pings {
		wg.Go(func() {
			select {
			case <-ctx.Done():
			case <-time.After(time.Duration(i) * pingInterval):
				_, err := m.ping(r.Node, r.Gossip)
				answered <- err == nil
			}
		})
	}
	wg.Wait()
	close(answered)
	for ok := range answered {
		result.Agent = result.Agent || ok
	}
	return result
}

// Ask lets another member look. It takes until the answer comes or ctx ends; a witness needs up to 600 ms to look.
// ErrNotMember, ErrBusy or ErrNoAnswer otherwise.
func (m *Membership) Ask(ctx context.Context, member string, r Request) (Reachability, error) {
	witness, ok := m.Member(member)
	m.mu.Lock()
	list := m.list
	m.mu.Unlock()
	if !ok || witness.State != Alive || list == nil {
		return Reachability{}, fmt.Errorf("ask %s: %w", member, ErrNotMember)
	}
	id, answer, err := m.exchange.open()
	if err != nil {
		return Reachability{}, fmt.Errorf("ask %s: %w", member, err)
	}
	defer m.exchange.close(id)
	again := time.NewTicker(resendInterval)
	defer again.Stop()
	for {
		if err := m.send(list, witness, message{ID: id, From: m.cfg.Name, Request: &r}); err != nil {
			return Reachability{}, fmt.Errorf("ask %s: %w", member, err)
		}
		select {
		case <-ctx.Done():
			return Reachability{}, fmt.Errorf("ask %s about %s: %w", member, r.Node, ErrNoAnswer)
		case result := <-answer:
			return result, nil
		case <-again.C:
		}
	}
}

func (a *exchange) open() (uint64, <-chan Reachability, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.waiting) >= maxRequests {
		return 0, nil, ErrBusy
	}
	id := rand.Uint64() // not a counter: a witness may remember the questions of this member's last run
	a.waiting[id] = make(chan Reachability, 1)
	return id, a.waiting[id], nil
}

func (a *exchange) close(id uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, id)
}

// send sends one datagram; err is only about this side.
func (m *Membership) send(list *memberlist.Memberlist, to Member, msg message) error {
	b, err := json.Marshal(msg)
	if err != nil {
		return err
	}
	if len(b) > maxMessage {
		return fmt.Errorf("a message of %d bytes, at most %d", len(b), maxMessage)
	}
	return list.SendToAddress(memberlist.Address{Addr: to.Address, Name: to.Name}, b)
}

// receive takes a datagram in. It must not block: with a full inbox a question is dropped, and put once more.
func (a *exchange) receive(b []byte) {
	if len(b) > maxMessage {
		return
	}
	var msg message
	if err := json.Unmarshal(b, &msg); err != nil {
		a.m.deps.Log.Debug("gossip: a message that is not understood", "err", err)
		return
	}
	if msg.Response != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if c := a.waiting[msg.ID]; c != nil {
			select {
			case c <- *msg.Response:
			default: // answered already
			}
		}
		return
	}
	if msg.Request == nil {
		return
	}
	select {
	case a.inbox <- msg:
	default:
	}
}

// run answers questions until ctx ends.
func (a *exchange) run(ctx context.Context, list *memberlist.Memberlist) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return nil
		case msg := <-a.inbox:
			if result, check := a.begin(msg); result != nil {
				a.reply(list, msg, *result)
			} else if check {
				wg.Go(func() {
					result := a.m.Check(ctx, *msg.Request)
					a.finish(msg, result)
					if ctx.Err() == nil {
						a.reply(list, msg, result)
					}
				})
			}
		}
	}
}

// begin says what to do about a question: answer it at once as it was answered before, look, or nothing.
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
	if a.recent = append(a.recent, q); len(a.recent) > maxCachedResults {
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

// reply sends an answer to who asked, if that is a member: it can not be used to send something anywhere else.
func (a *exchange) reply(list *memberlist.Memberlist, msg message, result Reachability) {
	to, ok := a.m.Member(msg.From)
	if !ok {
		return
	}
	if err := a.m.send(list, to, message{ID: msg.ID, From: a.m.cfg.Name, Response: &result}); err != nil {
		a.m.deps.Log.Debug("gossip: answer not sent", "to", to.Name, "err", err)
	}
}
