package session

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
)

// followerFault is what a fake follower does with a renewal.
type followerFault int

const (
	forwards followerFault = iota
	hangs
	refuses
	dies
)

// fakeFollowers are the two followers of a scripted coordinator.
type fakeFollowers struct {
	mu     sync.Mutex
	faults map[string]followerFault // by address
	// leaderDelay is how long the leader needs for each response, directly or through a follower.
	leaderDelay time.Duration
	got         []forwarded
}

// forwarded is a renewal that has reached a follower.
type forwarded struct {
	address string
	session int64
	number  uint64
	resume  bool
}

// announce adds the followers, if there are any, to a direct acknowledgement.
func (f *fakeFollowers) announce(ack *agentv1.RenewResponse) {
	if f == nil {
		return
	}
	ack.Coordinators = []string{"bufconn", "a", "b"}
	ack.Followers = &agentv1.Followers{Addresses: []string{"a", "b"}}
	f.mu.Lock()
	delay := f.leaderDelay
	f.mu.Unlock()
	time.Sleep(delay)
}

func (w *world) ForwardRenewals(stream agentv1.FollowerService_ForwardRenewalsServer) error {
	f := w.followers
	address := metadata.ValueFromIncomingContext(stream.Context(), ":authority")[0]
	var hello *agentv1.Hello
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		if hello == nil {
			hello = req.GetHello()
		}
		if hello.GetBootId() != "b" || hello.GetGeneration() != 4 {
			w.t.Errorf("the stream has the hello %v", hello)
		}
		resp := &agentv1.ForwardRenewalsResponse{Number: req.GetRenewal().GetNumber()}
		f.mu.Lock()
		f.got = append(f.got, forwarded{address, hello.GetSession(), resp.GetNumber(), req.GetResume()})
		fault := f.faults[address]
		delay := f.leaderDelay
		f.mu.Unlock()
		switch fault {
		case dies:
			return status.Error(codes.Unavailable, "the connection broke")
		case hangs:
			continue
		case forwards:
			resp.Ttl = durationpb.New(5 * time.Second)
		}
		time.Sleep(delay)
		if err := stream.Send(resp); err != nil {
			return err
		}
	}
}

// withFollowers runs a test when the agent renews through a follower. It passes that follower's
// address.
func withFollowers(t *testing.T, test func(w *world, preferred string)) {
	t.Helper()
	withSession(t, func(w *world) { w.followers = &fakeFollowers{faults: map[string]followerFault{}} }, func(w *world) {
		w.observe(time.Minute)
		test(w, w.observe(3 * time.Second).forwarded[0].address)
		// Let the fake coordinators finish their delays.
		w.followers.change(func(f *fakeFollowers) { f.leaderDelay = 0 })
		time.Sleep(time.Second)
	})
}

func (f *fakeFollowers) change(do func(f *fakeFollowers)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do(f)
}

// traffic is what the coordinators and the lease have seen in some time.
type traffic struct {
	direct    []uint64
	forwarded []forwarded
	// sent and acked are the calls of the lease.
	sent, acked []string
}

// observe lets time pass, and returns the traffic since the last call.
func (w *world) observe(d time.Duration) traffic {
	time.Sleep(d)
	synctest.Wait()
	var seen traffic
	w.followers.change(func(f *fakeFollowers) {
		seen.forwarded = f.got
		f.got = nil
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.renewals {
		seen.direct = append(seen.direct, r.GetNumber())
	}
	seen.sent = w.sent
	seen.acked = w.acked
	w.renewals = nil
	w.sent = nil
	w.acked = nil
	return seen
}

func (seen traffic) count(match func(forwarded) bool) (n int) {
	for _, r := range seen.forwarded {
		if match(r) {
			n++
		}
	}
	return n
}

func (seen traffic) through(address string) int {
	return seen.count(func(r forwarded) bool { return r.address == address })
}

func (seen traffic) resumptions() int { return seen.count(func(r forwarded) bool { return r.resume }) }

// unacknowledged returns the renewals without an acknowledgement, except the last one, which may
// still be under way.
func (seen traffic) unacknowledged() []string {
	return slices.DeleteFunc(slices.Clone(seen.sent[:len(seen.sent)-1]), func(id string) bool { return slices.Contains(seen.acked, id+" 5s") })
}

func TestEightOfNineRenewalsGoThroughOneFollower(t *testing.T) {
	withFollowers(t, func(w *world, preferred string) {
		seen := w.observe(90 * time.Second)
		if len(seen.direct) != 10 || seen.through(preferred) != 80 || seen.resumptions() != 0 || len(seen.unacknowledged()) > 0 {
			t.Errorf("got %+v", seen)
		}
	})
}

func TestNoRenewalIsLostWhileAFollowerFailsAndTheAgentReturnsToIt(t *testing.T) {
	for _, fault := range []followerFault{hangs, refuses, dies} {
		withFollowers(t, func(w *world, preferred string) {
			w.followers.change(func(f *fakeFollowers) { f.faults[preferred] = fault })
			seen := w.observe(avoidTime)
			if tries := seen.through(preferred); tries > 2 || len(seen.forwarded) < 50 || len(seen.unacknowledged()) > 0 {
				t.Errorf("fault %d: %d tries, %d forwarded, not acknowledged: %v", fault, tries, len(seen.forwarded), seen.unacknowledged())
			}
			// If the lease recorded a repeated renewal again, a late acknowledgement of its first
			// copy would count from the wrong time.
			if len(slices.Compact(slices.Clone(seen.sent))) != len(seen.sent) {
				t.Errorf("fault %d: sent %v", fault, seen.sent)
			}
			w.followers.change(func(f *fakeFollowers) { clear(f.faults) })
			w.observe(avoidTime + 15*time.Second)
			if got := w.observe(9 * time.Second).through(preferred); got != 8 || w.sessionCount() != 1 {
				t.Errorf("fault %d: after the repair, it gets %d of 8 renewals, in session %d", fault, got, w.sessionCount())
			}
		})
	}
}

func TestAgentRenewsDirectlyWhileAllFollowersHang(t *testing.T) {
	withFollowers(t, func(w *world, _ string) {
		w.followers.change(func(f *fakeFollowers) { f.faults = map[string]followerFault{"a": hangs, "b": hangs} })
		seen := w.observe(10 * time.Minute)
		if len(seen.direct) < 599 || len(seen.forwarded) > 40 || len(seen.unacknowledged()) > 0 {
			t.Errorf("%d direct, %d forwarded, not acknowledged: %v", len(seen.direct), len(seen.forwarded), seen.unacknowledged())
		}
	})
}

func TestSlowLeaderDoesNotDriveTheAgentAwayFromItsFollower(t *testing.T) {
	withFollowers(t, func(w *world, preferred string) {
		// The leader is quick for one direct renewal at a time. So each renewal that the follower
		// gets is late.
		for range 5 {
			w.followers.change(func(f *fakeFollowers) { f.leaderDelay = followerTimeout + 50*time.Millisecond })
			w.observe(4 * time.Second)
			w.followers.change(func(f *fakeFollowers) { f.leaderDelay = 0 })
			w.observe(renewEvery)
		}
		w.observe(time.Second)
		if got := w.observe(9 * time.Second).through(preferred); got != 8 {
			t.Errorf("it gets %d of 8 renewals", got)
		}
	})
}

// If an overloaded leader got each renewal twice, it would never catch up.
func TestSlowLeaderGetsEachRenewalOnlyOnce(t *testing.T) {
	for _, delay := range []time.Duration{followerTimeout + 50*time.Millisecond, renewEvery + 10*time.Millisecond} {
		withFollowers(t, func(w *world, _ string) {
			w.followers.change(func(f *fakeFollowers) { f.leaderDelay = delay })
			w.observe(3 * time.Second)
			if seen := w.observe(20 * time.Second); len(seen.direct) < 19 || len(seen.forwarded) > 0 {
				t.Errorf("with a delay of %v: %d direct, %d forwarded", delay, len(seen.direct), len(seen.forwarded))
			}
			w.followers.change(func(f *fakeFollowers) { f.leaderDelay = 0 })
			w.observe(2 * time.Second)
		})
	}
}

// A late batch makes many agents renew directly in the same second. They must not do that again
// every 9 s.
func TestExtraDirectRenewalDoesNotMoveTheRegularOnes(t *testing.T) {
	withFollowers(t, func(w *world, preferred string) {
		regular := w.observe(9 * time.Second).direct[0] % 9
		for range 9 {
			w.followers.change(func(f *fakeFollowers) { f.faults[preferred] = refuses })
			w.observe(time.Second)
			w.followers.change(func(f *fakeFollowers) { clear(f.faults) })
			if seen := w.observe(9 * time.Second); len(seen.direct) != 1 || seen.direct[0]%9 != regular {
				t.Errorf("got the direct renewals %v, want one with the remainder %d", seen.direct, regular)
			}
		}
	})
}

func TestAgentWhoseLeaderIsSilentAsksTheFollowerOnlyToResume(t *testing.T) {
	withFollowers(t, func(w *world, _ string) {
		w.silent.Store(true)
		w.observe(10 * time.Second)
		seen := w.observe(10 * time.Second)
		if len(seen.direct) != 10 || len(seen.forwarded) != 10 || seen.resumptions() != 10 || len(seen.unacknowledged()) > 0 {
			t.Errorf("got %+v", seen)
		}
	})
}

func TestRenewalForNewAssignmentsGoesDirectly(t *testing.T) {
	withFollowers(t, func(w *world, _ string) {
		for range 3 {
			w.observe(renewEvery / 3)
			w.link(1).assign(&agentv1.Assignments{Assignments: []*agentv1.Assignment{}})
			if seen := w.observe(0); len(seen.direct) != 1 || len(seen.forwarded) != 0 {
				t.Errorf("got %+v", seen)
			}
		}
	})
}

func TestFollowerKeepsTheLeaseFromTheEndOfASessionUntilALeaderAnswers(t *testing.T) {
	withFollowers(t, func(w *world, _ string) {
		leaderAnswers, turn := make(chan struct{}), make(chan struct{})
		w.resuming = func(stream agentv1.AgentService_ResumeLeaseServer) error {
			<-leaderAnswers
			for {
				if _, err := stream.Recv(); err != nil {
					return err
				}
				resp := &agentv1.ResumeLeaseResponse{Ttl: durationpb.New(5 * time.Second)}
				select {
				case <-turn:
					resp.Turn = true
				default:
				}
				_ = stream.Send(resp) // Recv returns the error
			}
		}
		w.link(1).ended <- errLeaderDied
		seen := w.observe(20 * time.Second)
		if seen.resumptions() != 20 || len(seen.acked) != 20 || !slices.Contains(seen.acked, fmt.Sprintf("1/%d 5s", seen.forwarded[0].number)) {
			t.Errorf("without a leader: %+v", seen)
		}
		close(leaderAnswers)
		w.observe(2 * time.Second)
		if seen := w.observe(10 * time.Second); len(seen.forwarded) > 1 {
			t.Errorf("while a leader answers: %+v", seen)
		}
		close(turn)
		w.observe(2 * time.Second)
		seen = w.observe(time.Minute)
		if len(seen.forwarded) < 40 || seen.count(func(r forwarded) bool { return r.session != 2 || r.resume }) > 0 {
			t.Errorf("in the next session: %+v", seen)
		}
	})
}

// returnAfterTakeover ends the session in a fleet of 4,000 nodes, and returns when the agent has
// opened the next one. The follower gets the fault after the given time.
func returnAfterTakeover(t *testing.T, fault followerFault, after time.Duration) (took time.Duration) {
	t.Helper()
	withFollowers(t, func(w *world, preferred string) {
		w.s.spread.Store(int64(takeoverSpread))
		time.AfterFunc(after, func() { w.followers.change(func(f *fakeFollowers) { f.faults[preferred] = fault }) })
		synctest.Wait()
		ended := time.Now()
		w.link(1).ended <- errLeaderDied
		w.observe(10 * time.Second)
		took = w.link(2).at.Sub(ended)
	})
	return took
}

const takeoverSpread = 2 * time.Second

func TestAgentTakesItsTimeOnlyWhileItsFollowerKeepsTheLease(t *testing.T) {
	const longestStagger = takeoverSpread * 5 / 4
	for name, tc := range map[string]struct {
		fault        followerFault
		after        time.Duration
		above, below time.Duration // the bounds of the slowest return
	}{
		"the follower works":        {forwards, 0, longestStagger + renewEvery, longestStagger + takeoverSpread},
		"it hangs":                  {hangs, 0, 0, longestStagger},
		"it works once, then dies":  {dies, 1100 * time.Millisecond, 0, longestStagger},
		"it has no leader":          {refuses, 0, 0, longestStagger},
		"it works once, then hangs": {hangs, 1100 * time.Millisecond, longestStagger, longestStagger + renewEvery + followerTimeout},
	} {
		var took []time.Duration
		for range 60 {
			took = append(took, returnAfterTakeover(t, tc.fault, tc.after))
		}
		fastest, slowest := slices.Min(took), slices.Max(took)
		if fastest < takeoverSpread*3/4 || slowest < tc.above || slowest > tc.below {
			t.Errorf("%s: the agent returns after %v to %v", name, fastest, slowest)
		}
	}
}
