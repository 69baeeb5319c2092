package etcd

import (
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// etcd 3.7.5 derives both IDs from the first member's URL and the cluster's token
// (api/membership/member.go). It accepts Raft messages from any sender with its cluster's ID.
func TestEveryNewStoreHasItsOwnIDs(t *testing.T) {
	t.Parallel()
	a, b := open(t, t.TempDir(), 0).Member().server, open(t, t.TempDir(), 0).Member().server
	if a.MemberID() == b.MemberID() || a.Cluster().ID() == b.Cluster().ID() {
		t.Errorf("members %v and %v, clusters %v and %v", a.MemberID(), b.MemberID(), a.Cluster().ID(), b.Cluster().ID())
	}
}

func TestFullDiskAloneCausesNoDefragmentation(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	s.reserve.written, s.reserve.failed = userBytes, time.Now().Add(time.Hour)
	before, _ := os.Stat(databaseFile(s.reserve.dir))
	s.ReclaimIfFull(t.Context())
	if after, _ := os.Stat(databaseFile(s.reserve.dir)); !os.SameFile(before, after) {
		t.Error("the database was copied")
	}
}

func TestMemberThatStopsByItselfCanBeReadUntilItIsClosed(t *testing.T) {
	s := open(t, t.TempDir(), 0)
	putBlob(t, s, "kept", 10)
	local, err := s.Local(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	go s.server.Server.HardStop()
	<-s.Member().Removed()
	select {
	case <-s.server.Server.StopNotify():
		t.Fatal("etcd has closed its database")
	case <-time.After(300 * time.Millisecond):
	}
	if _, err := local.Get(t.Context(), store.Key{Family: store.Config, Name: "kept"}); err != nil {
		t.Error(err)
	}
}

// etcd 3.7.5 proposes every request about alarms to Raft, also one that only lists them
// (etcdserver/v3_server.go, Alarm). The page asks for the cluster's status every second.
func TestWritableAddsNothingToTheLog(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	before := s.server.Server.CommittedIndex()
	for range 20 {
		if err := s.Writable(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if added := s.server.Server.CommittedIndex() - before; added >= 20 {
		t.Errorf("20 calls added %d entries", added)
	}
}
