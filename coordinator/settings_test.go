package coordinator

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
)

// listedOn returns the parts of a coordinator that read and store the settings, as on an external
// etcd. The roster gets the named others.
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

// startingPeer returns a coordinator of r's cluster that starts with this data directory and the
// default settings.
func (r *run) startingPeer(directory string) *run {
	return &run{
		cfg: &Config{Name: directory, Settings: DefaultSettings()}, log: r.log, directory: directory, id: directory, db: r.db, cache: r.cache,
		peers: r.peers, authority: r.authority, secretKey: r.secretKey,
	}
}

func TestOwnFlagsMeetTheSettingsOfOtherCoordinators(t *testing.T) {
	r := startInProcess(t, "a", nil)
	// start stores the settings as if a coordinator with this data directory and these flags
	// started.
	start := func(directory string, flags func(*Settings)) error {
		other := r.startingPeer(directory)
		flags(&other.cfg.Settings)
		return other.storeSettingsAsAtStart(t)
	}
	defaultTTL := DefaultSettings()
	defaultTTL.Given = func(flag string) bool { return flag == "lease-ttl" }
	r.nextTerm(t, nil)

	if err := r.checkJoinSettings(hashes(defaultTTL.changed()), netmode.Record{}); err != nil {
		t.Errorf("a join with the cluster's value: %v", err)
	}
	if err := start("b", func(s *Settings) { s.LeaseTTL = time.Minute }); err != nil {
		t.Fatal(err)
	}
	if err := r.checkJoinSettings(hashes(defaultTTL.changed()), netmode.Record{}); !errors.Is(err, peers.ErrRefused) {
		t.Errorf("a join with the default, which the cluster does not have: %v", err)
	}
	err := start("c", func(s *Settings) { *s = defaultTTL })
	if s, _, _ := r.clusterSettings(); err != nil || s.LeaseTTL != defaultTTL.LeaseTTL {
		t.Errorf("after a start with the default as a flag, the cluster has %v: %v", s.LeaseTTL, err)
	}
}

func TestSettingIsNamedWhileCoordinatorsDisagreeOnIt(t *testing.T) {
	stored := storedSettings{Values: map[string]string{}, Flags: map[string]map[string]string{}}
	members := []peers.Member{{Directory: "a", Name: "a"}, {Directory: "b", Name: "b"}}
	for _, start := range []struct{ directory, value, want string }{
		{"a", "1", "[]"},
		{"b", "1", "[]"},
		{"b", "2", "--lease-ttl, and the cluster uses the value of b instead of that of a"},
		{"a", "1", "--lease-ttl, and the cluster uses the value of b instead of that of a"},
		{"a", "2", "[]"},
	} {
		stored.merge(start.directory, map[string]string{"lease-ttl": start.value, "notify": `["` + start.directory + `"]`}, members)
		if got := fmt.Sprint(stored.disagreements(members)); !strings.Contains(got, start.want) {
			t.Errorf("%+v: got %s", start, got)
		}
	}
}

func TestTheRemedyReplacesTheValueOfADeletedCoordinator(t *testing.T) {
	for _, flag := range singleValueFlags() {
		stored := storedSettings{Values: map[string]string{}, Flags: map[string]map[string]string{}}
		members := []peers.Member{{Directory: "a", Name: "a"}, {Directory: "b", Name: "b"}}
		start := func(directory, value string) { stored.merge(directory, map[string]string{flag: value}, members) }
		start("a", "1")
		start("b", "2")
		members = members[:1]
		start("a", "1")
		if got := stored.disagreements(members); len(got) != 1 || !strings.Contains(got[0].Remedy, "restart a once with another value") {
			t.Errorf("%s: got %v", flag, got)
		}
		start("a", "2")
		start("a", "1")
		if got := stored.disagreements(members); len(got) > 0 || stored.Values[flag] != "1" {
			t.Errorf("%s is %s after the remedy, with the problems %v", flag, stored.Values[flag], got)
		}
	}
}

func TestClusterHasASettingAsLongAsACoordinatorHasIt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		flag := rapid.SampledFrom(singleValueFlags()).Draw(t, "flag")
		stored := storedSettings{Values: map[string]string{}, Flags: map[string]map[string]string{}}
		members := []peers.Member{{Directory: "a"}, {Directory: "b"}, {Directory: "c"}}
		files := make([]string, len(members))
		for step := range 30 {
			i := rapid.IntRange(0, 2).Draw(t, "coordinator")
			if rapid.IntRange(0, 5).Draw(t, "replace it") == 5 {
				members[i].Directory, files[i] = fmt.Sprint(step), ""
			}
			oldFile, old := files[i], stored.Values[flag]
			files[i] = rapid.SampledFrom([]string{"", "1", "2"}).Draw(t, "value")
			own := map[string]string{}
			if files[i] != "" {
				own[flag] = files[i]
			}
			_, _, dropped := stored.merge(members[i].Directory, own, members)

			want := slices.DeleteFunc(slices.Clone(files), func(value string) bool { return value == "" })
			switch {
			case files[i] != oldFile && files[i] != "":
				want = []string{files[i]}
			case files[i] == oldFile, slices.Contains(want, old), flag == podNetworkFlag:
				want = []string{old}
			case len(want) == 0:
				want = []string{""}
			}
			got := stored.Values[flag]
			lost := old != "" && got == ""
			if !slices.Contains(want, got) || lost != (len(dropped) > 0) || len(stored.Own) > len(members) {
				t.Fatalf("with the files %q, want one of %q: got %+v, and a warning about %q", files, want, stored, dropped)
			}
		}
	})
}

func TestRecordOfAnOlderBuildKeepsOrRegainsASetting(t *testing.T) {
	own := map[string]string{"external-url": `"http://127.0.0.1/"`}
	members := []peers.Member{{Directory: "a"}, {Directory: "b"}}
	stored := storedSettings{Values: maps.Clone(own), Flags: map[string]map[string]string{"a": hashes(own), "b": hashes(own)}}
	stored.merge("a", nil, members)
	if !maps.Equal(stored.Values, own) {
		t.Errorf("after one of two has lost the flag, the cluster has %v", stored.Values)
	}
	clear(stored.Values) // as the older build did
	stored.merge("b", own, members)
	if !maps.Equal(stored.Values, own) {
		t.Errorf("after a restart of the other one, the cluster has %v", stored.Values)
	}
}

func TestAJoiningCoordinatorCannotChangeThePodNetwork(t *testing.T) {
	db := memory.New()
	defer db.Close()
	r := listedOn(t, db)
	created := netmode.Record{Mode: spec.PodNetworkVXLAN, Restricted: true}
	upgraded := netmode.Record{Mode: spec.PodNetworkDirect}
	for _, join := range []struct {
		cluster  netmode.Record
		flag     string
		mode     spec.PodNetworkMode
		accepted bool
	}{
		{created, "", "", true},
		{created, podNetworkFlag, "", true},
		{created, podNetworkFlag, spec.PodNetworkVXLAN, true},
		{created, podNetworkFlag, spec.PodNetworkDirect, false},
		{created, podAccessFlag, "", true},
		{upgraded, podNetworkFlag, spec.PodNetworkDirect, true},
		{upgraded, podNetworkFlag, spec.PodNetworkVXLAN, false},
		{upgraded, podAccessFlag, "", false},
	} {
		s := DefaultSettings()
		s.PodNetwork.Mode = join.mode
		s.Given = func(flag string) bool { return flag == join.flag }
		if err := r.checkJoinSettings(hashes(s.changed()), join.cluster); (err == nil) != join.accepted {
			t.Errorf("%+v: %v", join, err)
		}
	}
}

// With a second write, a crash in between would leave a store that looks like one of version 0.1.0.
func TestANewClusterGetsVXLANInTheSameWriteAsItsCA(t *testing.T) {
	r := startInProcess(t, "a", nil)
	r.nextTerm(t, nil)
	got, revision, err := netmode.Read(r.cache.View())
	ca := r.cache.View().Lookup(store.Key{Family: store.Config, Name: "ca"})
	if want := (netmode.Record{Mode: spec.PodNetworkVXLAN, Restricted: true}); got != want || revision != ca.Revision {
		t.Errorf("got %+v at revision %d, and the CA at %d: %v", got, revision, ca.Revision, err)
	}
}

// storeSettingsAsAtStart tries again after a conflict, as a real start does. A running coordinator
// writes the same record in repairReceivers.
func (r *run) storeSettingsAsAtStart(t *testing.T) (err error) {
	t.Helper()
	eventually(t, "the settings meet no concurrent write", func() bool {
		err = r.storeSettings(t.Context())
		return !errors.Is(err, store.ErrConflict)
	})
	return err
}
