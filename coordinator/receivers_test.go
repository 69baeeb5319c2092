package coordinator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/peers"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// mergeAsOldVersion changes the receivers as a start of version 0.1.0 does.
func mergeAsOldVersion(s *storedSettings, directory string, own map[string]string, members []peers.Member) {
	previous := s.Flags[directory]
	listed := map[string]map[string]string{}
	for _, m := range members {
		listed[m.Directory] = s.Own[m.Directory]
	}
	s.Own = listed
	s.Own[directory], s.Flags[directory] = own, hashes(own)
	for _, kind := range receiver.Kinds {
		flag := string(kind)
		value := cmp.Or(s.Values[flag], own[flag])
		if previous[flag] != s.Flags[directory][flag] {
			value = cmp.Or(own[flag], s.remaining(flag, members))
		}
		delete(s.Values, flag)
		if value != "" {
			s.Values[flag] = value
		}
	}
}

var possibleReceivers = []receiver.Setting{
	{Kind: receiver.Notify, Name: "default", URL: "x://s3cret/1"},
	{Kind: receiver.Notify, Name: "default", URL: "x://s3cret/2?a=b"},
	{Kind: receiver.Notify, Name: "db", URL: "x://s3cret/1"},
	{Kind: receiver.Webhook, Name: "db", URL: "x://s3cret/1"},
	{Kind: receiver.Alertmanager, Name: "db", URL: "x://s3cret/3"},
	{Kind: receiver.Heartbeat, Name: "default", URL: "x://s3cret/4"},
}

// receiverModel has the stored records of a cluster, and what its users expect.
type receiverModel struct {
	stored  storedSettings
	members []peers.Member
	joins   int
	// files has the receivers in the settings of each member, by its name.
	files  map[string][]receiver.Setting
	wanted map[receiver.Setting]bool
	// removedChats has the URLs that must wait for a last message.
	removedChats map[string]bool
}

func (m *receiverModel) namedBy(s receiver.Setting) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(m.files)) {
		if slices.Contains(m.files[name], s) {
			names = append(names, name)
		}
	}
	return names
}

// removeIfUnnamed reports whether it has removed the receiver.
func (m *receiverModel) removeIfUnnamed(s receiver.Setting) bool {
	if !m.wanted[s] || len(m.namedBy(s)) > 0 {
		return false
	}
	delete(m.wanted, s)
	if s.Kind == receiver.Notify {
		m.removedChats[s.URL] = true
	}
	return true
}

var coordinatorNames = rapid.SampledFrom([]string{"a", "b", "c"})

// prepareStart chooses a coordinator, which joins if necessary, and may edit its file.
func (m *receiverModel) prepareStart(t *rapid.T) (directory string, own map[string]string) {
	name := coordinatorNames.Draw(t, "coordinator")
	before, isMember := m.files[name]
	if !isMember {
		m.joins++
		m.members = append(m.members, peers.Member{Name: name, Directory: fmt.Sprint(m.joins)})
	}
	if !isMember || rapid.Bool().Draw(t, "edit") {
		m.files[name] = rapid.SliceOfN(rapid.SampledFrom(possibleReceivers), 0, 4).Draw(t, "file")
	}
	settings := DefaultSettings()
	for _, s := range m.files[name] {
		settings.Alerts.Add(s)
		if !slices.Contains(before, s) {
			m.wanted[s] = true
		}
	}
	for _, s := range before {
		m.removeIfUnnamed(s)
	}
	i := slices.IndexFunc(m.members, func(member peers.Member) bool { return member.Name == name })
	return m.members[i].Directory, settings.changed()
}

func (m *receiverModel) start(t *rapid.T) {
	directory, own := m.prepareStart(t)
	m.stored.merge(directory, own, m.members)
}

func (m *receiverModel) startOldVersion(t *rapid.T) {
	directory, own := m.prepareStart(t)
	mergeAsOldVersion(&m.stored, directory, own, m.members)
	// By its own rules, the old version may go back to a URL that it has overridden.
	for _, s := range receiversIn(m.stored.Values) {
		if len(m.namedBy(s)) > 0 {
			m.wanted[s] = true
		}
	}
}

func (m *receiverModel) deleteCoordinator(t *rapid.T) {
	name := coordinatorNames.Draw(t, "coordinator")
	delete(m.files, name)
	m.members = slices.DeleteFunc(m.members, func(member peers.Member) bool { return member.Name == name })
}

func (m *receiverModel) deleteReceiver(t *rapid.T) {
	name := rapid.SampledFrom(possibleReceivers).Draw(t, "receiver").Name
	removed := false
	for _, s := range possibleReceivers {
		if s.Name == name && m.removeIfUnnamed(s) {
			removed = true
		}
	}
	if err := m.stored.receivers.Delete(name); removed != (err == nil) {
		t.Fatalf("delete %s: %v", name, err)
	}
	m.stored.publishReceivers()
}

// restore keeps the records, but not the coordinators.
func (m *receiverModel) restore(*rapid.T) {
	m.members = nil
	clear(m.files)
}

// check reads the records like a running coordinator, and compares them with the expectation.
func (m *receiverModel) check(t *rapid.T) {
	records := m.stored.encode()
	m.stored = storedSettings{}
	err := errors.Join(json.Unmarshal([]byte(records.settings), &m.stored), json.Unmarshal([]byte(records.receivers), &m.stored.receivers))
	if err != nil {
		t.Fatal(err)
	}
	m.stored.syncReceivers(m.members)
	list := m.stored.receivers

	overridden := 0
	for _, s := range possibleReceivers {
		// Leaders of both versions read Values.
		if used := slices.Contains(receiversIn(m.stored.Values), s); used != m.wanted[s] {
			t.Fatalf("%v is in use: %v, with the files %v", s, used, m.files)
		}
		if !m.wanted[s] && len(m.namedBy(s)) > 0 {
			overridden++
		}
	}
	if got := list.Problems(); len(got) != overridden || strings.Contains(fmt.Sprint(got), "s3cret") {
		t.Fatalf("want %d problems without a URL, got %v", overridden, got)
	}
	for _, e := range list.Entries {
		if want := m.namedBy(e.Setting); !slices.Equal(e.Coordinators(), want) {
			t.Fatalf("%v: want the coordinators %v", e, want)
		}
	}
	waiting := map[string]bool{}
	for _, last := range list.LastMessages {
		waiting[last.URL] = true
	}
	if !maps.Equal(waiting, m.removedChats) {
		t.Fatalf("last messages wait for %v, want %v", waiting, m.removedChats)
	}
	list.LastMessages = nil
	clear(m.removedChats)

	records = m.stored.encode()
	m.stored.syncReceivers(m.members)
	if m.stored.encode() != records {
		t.Fatal("the next coordinator would write the records again")
	}
}

func TestReceiverGoesOnlyWhenAUserRemovesIt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &receiverModel{
			stored: storedSettings{Values: map[string]string{}, Flags: map[string]map[string]string{}},
			files:  map[string][]receiver.Setting{}, wanted: map[receiver.Setting]bool{}, removedChats: map[string]bool{},
		}
		for range rapid.IntRange(0, 6).Draw(t, "starts before the upgrade") {
			m.startOldVersion(t)
		}
		if rapid.Bool().Draw(t, "deletion before the upgrade") {
			m.deleteCoordinator(t)
		}
		// The upgrade changes nothing.
		clear(m.wanted)
		clear(m.removedChats)
		for _, s := range receiversIn(m.stored.Values) {
			m.wanted[s] = true
		}
		t.Repeat(map[string]func(*rapid.T){
			"": m.check, "start": m.start, "start 0.1.0": m.startOldVersion, "delete coordinator": m.deleteCoordinator,
			"delete receiver": m.deleteReceiver, "restore": m.restore,
		})
	})
}

func TestReceiverOfADeletedCoordinatorStaysUntilItIsDeleted(t *testing.T) {
	var messages atomic.Int32
	chat := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		if body, _ := io.ReadAll(req.Body); req.URL.Path == "/gone" && strings.Contains(string(body), "removed") {
			messages.Add(1)
		}
	}))
	defer chat.Close()
	r := startInProcess(t, "a", nil)
	for _, directory := range []string{r.directory, "gone"} {
		before := r.nextTerm(t, nil)
		starting := r.startingPeer(directory)
		starting.cfg.Settings.Alerts.Chats = []string{"ops=generic+" + chat.URL + "/" + directory}
		eventually(t, "the start is stored", func() bool { return starting.storeSettings(t.Context()) == nil })
		r.nextTerm(t, before)
	}
	wantCoordinators := func(want string) {
		t.Helper()
		var got [][]string
		for _, listed := range must(r.api.Alerts.ListReceivers(t.Context(), &musterv1.ListReceiversRequest{})).GetReceivers() {
			got = append(got, listed.GetCoordinators())
		}
		if fmt.Sprint(got) != want {
			t.Errorf("the receivers have the coordinators %v, want %s", got, want)
		}
	}
	wantDeletion := func(name string, want error) {
		t.Helper()
		if _, err := r.api.Alerts.DeleteReceiver(t.Context(), &musterv1.DeleteReceiverRequest{Name: name}); !errors.Is(err, want) {
			t.Errorf("delete %s: got %v, want %v", name, err, want)
		}
	}

	eventually(t, "the old version has overwritten the receivers", func() bool {
		stored := must(r.readSettings())
		delete(stored.Values, "notify")
		return r.writeSettings(t.Context(), stored) == nil
	})
	eventually(t, "an old leader would find them again", func() bool {
		return strings.Contains(must(r.readSettings()).original.settings, `"Values":{"notify"`)
	})

	wantCoordinators("[[a] []]")
	wantDeletion("ops", nil)
	wantCoordinators("[[a]]")
	wantDeletion("ops", client.ErrReceiverInUse)
	wantDeletion("other", client.ErrNotFound)
	eventually(t, "the last message has arrived", func() bool { return messages.Load() > 0 })
}

func TestACoordinatorNamesItsReceiversAfterASimultaneousFirstStart(t *testing.T) {
	r := startInProcess(t, "a", nil)
	r.nextTerm(t, nil)
	eventually(t, "a coordinator that does not know this one has started", func() bool {
		stored := must(r.readSettings())
		stored.merge("b", map[string]string{}, []peers.Member{{Name: "b", Directory: "b"}})
		return r.writeSettings(t.Context(), stored) == nil
	})
	eventually(t, "the receivers of this coordinator are known", func() bool {
		stored := must(r.readSettings())
		return len(stored.coordinators(r.peers.Members())) == 1
	})
}

func TestURLWithAFlawStopsAStartOnlyIfItIsNew(t *testing.T) {
	t.Parallel()
	const flawed = "generic+http://127.0.0.1:1/s3cret#s3cret"
	wantFlaw := func(what string, got any) {
		t.Helper()
		if text := fmt.Sprint(got); !strings.Contains(text, "has no effect") || strings.Contains(text, "s3cret") {
			t.Errorf("%s: got %v", what, got)
		}
	}
	a := startInProcess(t, "a", nil)
	first := a.nextTerm(t, nil)
	const anyPort = "127.0.0.1:0"
	cfg := Config{
		Name: "b", DataDir: t.TempDir(), Listen: anyPort, HTTPListen: anyPort, GossipListen: anyPort, Settings: DefaultSettings(), Log: a.log,
	}
	cfg.Alerts.Chats = []string{flawed}
	_, err := New(cfg)
	wantFlaw("a new cluster", err)

	joining := cfg
	token := must(a.api.Cluster.CreateToken(t.Context(), &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_COORDINATOR}))
	joining.Join, joining.Token = []string{a.addresses.Listen}, token.GetToken()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	wantFlaw("a join", must(New(joining)).Run(ctx))

	restarted := &run{
		cfg: &cfg, log: a.log, directory: a.directory, db: a.db, cache: a.cache, peers: a.peers, authority: a.authority, secretKey: a.secretKey,
	}
	wantFlaw("a restart", restarted.storeSettingsAsAtStart(t))

	err = a.updateSettings(t.Context(), func(stored *storedSettings) error {
		stored.receivers.Use(receiver.NewSetting(receiver.Notify, flawed))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	wantFlaw("the problems", a.nextTerm(t, first).problems(t.Context()))
	cfg.DataDir = a.dir.Path()
	_, err = New(cfg)
	if err := errors.Join(err, restarted.storeSettingsAsAtStart(t)); err != nil {
		t.Errorf("a restart with a stored URL: %v", err)
	}
}
