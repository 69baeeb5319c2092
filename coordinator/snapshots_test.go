package coordinator

import (
	"io"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/sys/datadir"
)

func TestScheduledSnapshotsNeverFillADisk(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		total, free, want int64
		hasData           bool
	}{
		"a tenth stays free":          {total: 1000, free: 500, want: 400, hasData: true},
		"the store keeps its reserve": {total: 200, free: 81, want: 1, hasData: true},
		"another disk":                {total: 50, free: 40, want: 35},
		"a large, almost full disk":   {total: 100_000, free: 5000, want: 500, hasData: true},
	} {
		if got := snapshotRoom(datadir.Space{Bytes: c.total * mib, FreeBytes: c.free * mib}, c.hasData); got != c.want*mib {
			t.Errorf("%s: got %d MiB, want %d", name, got/mib, c.want)
		}
	}
	w := &boundedWriter{out: io.Discard, room: 3}
	must(w.Write([]byte("abc")))
	if _, err := w.Write([]byte("d")); err == nil {
		t.Error("a snapshot has exceeded its room")
	}
}

func TestOnlyAnIntervalOfTheFirstReleaseKeepsItsOldNumberOfSnapshots(t *testing.T) {
	r := startInProcess(t, "a", nil)
	r.nextTerm(t, nil)
	expect := func(flags func(*snapshot.Schedule), every time.Duration, keep int) {
		t.Helper()
		other := r.startingPeer("b")
		flags(&other.cfg.Snapshots)
		if err := other.storeSettingsAsAtStart(t); err != nil {
			t.Fatal(err)
		}
		if s, _, _ := r.clusterSettings(); s.Snapshots.Every != every || s.Snapshots.Keep != keep {
			t.Errorf("got %+v, want every %v and keep %d", s.Snapshots, every, keep)
		}
	}
	hourly := func(s *snapshot.Schedule) { s.Every = time.Hour }
	expect(func(*snapshot.Schedule) {}, 24*time.Hour, 3)
	expect(func(s *snapshot.Schedule) { s.Every = 0 }, 0, 3)
	expect(hourly, time.Hour, 3)
	expect(hourly, time.Hour, 3)

	sealed, keyID, err := r.secretKey.Seal(trust.SettingsKey.String(), []byte(`{"Values": {"snapshot-every": "3600000000000"}}`))
	if err != nil {
		t.Fatal(err)
	}
	old := store.Write{Key: trust.SettingsKey, Value: store.EncodeJSON(trust.SealedSettings{Sealed: sealed, KeyID: keyID})}
	_ = r.cache.Wait(t.Context(), must(r.db.Commit(t.Context(), store.Txn{Then: []store.Write{old}})))
	expect(hourly, time.Hour, 24)
	expect(func(s *snapshot.Schedule) { s.Keep = 5 }, 24*time.Hour, 5)
}
