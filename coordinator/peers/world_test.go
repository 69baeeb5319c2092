package peers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

var errBroken = errors.New("broken")

// fakeRaft records the changes of the membership.
type fakeRaft struct {
	full, broken atomic.Bool
	removed      chan struct{}
	// votes has a bool for the ID of each member.
	votes sync.Map

	mu      sync.Mutex
	changes []string
}

func (r *fakeRaft) Leads() bool              { return true }
func (r *fakeRaft) Alone() bool              { return len(r.Addresses()) == 1 }
func (r *fakeRaft) DiskFull() bool           { return r.full.Load() }
func (r *fakeRaft) Removed() <-chan struct{} { return r.removed }

func (r *fakeRaft) Votes(id uint64) bool {
	votes, _ := r.votes.Load(id)
	return votes == true
}

func (r *fakeRaft) Addresses() (all []string) {
	for id := range r.votes.Range {
		all = append(all, fmt.Sprint(id))
	}
	return all
}

func (r *fakeRaft) change(verb string, object any, apply func()) error {
	if r.broken.Load() {
		return errBroken
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes = append(r.changes, fmt.Sprint(verb, " ", object))
	apply()
	return nil
}

func (r *fakeRaft) Advertise(_ context.Context, address string) error {
	return r.change("advertise", address, func() {})
}
func (r *fakeRaft) HandOver(_ context.Context, id uint64) error {
	return r.change("hand over to", id, func() {})
}

func (r *fakeRaft) AddLearner(_ context.Context, id uint64, address string) error {
	return r.change("add", address, func() { r.votes.Store(id, false) })
}

func (r *fakeRaft) Promote(_ context.Context, id uint64) error {
	return r.change("promote", id, func() { r.votes.Store(id, true) })
}

func (r *fakeRaft) Remove(_ context.Context, id uint64) error {
	return r.change("remove", id, func() { r.votes.Delete(id) })
}

func (r *fakeRaft) history() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.changes, ", ")
}

// world is the coordinator c1 with a store in memory. The other coordinators only answer
// heartbeats.
type world struct {
	*Peers
	t     *testing.T
	store *storetest.Faults
	raft  *fakeRaft
	// states has the state of each other coordinator by its number. See inCluster.
	states sync.Map
	// announced is the latest heartbeat that c1 has sent.
	announced atomic.Pointer[peerv1.HeartbeatRequest]
	// onTime and arriving are the results of TermDeps.Nodes.
	onTime   atomic.Int32
	arriving atomic.Bool
	// followers belongs to the latest term, and ended gets the cause of each term's end.
	followers atomic.Pointer[Followers]
	ended     chan error
}

func member(n int) Member {
	return Member{ID: fmt.Sprint(n), Directory: fmt.Sprint(n), Name: fmt.Sprint("c", n), Address: fmt.Sprintf("host%d:1", n), Version: "1"}
}

// inCluster runs a test in fake time. others has a word for each of c2, c3 and so on, after
// "external:" for an external etcd. A word is "ok", or combines "learner" with the states that
// respond knows.
func inCluster(t *testing.T, others string, test func(w *world)) {
	t.Run(others, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := &world{t: t, store: storetest.NewFaults(memory.New()), raft: &fakeRaft{removed: make(chan struct{})}, ended: make(chan error, 1000)}
			t.Cleanup(func() { w.store.Close() })
			deps := Deps{Memory: clock.NewMemory(clock.Runtime()), Log: slog.New(slog.DiscardHandler)}
			deps.Cache = store.NewCache(w.store, deps.Log)
			go deps.Cache.Run(t.Context())
			<-deps.Cache.Ready()
			others, external := strings.CutPrefix(others, "external:")
			if !external {
				deps.Raft = w.raft
			}
			w.Peers = New(Config{ID: "1", Name: "c1", Address: member(1).Address}, deps)
			for n := 2; n <= 9; n++ {
				w.connect(n)
			}
			for i, state := range strings.Fields("ok " + others) {
				w.states.Store(i+1, state)
				w.raft.votes.Store(uint64(i+1), !strings.Contains(state, "learner"))
				w.edit(func(r *Roster) { r.put(member(i + 1)) })
			}
			test(w)
		})
	})
}

// connect gives c1 a connection whose calls end in respond.
func (w *world) connect(n int) {
	intercept := func(ctx context.Context, _ string, req, resp any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
		w.announced.Store(req.(*peerv1.HeartbeatRequest))
		return w.respond(ctx, n, resp.(*peerv1.HeartbeatResponse))
	}
	conn, err := grpc.NewClient("passthrough:///", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return nil, errBroken }), grpc.WithUnaryInterceptor(intercept))
	w.expect(err, nil)
	w.t.Cleanup(func() { conn.Close() })
	w.conns[member(n).Address] = conn
}

func (w *world) respond(ctx context.Context, n int, resp *peerv1.HeartbeatResponse) error {
	states, _ := w.states.LoadOrStore(n, "dead")
	resp.Id = member(n).ID
	resp.Revision = w.deps.Cache.View().Revision()
	for state := range strings.SplitSeq(states.(string), "+") {
		if offset, err := time.ParseDuration(state); err == nil { // of its clock
			resp.Time = timestamppb.New(time.Now().Add(offset))
		}
		switch state {
		case "slowdisk":
			resp.Problems = []*musterv1.Problem{{Name: problems.StoreDiskSlow, Summary: member(n).Name + " has a slow disk"}}
		case "dead":
			<-ctx.Done()
			return ctx.Err()
		case "stuck":
			resp.Revision = 1
		case "full":
			resp.DiskFull = true
		case "troubled":
			own := &Peers{deps: Deps{Problems: func() []problems.Problem {
				return []problems.Problem{
					{Name: problems.SnapshotsFailing, Coordinator: member(n).Name, Summary: member(n).Name + " fails"},
					{Name: problems.EtcdMemberUnhealthy, Subject: "e1", Summary: "e1 is sick"},
				}
			}}}
			resp.Problems = own.ownProblems()
		case "unrenewed":
			resp.CertificateExpiry = timestamppb.New(time.Date(2000, 1, 20, 0, 0, 0, 0, time.UTC))
		case "keeps":
			resp.KeepsTerm = true
		case "jerky": // it answers only at full seconds
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
		case "popular":
			resp.WaitingNodes = 3
		case "led": // it had a leader n seconds ago
			resp.SinceLeader = durationpb.New(time.Duration(n) * time.Second)
			resp.LeaderSteadyTime = timestamppb.New(time.Now().Add(-resp.GetSinceLeader().AsDuration()))
			resp.LeaderSteadyAge = resp.GetSinceLeader()
		}
	}
	return nil
}

// lead lets c1 win every election, and returns its first term.
func (w *world) lead() *Followers {
	began := time.Now()
	cfg := election.Config{Name: "c1", StoreFull: w.NoteFullStore, Now: func() time.Duration { return time.Since(began) }}
	if w.deps.Raft != nil {
		cfg.Raft = w.Peers
	}
	deps := TermDeps{Admit: admit, SteadyTime: time.Now, Nodes: func() (int, bool) { return int(w.onTime.Load()), w.arriving.Load() }}
	deps.Revoke = func(context.Context, string) error { return nil }
	deps.Reach = func(_ context.Context, address string) error {
		if strings.HasSuffix(address, ":9") {
			return errBroken
		}
		return nil
	}
	go election.New(cfg, w.store, w.deps.Cache, w.deps.Log).Run(w.t.Context(), func(ctx context.Context, term *election.Term) error {
		defer func() { w.ended <- context.Cause(ctx) }()
		w.followers.Store(w.Followers(term, deps))
		return w.followers.Load().Run(ctx)
	})
	sleep(time.Millisecond)
	return w.followers.Load()
}

// admit accepts the empty secret. It calls check twice, as after a conflict.
func admit(_ context.Context, req *peerv1.JoinRequest, check func() error) (*peerv1.JoinResponse, error) {
	if req.GetSecret() != "" {
		return nil, errBroken
	}
	return &peerv1.JoinResponse{}, errors.Join(check(), check())
}

func (w *world) edit(change func(*Roster)) {
	w.expect(w.updateRoster(w.t.Context(), w.store, func(r *Roster) error {
		change(r)
		return nil
	}), nil)
	synctest.Wait()
}

func (w *world) listed(name string) bool {
	return slices.ContainsFunc(w.Members(), func(m Member) bool { return m.Name == name })
}

func (w *world) expect(got, want error) {
	w.t.Helper()
	if !errors.Is(got, want) {
		w.t.Errorf("got %v, want %v", got, want)
	}
}

// equal compares the printed forms.
func (w *world) equal(what string, got, want any) {
	w.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		w.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
