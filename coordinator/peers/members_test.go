package peers

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// join lets c9 join. The fields of changes replace those of its request.
func (w *world) join(f *Followers, changes *peerv1.JoinRequest) error {
	req := &peerv1.JoinRequest{Name: "c9", Directory: "9", Address: "host9:1"}
	proto.Merge(req, changes)
	resp, err := f.Join(w.t.Context(), req)
	if err == nil {
		w.equal("addresses in the response", len(resp.GetCoordinators()), len(w.Members()))
	}
	return err
}

func (w *world) delete(f *Followers, name string, force bool) error {
	_, err := f.DeleteCoordinator(w.t.Context(), &musterv1.DeleteCoordinatorRequest{Name: name, Force: force})
	return err
}

func TestAJoinStaysWithinTheLimitsAndCanBeRepeated(t *testing.T) {
	for others, want := range map[string]error{
		"":                     nil,
		"external: ok":         nil,
		"ok ok ok ok learner":  nil,
		"ok ok ok ok ok ok":    ErrRefused,
		"learner learner+dead": ErrBusy,
	} {
		inCluster(t, others, func(w *world) {
			f := w.lead()
			w.expect(w.join(f, nil), want)
			first := w.Members()
			w.expect(w.join(f, nil), want)
			w.equal("roster after a retry", w.Members(), first)
			w.equal("listed", w.listed("c9"), want == nil)
		})
	}
}

func TestARefusedJoinChangesNothing(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		f, before := w.lead(), w.Members()
		for _, changes := range []*peerv1.JoinRequest{
			{Name: "c2"}, {Address: "host2:1"}, {Directory: "2"}, {Directory: "../x"},
			{Address: "host9"}, {Address: "host9:"}, {Address: "HOST:1"}, {Address: "localhost:1"}, {Address: "[::1]:1"},
		} {
			w.expect(w.join(f, changes), ErrRefused)
		}
		w.expect(w.join(f, &peerv1.JoinRequest{Secret: "wrong"}), errBroken)
		w.store.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: store.ErrFull} })
		w.expect(w.join(f, nil), store.ErrFull)
		w.equal("roster", w.Members(), before)
		w.equal("Raft", w.raft.history(), "")
	})
}

func TestACoordinatorThatTheLeaderCannotReachIsNotAdded(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		f, before := w.lead(), w.Members()
		w.expect(w.join(f, &peerv1.JoinRequest{Address: "10.0.0.9:9"}), ErrRefused)
		w.expect(w.join(f, &peerv1.JoinRequest{Address: "10.0.0.9:9", Replace: true}), ErrUnreachable)
		w.expect(w.join(f, &peerv1.JoinRequest{Address: "host9:9"}), ErrUnreachable)
		w.equal("roster", w.Members(), before)
		w.equal("Raft", w.raft.history(), "")
		w.expect(w.join(f, &peerv1.JoinRequest{Address: "10.0.0.9:1"}), nil)
	})
}

func TestTheRosterListsEveryCoordinatorThatRaftMayHave(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		f := w.lead()
		w.raft.broken.Store(true)
		w.expect(w.join(f, nil), store.ErrUnknown)
		w.expect(w.delete(f, "c2", true), store.ErrUnknown)
		w.equal("coordinators", len(w.Members()), 4)
		w.raft.broken.Store(false)
		w.expect(w.join(f, nil), nil)
		w.equal("Raft", w.raft.history(), "advertise host1:1, add host9:1")
	})
}

func TestADeposedLeaderCannotChangeTheRoster(t *testing.T) {
	inCluster(t, "external: ok", func(w *world) {
		old := w.lead()
		old.term.End(errBroken)
		sleep(time.Second)
		w.expect(w.join(old, nil), election.ErrNotLeader)
		w.expect(w.delete(old, "c2", false), election.ErrNotLeader)
	})
}

func TestAJoinOrRemovalExcludesOtherChanges(t *testing.T) {
	inCluster(t, "learner learner ok ok", func(w *world) {
		f := w.lead()
		w.store.HoldWatches()
		go w.delete(f, "c5", true)
		sleep(time.Second)
		w.equal("during a removal", w.raft.history(), "remove 5")
	})
	inCluster(t, "ok learner", func(w *world) {
		f := w.lead()
		w.store.HoldWatches()
		go w.join(f, nil)
		sleep(time.Second)
		w.equal("during a join", w.raft.history(), "")
	})
}

func TestLearnersInSyncGetVotesSoThatTheNumberOfVotersIsOdd(t *testing.T) {
	for others, want := range map[string]string{
		"learner":                 "",
		"learner learner":         "promote 2, promote 3",
		"learner learner+dead":    "",
		"ok learner learner":      "promote 3",
		"ok learner+dead learner": "promote 4",
		"ok dead learner":         "",
	} {
		inCluster(t, others, func(w *world) {
			w.raft.broken.Store(true)
			w.lead()
			sleep(2 * changeTimeout)
			w.raft.broken.Store(false)
			sleep(time.Second)
			w.equal("Raft", w.raft.history(), want)
		})
	}
}

func TestARemovalLeavesAWorkingQuorum(t *testing.T) {
	// The first of the others is removed.
	for others, want := range map[string]struct{ plain, forced error }{
		"":                  {store.ErrNotFound, store.ErrNotFound},
		"ok":                {},
		"ok ok":             {plain: ErrQuorumRisk},
		"dead ok":           {},
		"ok dead":           {ErrQuorumRisk, ErrQuorumRisk},
		"ok stuck":          {ErrQuorumRisk, ErrQuorumRisk},
		"ok dead learner":   {ErrQuorumRisk, ErrQuorumRisk},
		"ok ok ok dead":     {},
		"ok ok dead dead":   {ErrQuorumRisk, ErrQuorumRisk},
		"external: ok dead": {},
	} {
		for force, want := range map[bool]error{false: want.plain, true: want.forced} {
			inCluster(t, others, func(w *world) {
				f := w.lead()
				sleep(2 * maxSilence)
				w.expect(w.delete(f, "c2", force), want)
				roster, _ := ReadRoster(w.deps.Cache.View())
				w.equal("removed from the roster", len(roster.Removed) == 1 && !w.listed("c2"), want == nil)
				w.equal("removed from Raft", w.raft.history() == "remove 2", want == nil && !strings.HasPrefix(others, "external"))
			})
		}
	}
}

func TestALeaderHandsOverInsteadOfRemovingItself(t *testing.T) {
	inCluster(t, "ok", func(w *world) {
		w.expect(w.delete(w.lead(), "c1", false), election.ErrNotLeader)
		w.equal("Raft", w.raft.history(), "hand over to 2")
		w.equal("listed", w.listed("c1"), true)
	})
	for _, others := range []string{"", "external:"} {
		inCluster(t, others, func(w *world) { w.expect(w.delete(w.lead(), "c1", true), ErrQuorumRisk) })
	}
}

func TestACoordinatorIsAloneOnlyIfThereHasNeverBeenAnother(t *testing.T) {
	inCluster(t, "", func(w *world) {
		w.equal("at first", w.Alone(), true)
		w.raft.votes.Store(uint64(2), false)
		w.equal("with a member of Raft", w.Alone(), false)
		w.raft.votes.Delete(uint64(2))
		w.edit(func(r *Roster) { r.put(member(2)) })
		w.equal("with an entry in the roster", w.Alone(), false)
		w.edit(func(r *Roster) { r.remove("2") })
		w.equal("after a removal", w.Alone(), false)
	})
}

func TestRegisterTakesANameOnlyFromACoordinatorThatCannotBeRunning(t *testing.T) {
	for _, tt := range []struct {
		others, id, address string
		hasLeader           bool
		want                error
	}{
		{"ok", "2", "host9:1", true, nil},
		{"ok", "9", "host2:1", false, ErrRefused},
		{"external: ok", "9", "host2:1", true, nil},
		{"external: ok", "9", "host9:1", false, nil},
		{"external: ok", "9", "host9:1", true, ErrRefused},
		{"external: ok", "1", "host2:1", false, ErrRefused},
	} {
		inCluster(t, tt.others, func(w *world) {
			if tt.hasLeader {
				w.lead()
			}
			self := Member{ID: tt.id, Name: "c2", Address: tt.address}
			w.expect(w.Register(w.t.Context(), w.store, self), tt.want)
			if tt.want != nil {
				self = member(2)
			}
			w.equal("roster", w.Members(), []Member{member(1), self})
		})
	}
}

func TestRegisterWritesNothingForAnUnchangedOrRemovedCoordinator(t *testing.T) {
	inCluster(t, "ok ok", func(w *world) {
		w.edit(func(r *Roster) { r.remove("2") })
		before := w.deps.Cache.View().Revision()
		w.expect(w.Register(w.t.Context(), w.store, member(1)), nil)
		w.equal("Raft", w.raft.history(), "advertise host1:1")
		w.expect(w.Register(w.t.Context(), w.store, member(2)), nil)
		w.equal("revision", w.deps.Cache.View().Revision(), before)
	})
}

func TestConcurrentChangesOfTheRosterAreAllKept(t *testing.T) {
	inCluster(t, "external:", func(w *world) {
		w.store.HoldWatches()
		for _, n := range []int{3, 2} {
			go w.Register(w.t.Context(), w.store, member(n))
			sleep(0)
		}
		w.store.ReleaseWatches()
		sleep(0)
		w.equal("roster", w.Members(), []Member{member(1), member(2), member(3)})
	})
}

func TestTheRosterRemembersTheLatestRemovalsUntilANewJoin(t *testing.T) {
	var r Roster
	for n := range maxRemoved + 5 {
		r.remove(fmt.Sprint(n))
	}
	r.put(member(5))
	if len(r.Removed) != maxRemoved-1 || r.Removed[0] != "6" {
		t.Errorf("removed: %v", r.Removed)
	}
}

func TestErrorNamesWhatPreventsAnElection(t *testing.T) {
	for _, others := range []string{"ok ok", "external: ok"} {
		inCluster(t, others, func(w *world) {
			for cause, want := range map[error]error{store.ErrFull: store.ErrFull, errBroken: ErrNoQuorum} {
				w.store.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: cause} })
				w.lead()
				sleep(2 * electionTime)
				_, err := w.Leader()
				w.expect(err, want)
			}
		})
	}
}

func TestErrorWithoutALeaderNamesTheSlowDisksOfOthers(t *testing.T) {
	inCluster(t, "slowdisk dead", func(w *world) {
		go w.FindSlowDisks(w.t.Context())
		sleep(2 * electionTime)
		if _, err := w.Leader(); !strings.Contains(fmt.Sprint(err), "c2 has a slow disk") {
			w.t.Errorf("got %v", err)
		}
	})
}
