package peers

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestFollowerWhoseCopyStandsStillIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &Followers{answers: map[string]answer{}}
		for _, phase := range []struct {
			what                   string
			leader, follower, step int64
			ready                  bool
		}{
			{"no writes", 10, 10, 0, true},
			{"always a little behind", 20, 15, 1, true},
			{"misses one write", 101, 100, 0, false},
			{"has caught up", 101, 101, 0, true},
		} {
			for i := range int64(20) {
				f.record(&peerv1.HeartbeatResponse{Id: "b", Revision: phase.follower + i*phase.step}, phase.leader+i*phase.step, time.Now())
				time.Sleep(heartbeatInterval)
			}
			if got := (status{answer: f.answers["b"], reachable: true}).ready(); got != phase.ready {
				t.Errorf("%s: ready is %t", phase.what, got)
			}
		}
	})
}

func TestFollowerWithAnEmptyOrDistantCopyIsNotReady(t *testing.T) {
	for _, tt := range []struct {
		revision, lag int64
		ready         bool
	}{{0, 0, false}, {1, maxLag, true}, {1, maxLag + 1, false}} {
		s := status{reachable: true, answer: answer{HeartbeatResponse: &peerv1.HeartbeatResponse{Revision: tt.revision}, lag: tt.lag}}
		if s.ready() != tt.ready {
			t.Errorf("%+v: ready is %t", tt, s.ready())
		}
	}
}

func TestALeaderAnnouncesItsTermOnlyWhileItIsCertain(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		term := w.lead().term
		sent := w.announced.Load()
		w.equal("heartbeat", sent,
			&peerv1.HeartbeatRequest{Term: term.ID, Revision: term.Revision, Address: "host1:1", SteadyTime: sent.GetSteadyTime()})
		w.store.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: errBroken} })
		sleep(fence.Certainty)
		w.announced.Store(nil)
		sleep(time.Second)
		w.equal("sends heartbeats in doubt", w.announced.Load() != nil, false)
		w.equal("seconds in doubt", w.report().GetSinceLeader().GetSeconds(), 1)
		<-w.ended
		state, _ := w.State()
		w.equal("leads after its term", state.GetLeads(), false)
	})
}

func TestOnlyTheHeartbeatOfALaterTermDeposesALeader(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		term := w.lead().term
		w.equal("leads after an earlier term", w.hear(term.Revision-1).Self, true)
		w.equal("leads after a later term", w.hear(term.Revision+1).Self, false)
		sleep(lastAnswers)
		w.equal("certain", term.Certain(), false)
	})
}

func TestAFollowerIsReachableUntilItIsSilentForTwoSeconds(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		f := w.lead()
		w.equal("all answer", w.AllAnswer(w.t.Context()), true)
		w.states.Store(2, "dead")
		sleep(maxSilence - heartbeatInterval)
		w.equal("reachable", f.Reachable(), "[host2:1 host3:1]")
		sleep(heartbeatInterval)
		w.equal("reachable", f.Reachable(), "[host3:1]")
		w.equal("problem", f.List().GetCoordinators()[1].GetMessage(), "no answer for 2s")
		w.equal("tolerated failures", f.List().GetFailuresTolerated(), 0)
		w.equal("all answer", w.AllAnswer(w.t.Context()), false)
	})
}

func TestLastLeaderIsTheLatestThatAnyCoordinatorKnows(t *testing.T) {
	inCluster(t, "ok led led dead", func(w *world) {
		began := time.Now()
		w.equal("age", began.Sub(w.LastLeader(w.t.Context())), 3*time.Second)
		w.hear(5)
		w.equal("age after a heartbeat", time.Since(w.LastLeader(w.t.Context())), "0s")
		w.equal("time of both calls", time.Since(began), heartbeatInterval)
	})
}

func TestTheListShowsWhichCoordinatorsMayStop(t *testing.T) {
	for others, want := range map[string]struct {
		tolerated int
		mayStop   string
		// role and problem are those of the last coordinator.
		role, problem string
	}{
		"":                  {0, "", "LEADER", ""},
		"ok":                {0, "", "FOLLOWER", ""},
		"learner":           {0, "c2", "LEARNER", "gets its vote together"},
		"ok full":           {1, "c1 c2 c3", "FOLLOWER", "its disk is full"},
		"ok dead":           {0, "c3", "FOLLOWER", "no answer for at least 1s"},
		"ok stuck":          {0, "", "FOLLOWER", "is catching up"},
		"dead dead":         {0, "", "FOLLOWER", "no answer"},
		"ok ok ok":          {1, "c1 c2 c3 c4", "FOLLOWER", ""},
		"ok ok ok ok":       {2, "c1 c2 c3 c4 c5", "FOLLOWER", ""},
		"external: dead ok": {1, "c1 c2 c3", "FOLLOWER", ""},
	} {
		inCluster(t, others, func(w *world) {
			f := w.lead()
			if strings.Contains(others, "stuck") {
				sleep(2 * maxSilence)
			}
			list := f.List()
			var mayStop []string
			for _, c := range list.GetCoordinators() {
				if c.GetMayStop() {
					mayStop = append(mayStop, c.GetName())
				}
			}
			w.equal("tolerated failures", list.GetFailuresTolerated(), want.tolerated)
			w.equal("may stop", strings.Join(mayStop, " "), want.mayStop)
			last := list.GetCoordinators()[len(w.Members())-1]
			w.equal("role", last.GetRole(), "COORDINATOR_ROLE_"+want.role)
			if got := last.GetMessage(); !strings.HasPrefix(got, want.problem) || (got == "") != (want.problem == "") {
				w.t.Errorf("the problem is %q, want %q", got, want.problem)
			}
		})
	}
}

func TestALeaderHandsOverOnlyToAVoterThatCanWork(t *testing.T) {
	for others, want := range map[string]string{
		"dead stuck full dead learner":       "",
		"dead stuck full ok learner+popular": "hand over to 5",
		"ok popular ok":                      "hand over to 3",
	} {
		inCluster(t, others, func(w *world) {
			w.arriving.Store(true)
			f := w.lead()
			sleep(2 * maxSilence)
			w.raft.broken.Store(true)
			w.equal("hands over without Raft", f.HandOver(w.t.Context(), "test") || !f.term.Certain(), false)
			w.raft.broken.Store(false)
			w.equal("hands over", f.HandOver(w.t.Context(), "test"), want != "")
			w.equal("still leads", f.term.Certain(), want == "")
			w.equal("Raft", w.raft.history(), want)
		})
	}
}

func TestALeaderHandsOverIfMoreAgentsKeepReachingAnotherCoordinator(t *testing.T) {
	inCluster(t, "external: popular", func(w *world) {
		f := w.lead()
		for _, phase := range []struct {
			what            string
			onTime          int32
			rounds          time.Duration
			arriving, leads bool
		}{
			{"for a moment", 2, 1, false, true},
			{"equally many", 3, 9, false, true},
			{"while agents arrive", 2, 9, true, true},
			{"twice in a row", 2, 2, false, false},
		} {
			w.onTime.Store(phase.onTime)
			w.arriving.Store(phase.arriving)
			sleep(phase.rounds * heartbeatInterval)
			w.equal(phase.what, f.term.Certain(), phase.leads)
		}
	})
}

func TestALeaderWithAFullDiskHandsOverAtALimitedRate(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.raft.full.Store(true)
		w.lead()
		for more := range 2 {
			sleep(handOverPause)
			w.equal("ended terms", len(w.ended), handOverBurst+more)
		}
		for len(w.ended) > 0 {
			w.expect(<-w.ended, election.ErrHandOver)
		}
	})
}

func TestLeaderWarnsWhileClocksDiffer(t *testing.T) {
	inCluster(t, "30m -5s 3s -3s ok", func(w *world) {
		f := w.lead()
		w.equal("warnings", f.clockWarnings(), []string{
			"the clock of c2 is 30m0s ahead of that of c1: check the time service on both",
			"the clock of c3 is 5s behind that of c1: check the time service on both",
		})
		w.states.Store(2, "0s")
		w.states.Store(3, "dead")
		sleep(2 * maxSilence)
		w.equal("later warnings", f.clockWarnings(), "[]")
	})
}

func TestAnOverloadedLeaderKeepsItsTermWhileAgentsAskTheOthers(t *testing.T) {
	inCluster(t, "external: jerky", func(w *world) {
		f := w.lead()
		sleep(3 * time.Second)
		w.states.Store(2, "jerky+popular")
		sleep(time.Minute)
		w.equal("leads", f.term.Certain(), true)
		w.states.Store(2, "popular")
		sleep(3 * maxSilence)
		w.equal("leads once the overload is no excuse", f.term.Certain(), false)
	})
}

func TestInALargeFleetRaftReturnsToALeaderThatKeepsItsTerm(t *testing.T) {
	for _, tt := range []struct {
		others string
		nodes  int
		want   string
	}{
		{"dead keeps", locator.LargeFleet, "hand over to 3"},
		{"ok keeps", locator.LargeFleet - 1, ""},
		{"ok dead", locator.LargeFleet, ""},
		{"ok keeps+full", locator.LargeFleet, ""},
	} {
		inCluster(t, tt.others, func(w *world) {
			for n := range tt.nodes {
				_, err := w.store.Commit(w.t.Context(), store.Swap(store.Key{Family: store.NodeLeases, Name: fmt.Sprint(n)}, 0, &spec.NodeLease{}))
				w.expect(err, nil)
			}
			synctest.Wait()
			began := time.Now()
			w.equal("yields", w.Yield(w.t.Context()), tt.want != "")
			w.equal("Raft", w.raft.history(), tt.want)
			w.equal("delays a takeover", time.Since(began) > locator.LargeFleet*locator.SpreadPerNode, false)
			w.raft.broken.Store(true)
			w.equal("yields to a member that can't lead Raft", w.Yield(w.t.Context()), false)
		})
	}
}

func TestALeaderKeepsItsTermUnlessItDoubtsOrHandsOver(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.equal("before its term", w.report().GetKeepsTerm(), false)
		f := w.lead()
		w.raft.broken.Store(true)
		f.HandOver(w.t.Context(), "test")
		w.equal("after a failed hand-over", w.report().GetKeepsTerm(), true)
		w.raft.broken.Store(false)
		f.HandOver(w.t.Context(), "test")
		w.equal("after a hand-over", w.report().GetKeepsTerm(), false)
		sleep(maxSilence)
		w.equal("in its next term", w.report().GetKeepsTerm(), true)
		w.store.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: errBroken} })
		sleep(fence.Certainty + maxAnswerGap)
		w.equal("in doubt", w.report().GetKeepsTerm(), false)
	})
}

func TestACrowdOfWaitingNodesIsWokenGraduallyAndOnlyByTheLeader(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		const crowd = 1000
		w.run()
		for n := range crowd {
			w.awaitChange(fmt.Sprint("node/n", n))
		}
		w.hear(1)
		sleep(time.Millisecond)
		w.equal("waiting after another coordinator's election", w.report().GetWaitingNodes(), crowd-locator.LargeFleet)
		sleep(time.Second)
		w.lead()
		w.equal("most still wait", w.report().GetWaitingNodes() > crowd/2, true)
		sleep(crowd * locator.SpreadPerNode)
		w.equal("waiting at the end", w.report().GetWaitingNodes(), 0)
	})
}

func TestSteadyTimePassesFromLeadersToFollowersAndBack(t *testing.T) {
	inCluster(t, "ok led led dead", func(w *world) {
		w.LastLeader(w.t.Context())
		w.equal("learned age", w.deps.Memory.Last().Age, 3*time.Second+heartbeatInterval)

		steady := timestamppb.New(time.Now().Add(time.Hour))
		w.Heartbeat(w.t.Context(), &peerv1.HeartbeatRequest{Term: "other", SteadyTime: steady})
		sleep(5 * time.Second)
		resp, _ := w.Heartbeat(w.t.Context(), &peerv1.HeartbeatRequest{})
		w.equal("steady time", resp.GetLeaderSteadyTime().AsTime(), steady.AsTime())
		w.equal("its age", resp.GetLeaderSteadyAge().AsDuration(), 5*time.Second)

		w.lead()
		sleep(time.Second)
		w.equal("sent", time.Since(w.announced.Load().GetSteadyTime().AsTime()) <= heartbeatInterval, true)
	})
}

func TestTheFirstFollowerEndsTheRestOfALoneLeaderAtOnce(t *testing.T) {
	inCluster(t, "", func(w *world) {
		w.raft.full.Store(true)
		w.lead()
		sleep(time.Hour + loneInterval/2)
		contact, _ := w.Contact()
		w.equal("has recorded that it leads", time.Since(contact) <= loneInterval, true)
		w.states.Store(2, "ok")
		w.raft.votes.Store(uint64(2), true)
		w.edit(func(r *Roster) { r.put(member(2)) })
		w.equal("sends a heartbeat", w.announced.Load() != nil, true)
		sleep(2 * heartbeatInterval)
		w.equal("Raft", w.raft.history(), "hand over to 2")
	})
}

func TestLeaderListsTheProblemsOfItsFollowers(t *testing.T) {
	inCluster(t, "troubled troubled full unrenewed", func(w *world) {
		f := w.lead()
		summaries := func() (all []string) {
			for _, p := range f.Problems(time.Time{}) {
				all = append(all, p.Summary)
			}
			return all
		}
		w.equal("problems", summaries(), []string{
			"coordinator c4 has a full disk", "c2 fails", "e1 is sick", "c3 fails",
			"coordinator c5 has not renewed its certificate, which expires on 2000-01-20",
		})
		w.states.Store(2, "dead")
		for n := 3; n <= 5; n++ {
			w.states.Store(n, "ok")
		}
		sleep(2 * maxSilence)
		w.equal("later problems", summaries(), []string{"c2 fails"})
	})
}
