// Package locator finds a coordinator that works. Agents and clients use it.
//
// A Locator starts with the addresses that a user gave, and learns the others. It asks all of them at once who leads, so a dead
// one costs no time. A node needs the leader itself. Outposts and clients can use any coordinator that has contact with the leader.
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
	// LargeFleet is the number of nodes from which their return to a new leader needs pacing.
	LargeFleet = 200
	// SpreadPerNode is what each node adds to the time over which agents spread their return. So about 2,000 arrive per second.
	SpreadPerNode = 500 * time.Microsecond
)

const (
	// retryPause is the pause before a coordinator that has failed is asked again. It delays no other.
	retryPause = 250 * time.Millisecond
	// restTime replaces retryPause while standby connections are kept.
	restTime = 2 * time.Second
	// answerTime is how late a response may be before Follow looks for another coordinator.
	answerTime = time.Second
	// handOverTime is how long a coordinator may be without a leader before Follow looks for another one.
	handOverTime = 300 * time.Millisecond
)

// MaxWait returns how long GetLeader waits for a change of the given state. With one coordinator, there is no other to switch to.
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
	// Given has at least one address. Learned has the last argument of Save, if there is one.
	Given, Learned []string
	// LeaderOnly is true for nodes.
	LeaderOnly bool
	// Dial returns a connection, which need not be established yet.
	Dial func(address string) (Conn, error)
	// Save is called with the addresses of all coordinators when they have changed. It may be nil.
	Save func([]string)
	// LastRead returns when the current connection last received data. It may be nil.
	LastRead func() time.Time
}

// Locator is safe for concurrent use, but only one search may run at a time.
type Locator struct {
	cfg Config

	mu      sync.Mutex
	learned []string
	// current is the address of the last connection, and term the last term that a search has found.
	current, term string
	// found is the result of Replace, for the next call of Connect.
	found Conn
	// standby has unused connections by address. It is nil unless KeepStandby keeps connections.
	standby map[string]Conn
	// drops counts the calls of DropStandby. A connection that was in use during such a call is not kept.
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

// Learn replaces the learned addresses with those that the current coordinator has sent. An empty list changes nothing.
func (l *Locator) Learn(state *musterv1.GetLeaderResponse) {
	l.mu.Lock()
	addresses := state.GetCoordinators()
	if len(addresses) == 1 && state.GetLeads() { // a second name for the only coordinator would double the connections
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

// Connect returns a connection to a coordinator that works. The caller must close or release it. If there is only one address,
// Connect sends no question, unless refused is true. Set that if the last coordinator has said that it does not lead.
//
// It fails with the code Unavailable when all addresses have failed, or when ctx ends before a leader is found.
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

// Replace looks for another coordinator than the current one, and reports whether it has found one. The next call of Connect
// returns it. It is for a coordinator that has stopped answering. A leader with the given term does not count, because it is the
// same one under another address. The term defaults to the one that the last search has found.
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

// Follow learns the addresses through the current connection. It returns true when that coordinator is silent or has no leader,
// and another one works. It returns false when ctx ends, or if the server does not support this.
func (l *Locator) Follow(ctx context.Context, conn grpc.ClientConnInterface) bool {
	for state := (*musterv1.GetLeaderResponse)(nil); ; {
		timeout := MaxWait(state) + answerTime
		leaderless := state != nil && state.GetTerm() == ""
		if leaderless {
			timeout = handOverTime
		}
		call, cancel := context.WithTimeout(ctx, timeout)
		var err error
		state, err = musterv1.NewCoordinatorServiceClient(conn).GetLeader(call, &musterv1.GetLeaderRequest{Previous: state})
		cancel()
		// On a slow link, the response can wait behind a large transfer. A switch would abort that transfer.
		busy := status.Code(err) == codes.DeadlineExceeded && !leaderless && l.cfg.LastRead != nil && time.Since(l.cfg.LastRead()) < answerTime
		l.Learn(state)
		if err == nil || busy && ctx.Err() == nil {
			continue
		}
		searching, cancel := context.WithTimeout(ctx, 2*answerTime) // the current coordinator may recover
		replaced := status.Code(err) != codes.Unimplemented && l.Replace(searching, "")
		cancel()
		if replaced || status.Code(err) == codes.Unimplemented || !wake.Sleep(ctx, retryPause) {
			return replaced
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

// search asks all coordinators but one, and returns the connection to the first that works. It also asks those that they name.
func (l *Locator) search(ctx context.Context, skip, oldTerm string) (Conn, error) {
	resting := map[string]time.Time{}
	l.mu.Lock()
	standby := l.standby != nil
	current := l.current
	if len(l.standby) > 0 && l.standby[current] == nil { // its connection has broken, so ask the others first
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
			asking.Go(func() { poll(ctx, address, conn, replies, standby) })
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
		works := r.state.GetTerm() != "" && (!l.cfg.LeaderOnly || r.state.GetLeads() && r.state.GetTerm() != oldTerm)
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
		case r.err != nil && standby: // thousands of agents are searching, so don't let gRPC dial again and again
			conns[r.address].Close()
			delete(conns, r.address)
			resting[r.address] = time.Now().Add(restTime)
			last = r.failure()
		case r.err != nil:
			failed[r.address] = true
			last = r.failure()
		default:
			delete(failed, r.address)
			if r.state.GetTerm() != "" {
				following[r.address] = true
			}
			if len(following) == len(conns) { // only the current one can be their leader
				delete(resting, current)
			}
			last = fmt.Errorf("%s answers, but the leader does not", r.address)
			ask(r.state.GetCoordinators())
		}
	}
	return nil, status.Errorf(codes.Unavailable, "found no leader: %v", last)
}

// poll sends a coordinator's replies to a channel until ctx ends. In a large fleet, it also stops after an error. And it pauses
// after each reply, because the leader's own reply usually ends the search first.
func poll(ctx context.Context, address string, conn Conn, replies chan<- reply, largeFleet bool) {
	for r, pause := (reply{address: address}), time.Duration(0); (!largeFleet || r.err == nil) && wake.Sleep(ctx, pause); {
		r.state, r.err = musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{Previous: r.state})
		pause = 0
		if r.err != nil || largeFleet {
			pause = retryPause
		}
		select {
		case replies <- r:
		case <-ctx.Done():
		}
	}
}
