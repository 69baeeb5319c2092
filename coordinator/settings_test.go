package coordinator

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/cluster/election"
	"github.com/musterhq/muster/coordinator/cluster/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/spec"
)

// listedOn returns the parts of a coordinator that read and store the settings, as on an external etcd. The roster gets the named others.
func listedOn(t *testing.T, db store.Store, others ...string) *run {
	r := &run{cfg: &Config{Settings: DefaultSettings(), Etcd: &etcd.ClientConfig{}}, log: slog.New(slog.DiscardHandler), id: "self"}
	r.cache = store.NewCache(db, r.log)
	go func() { _ = r.cache.Run(t.Context()) }()
	<-r.cache.Ready()
	r.peers, r.authority = peers.New(peers.Config{ID: r.id}, peers.Deps{Cache: r.cache}), must(trust.New(nil))
	for _, name := range others {
		if err := r.peers.Register(t.Context(), db, peers.Member{ID: name, Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

func TestNewDirectoryReplacesOnlyAStoppedLoneCoordinatorOfAnExternalEtcd(t *testing.T) {
	db := memory.New()
	defer db.Close()
	r := listedOn(t, db, "lost")
	if r.othersListed() {
		t.Error("a new key is refused, although the only coordinator is gone")
	}
	_ = r.cache.Wait(t.Context(), must(db.Commit(t.Context(), store.Swap(election.Key, 0, &spec.Leadership{}))))
	if !r.othersListed() {
		t.Error("a new key is accepted while another coordinator leads")
	}
	several := memory.New()
	defer several.Close()
	if !listedOn(t, several, "a", "b").othersListed() {
		t.Error("a new key is accepted, although two coordinators have the old one")
	}
}

func TestOwnFlagsMeetTheSettingsOfOtherCoordinators(t *testing.T) {
	r := startInProcess(t, "a", nil)
	// start stores the settings as if a coordinator with this data directory and these flags started.
	start := func(directory string, flags func(*Settings)) error {
		other := &run{
			cfg: &Config{Settings: DefaultSettings()}, log: r.log, directory: directory, id: directory, db: r.db, cache: r.cache,
			peers: r.peers, authority: r.authority, secretKey: r.secretKey,
		}
		flags(&other.cfg.Settings)
		return other.storeSettings(t.Context())
	}
	defaultTTL := DefaultSettings()
	defaultTTL.Given = func(flag string) bool { return flag == "lease-ttl" }
	r.nextTerm(t, nil)

	if err := r.checkJoinSettings(hashes(defaultTTL.changed())); err != nil {
		t.Errorf("a join with the cluster's value: %v", err)
	}
	if err := start("b", func(s *Settings) { s.LeaseTTL = time.Minute }); err != nil {
		t.Fatal(err)
	}
	if err := r.checkJoinSettings(hashes(defaultTTL.changed())); !errors.Is(err, peers.ErrRefused) {
		t.Errorf("a join with the default, which the cluster does not have: %v", err)
	}
	err := start("c", func(s *Settings) { *s = defaultTTL })
	if s, _, _ := r.clusterSettings(); err != nil || s.LeaseTTL != defaultTTL.LeaseTTL {
		t.Errorf("after a start with the default as a flag, the cluster has %v: %v", s.LeaseTTL, err)
	}

	withDir := func(s *Settings) { s.Snapshots.Dir = t.TempDir() }
	if err := start("d", withDir); err != nil {
		t.Errorf("--snapshot-dir on one of several, while snapshots are off: %v", err)
	}
	if start(r.id, withDir) == nil {
		t.Error("a lone coordinator accepts --snapshot-dir while snapshots are off")
	}
}
