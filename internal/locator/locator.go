// Package locator finds a coordinator that works. Agents and clients use it.
//
// A Locator starts with the addresses that a user gave, and learns the others from the
// coordinators. It asks all coordinators concurrently for the leader, so a dead coordinator causes
// no delay. A node must connect to the leader itself. Clients and outposts can use any coordinator
// that has contact with the leader.
package locator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// LargeFleet is the number of nodes at which a fleet counts as large. The agents of a large
	// fleet must not all reconnect to a new leader at the same moment.
	LargeFleet = 200
	// SpreadPerNode, multiplied by the number of nodes, is the period over which agents spread
	// their reconnections to a new leader. With this value, about 2,000 agents arrive per second.
	SpreadPerNode = 500 * time.Microsecond
)

const (
	// retryPause is the pause before a coordinator is queried again after an error. The queries to
	// other coordinators continue.
	retryPause = 250 * time.Millisecond
	// restTime is the pause before a coordinator is dialed again after an error, in a large fleet.
	// It applies instead of retryPause while KeepSpares keeps idle connections to the other
	// coordinators.
	restTime = 2 * time.Second
	// answerTime is how late a response may be before Follow looks for another coordinator.
	answerTime = time.Second
	// handOverTime is how long a coordinator may be without a leader before Follow looks for
	// another one.
	handOverTime = 300 * time.Millisecond
)

// MaxWait returns how long a coordinator may delay its response to GetLeader. The call is a long
// poll: the coordinator waits until its state differs from the given state. The wait is long in a
// cluster with one coordinator, because a client has no other coordinator to switch to.
func MaxWait(state *musterv1.GetLeaderResponse) time.Duration {
	if len(state.GetCoordinators()) == 1 {
		return time.Minute
	}
	return time.Second
}

// Conn is the part of grpc.ClientConn that agents use.
type Conn interface {
	grpc.ClientConnInterface
	Close() error
	GetState() connectivity.State
	WaitForStateChange(ctx context.Context, from connectivity.State) bool
}

// Config configures a Locator. Addresses are HOST:PORT.
type Config struct {
	// Given has the addresses from the user, at least one.
	// Learned has the addresses that an earlier run passed to Save, if any.
	Given, Learned []string
	// LeaderOnly is true if only the leader is acceptable. Nodes set it.
	LeaderOnly bool
	// Dial returns a connection, which need not be established yet.
	Dial func(address string) (Conn, error)
	// Save is called with the addresses of all coordinators when they have changed. It may be nil.
	Save func([]string)
	// LastRead returns when the current connection last received data. It may be nil.
	LastRead func() time.Time
}

// Locator finds a coordinator and connects to it. It is safe for concurrent use, but only one
// search may run at a time.
type Locator struct {
	cfg Config

	mu      sync.Mutex
	learned []string
	// current is the address of the last connection.
	// term identifies the leader that the last search has found. It is different for each period of
	// leadership.
	current, term string
	// found is the connection that Replace has found. The next call of Connect returns it.
	found Conn
	// spare has idle connections to other coordinators, by address. They make a switch to a new
	// leader faster.
	// It is nil unless KeepSpares keeps such connections.
	spare map[string]Conn
	// drops counts the calls of DropSpares, which is called when the client's certificate changes.
	// A connection that was dialed before such a call uses the old certificate, so Release closes
	// that connection.
	drops int
}

// New returns a Locator.
func New(cfg Config) *Locator { return &Locator{cfg: cfg, learned: cfg.Learned, current: cfg.Given[0]} }

// Current returns the address of the last connection, or else the first given address.
func (l *Locator) Current() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

// Addresses returns all known addresses, the given ones first.
func (l *Locator) Addresses() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	given := slices.DeleteFunc(slices.Clone(l.cfg.Given), func(a string) bool { return slices.Contains(l.learned, a) })
	return append(given, l.learned...)
}

// Learn replaces the learned addresses with those that the current coordinator has sent. An empty
// list changes nothing.
func (l *Locator) Learn(state *musterv1.GetLeaderResponse) {
	l.mu.Lock()
	addresses := state.GetCoordinators()
	// If the cluster has only one coordinator, keep using the address that works. Its advertised
	// address may be a second name for the same machine, and learning that name would double the
	// connections.
	if len(addresses) == 1 && state.GetLeads() {
		addresses = slices.DeleteFunc([]string{l.current}, func(a string) bool { return slices.Contains(l.cfg.Given, a) })
	}
	changed := len(state.GetCoordinators()) > 0 && !slices.Equal(addresses, l.learned)
	if changed {
		l.learned = addresses
	}
	l.mu.Unlock()
	if changed && l.cfg.Save != nil {
		l.cfg.Save(addresses)
	}
}

// Connect returns a connection to a coordinator that works. The caller must close or release it.
//
// If only one address is known, Connect normally dials it without asking for the leader. The
// parameter refused is true if the last coordinator has rejected a call because it is not the
// leader. Connect then searches even with one address.
//
// It fails with the code Unavailable when all addresses have failed, or when ctx ends before a
// leader is found.
func (l *Locator) Connect(ctx context.Context, refused bool) (Conn, error) {
	l.mu.Lock()
	found := l.found
	l.found = nil
	l.mu.Unlock()
	if found != nil {
		return found, nil
	}
	if all := l.Addresses(); len(all) == 1 && !refused {
		return l.dial(all[0])
	}
	return l.search(ctx, "", "")
}

// Replace searches for a coordinator other than the current one, and reports whether it has found
// one. The next call of Connect returns the connection to it. Call Replace when the current
// coordinator has stopped answering.
//
// The parameter term identifies the current coordinator's period of leadership. A search for the
// leader ignores a leader that reports this term, because that is the same coordinator under
// another address. If term is empty, Replace uses the term that the last search has found.
func (l *Locator) Replace(ctx context.Context, term string) bool {
	l.mu.Lock()
	term = cmp.Or(term, l.term)
	l.mu.Unlock()
	for current := l.Current(); !slices.Equal(l.Addresses(), []string{current}); {
		if conn, err := l.search(ctx, current, term); err == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.found = conn
			return true
		}
		if !wake.Sleep(ctx, retryPause) {
			break
		}
	}
	return false
}

// Follow watches the coordinator at the other end of conn, and learns the addresses of all
// coordinators from it. It returns true when that coordinator is silent or has no leader, and
// another one works. It returns false when ctx ends, if the server does not implement GetLeader, or
// if the client has no valid credentials for that call.
func (l *Locator) Follow(ctx context.Context, conn grpc.ClientConnInterface) bool {
	var state *musterv1.GetLeaderResponse
	for {
		timeout := MaxWait(state) + answerTime
		leaderless := state != nil && state.GetTerm() == ""
		if leaderless {
			timeout = handOverTime
		}
		call, cancel := context.WithTimeout(ctx, timeout)
		var err error
		state, err = musterv1.NewCoordinatorServiceClient(conn).GetLeader(call, &musterv1.GetLeaderRequest{Previous: state})
		cancel()
		// On a slow link, the response can be queued behind a large transfer. If the connection is
		// still receiving data, stay with this coordinator, because a switch would abort the
		// transfer.
		timedOut := status.Code(err) == codes.DeadlineExceeded && !leaderless
		busy := timedOut && l.cfg.LastRead != nil && time.Since(l.cfg.LastRead()) < answerTime
		l.Learn(state)
		keepWaiting := busy && ctx.Err() == nil
		if err == nil || keepWaiting {
			continue
		}
		if code := status.Code(err); code == codes.Unimplemented || code == codes.Unauthenticated {
			return false
		}
		// Limit the search, because the current coordinator may recover.
		searching, cancel := context.WithTimeout(ctx, 2*answerTime)
		replaced := l.Replace(searching, "")
		cancel()
		if replaced {
			return true
		}
		if !wake.Sleep(ctx, retryPause) {
			return false
		}
	}
}

// reply is one response or error of a coordinator.
type reply struct {
	address string
	state   *musterv1.GetLeaderResponse
	err     error
}

// failure returns r.err with the coordinator's address.
func (r *reply) failure() error {
	return fmt.Errorf("%s: %s", r.address, status.Convert(r.err).Message())
}

// search queries all known coordinators, and also the coordinators that their responses name. It
// leaves out the address in the parameter skip. It returns the connection to the first coordinator
// that works. If LeaderOnly is set, that coordinator must be the leader, and its term (the ID of
// its period of leadership) must differ from oldTerm.
func (l *Locator) search(ctx context.Context, skip, oldTerm string) (Conn, error) {
	// resting maps an address to the time before which the address must not be dialed.
	resting := map[string]time.Time{}
	l.mu.Lock()
	spare := l.spare != nil
	current := l.current
	// l.spare has idle connections to other coordinators, but none to the current coordinator. So
	// the connection to the current coordinator has broken. Delay the query to it, and query the
	// others first.
	if len(l.spare) > 0 && l.spare[current] == nil {
		resting[current] = time.Now().Add(answerTime)
	}
	l.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	conns := map[string]Conn{}
	failed := map[string]bool{}
	following := map[string]bool{}
	replies := make(chan reply)
	defer func() {
		cancel()
		asking.Wait()
		for _, conn := range conns {
			l.Release(conn)
		}
	}()
	last := errors.New("no answer")
	ask := func(addresses []string) {
		for _, address := range addresses {
			if conns[address] != nil || address == skip || time.Now().Before(resting[address]) {
				continue
			}
			conn, err := l.dial(address)
			if err != nil {
				last = err
				continue
			}
			conns[address] = conn
			asking.Go(func() { poll(ctx, address, conn, replies, spare) })
		}
	}
	ask(l.Addresses())
	for len(failed) < len(conns) && ctx.Err() == nil {
		var r reply
		select {
		case <-ctx.Done():
			continue
		case <-time.After(retryPause):
			ask(slices.Collect(maps.Keys(resting)))
			continue
		case r = <-replies:
		}
		hasLeader := r.state.GetTerm() != ""
		isNewLeader := r.state.GetLeads() && r.state.GetTerm() != oldTerm
		acceptable := isNewLeader || !l.cfg.LeaderOnly
		works := hasLeader && acceptable
		switch {
		case works, status.Code(r.err) == codes.Unimplemented:
			conn := conns[r.address]
			delete(conns, r.address)
			l.mu.Lock()
			l.current = r.address
			l.term = r.state.GetTerm()
			l.mu.Unlock()
			l.Learn(r.state)
			return conn, nil
		case r.err != nil && spare:
			// In a large fleet, thousands of agents are searching. Close the connection, so that
			// gRPC does not keep redialing it.
			conns[r.address].Close()
			delete(conns, r.address)
			resting[r.address] = time.Now().Add(restTime)
			last = r.failure()
		case r.err != nil:
			failed[r.address] = true
			last = r.failure()
		default:
			delete(failed, r.address)
			if hasLeader {
				following[r.address] = true
			}
			// All queried coordinators have a leader, but none of them is the leader. So the leader
			// can only be the current coordinator, whose query was delayed at the start of the
			// search. End that delay.
			if len(following) == len(conns) {
				delete(resting, current)
			}
			last = fmt.Errorf("%s answers, but the leader does not", r.address)
			ask(r.state.GetCoordinators())
		}
	}
	return nil, status.Errorf(codes.Unavailable, "found no leader: %v", last)
}

// poll queries one coordinator repeatedly, and sends its replies to the channel until ctx ends.
//
// In a large fleet, poll limits the load on the coordinators in two ways. It stops after an error.
// It also pauses after each reply, because the leader's own reply usually ends the search during
// that pause.
func poll(ctx context.Context, address string, conn Conn, replies chan<- reply, largeFleet bool) {
	r := reply{address: address}
	var pause time.Duration
	for {
		if !wake.Sleep(ctx, pause) {
			return
		}
		r.state, r.err = musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{Previous: r.state})
		pause = 0
		if r.err != nil || largeFleet {
			pause = retryPause
		}
		select {
		case replies <- r:
		case <-ctx.Done():
		}
		if largeFleet && r.err != nil {
			return
		}
	}
}
