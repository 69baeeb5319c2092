package peers

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// hear sends c1 a heartbeat of the term with the given revision, and returns its leader. The
// leader's address is that revision.
func (w *world) hear(revision int64) *Leader {
	w.Heartbeat(w.t.Context(), &peerv1.HeartbeatRequest{
		Term: fmt.Sprint("t", revision), Revision: revision, Address: fmt.Sprint(revision), SteadyTime: timestamppb.Now(),
	})
	l, _ := w.Leader()
	return l
}

// report returns the response to a heartbeat without a term.
func (w *world) report() *peerv1.HeartbeatResponse {
	resp, _ := w.Heartbeat(w.t.Context(), &peerv1.HeartbeatRequest{})
	return resp
}

func (w *world) run() <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- w.Run(w.t.Context()) }()
	sleep(0)
	return ended
}

func TestAFollowerFollowsTheLatestTermThatItHasHeard(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		latest := int64(0)
		for _, revision := range []int64{5, 5, 4, 7, 5, 6, 7, 7, 7, 9, 8} {
			latest = max(latest, revision)
			w.equal("leader", w.hear(revision).Address, latest)
			sleep(maxSilence / 4)
		}
		_, terms := w.Contact()
		w.equal("terms", terms, 3)
	})
}

func TestAReplacedLeaderGetsAMomentForItsLastAnswers(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		old, next := w.hear(1), w.hear(2)
		sleep(lastAnswers - 1)
		w.expect(old.Context.Err(), nil)
		sleep(1)
		w.expect(old.Context.Err(), context.Canceled)
		w.expect(next.Context.Err(), nil)
	})
}

func TestASilentLeaderIsDroppedAndLaterTheQuorumCountsAsLost(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		leaderAfter := func(d time.Duration, known bool, want error) {
			w.t.Helper()
			sleep(d)
			l, err := w.Leader()
			w.equal("has a leader", l != nil, known)
			w.expect(err, want)
		}
		w.equal("has had a leader", w.report().GetSinceLeader() != nil, false)
		leaderAfter(0, false, nil)
		for range 3 {
			w.hear(5)
			leaderAfter(maxSilence-1, true, nil)
		}
		w.hear(4)
		leaderAfter(1, false, nil)
		leaderAfter(electionTime-1, false, nil)
		leaderAfter(1, false, ErrNoQuorum)
		w.equal("time without a leader", w.report().GetSinceLeader().AsDuration(), maxSilence+electionTime)
	})
}

func TestAFollowerReportsItsCopyAndItsDisk(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.raft.full.Store(true)
		w.equal("response", w.report(), &peerv1.HeartbeatResponse{
			Id: "1", Revision: w.deps.Cache.View().Revision(), DiskFull: true, ReadsPartitioned: true, Time: timestamppb.Now(),
			Capability: int32(spec.OwnCapability),
		})
	})
}

// awaitChange calls GetLeader in the background, for a caller that knows the current state. The
// channel gets the term or the error.
func (w *world) awaitChange(caller string) <-chan string {
	uri, _ := url.Parse("muster://" + caller)
	chain := []*x509.Certificate{{URIs: []*url.URL{uri}}}
	info := credentials.TLSInfo{State: tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}}
	authorize, _ := trust.Access(w.deps.Log, trust.NewUsers(w.deps.Cache.View))
	method := &grpc.UnaryServerInfo{FullMethod: musterv1.CoordinatorService_GetLeader_FullMethodName}
	state, _ := w.State()
	result := make(chan string, 1)
	go authorize(peer.NewContext(w.t.Context(), &peer.Peer{AuthInfo: info}), nil, method, func(ctx context.Context, _ any) (any, error) {
		resp, err := w.GetLeader(ctx, &musterv1.GetLeaderRequest{Previous: state})
		if err != nil {
			result <- err.Error()
		} else {
			result <- resp.GetTerm()
		}
		return resp, err
	})
	sleep(0)
	return result
}

func TestGetLeaderWaitsForNewsAndCountsEachWaitingNodeOnce(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.run()
		began := time.Now()
		old, _ := w.State()
		var result <-chan string
		for _, caller := range []string{"node/a", "node/a", "node/b", "node/o?role=outpost", "user/ada?role=admin"} {
			result = w.awaitChange(caller)
		}
		w.equal("waiting nodes", w.report().GetWaitingNodes(), 2)
		w.hear(5)
		w.equal("term", <-result, "t5")
		w.GetLeader(w.t.Context(), &musterv1.GetLeaderRequest{Previous: old})
		w.equal("wait for news", time.Since(began), "0s")
		w.equal("term", <-w.awaitChange("node/a"), "t5")
		w.equal("wait without news", time.Since(began), time.Second)
		w.equal("waiting nodes", w.report().GetWaitingNodes(), 0)
	})
}

func TestAwaitLeaderReturnsWithTheFirstHeartbeat(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		time.AfterFunc(90*time.Second, func() { w.hear(5) })
		for _, want := range []bool{false, true} {
			ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
			w.equal("has a leader", w.AwaitLeader(ctx), want)
			cancel()
		}
	})
}

func TestAddressesAndConnectionsFollowTheRoster(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.run()
		kept, _ := w.Conn("host2:1")
		dropped, _ := w.Conn("host3:1")
		result := w.awaitChange("node/a")
		w.edit(func(r *Roster) { r.remove("3") })
		w.equal("addresses", w.Addresses(), "[host1:1 host2:1]")
		w.equal("informed callers", len(result), 1)
		w.equal("connection to c2", kept.GetState(), connectivity.Idle)
		w.equal("connection to c3", dropped.GetState(), connectivity.Shutdown)
	})
}

func TestRunAndWaitingCallsEndAfterARemovalOrDamage(t *testing.T) {
	damage := store.Txn{Then: []store.Write{{Key: RosterKey, Value: &spec.Blob{}}}}
	for _, tt := range []struct {
		event func(*world)
		want  error
	}{
		{func(w *world) { w.edit(func(r *Roster) { r.remove("1") }) }, store.ErrRemoved},
		{func(w *world) { close(w.raft.removed) }, store.ErrRemoved},
		{func(w *world) { w.store.Commit(w.t.Context(), damage) }, store.ErrDamaged},
	} {
		inCluster(t, "ok ok", func(w *world) {
			ended, result := w.run(), w.awaitChange("node/a")
			tt.event(w)
			w.expect(<-ended, tt.want)
			w.equal("GetLeader", <-result, store.ErrClosed)
		})
	}
}

func TestAFollowerServesOnlyTheMethodsThatNeedNoTerm(t *testing.T) {
	server := grpc.NewServer()
	defer server.Stop()
	New(Config{}, Deps{}).RegisterServices(server)
	served := map[string]bool{}
	for _, service := range server.GetServiceInfo() {
		for _, m := range service.Methods {
			served[m.Name] = true
		}
	}
	if len(served) != 4 || !served["Relay"] || !served["Heartbeat"] || !served["GetLeader"] || !served["GetTime"] {
		t.Errorf("it serves %v", served)
	}
}
