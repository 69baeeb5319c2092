package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// receiversKey is the record with the receiverlist.List. It is encrypted like trust.SettingsKey,
// and always written together with it. It is separate, because version 0.1.0 drops unknown fields
// of the settings.
var receiversKey = store.Key{Family: store.Config, Name: "receivers"}

// repairRetry is the pause after a failed write of repairReceivers.
const repairRetry = 10 * time.Second

func isReceiverFlag(flag string) bool { return slices.Contains(receiver.Kinds, receiver.Kind(flag)) }

// receiversIn returns the receivers in a result of Settings.changed.
func receiversIn(values map[string]string) (all []receiver.Setting) {
	for _, kind := range receiver.Kinds {
		var texts []string
		_ = json.Unmarshal([]byte(values[string(kind)]), &texts) // fails if the flag is not set
		for _, text := range texts {
			all = append(all, receiver.NewSetting(kind, text))
		}
	}
	return all
}

// flawedURLs describes each receiver's URL that has a part without effect. The key is the
// receiver.ShortHash of the URL.
func (s Settings) flawedURLs() map[string]string {
	flaws := map[string]string{}
	position := map[receiver.Kind]int{}
	for _, setting := range receiversIn(s.changed()) {
		position[setting.Kind]++
		if flaw := setting.Flaw(); flaw != "" {
			flaws[receiver.ShortHash(setting.URL)] = fmt.Sprintf("--%s: in URL %d (receiver %s), %s",
				setting.Kind, position[setting.Kind], setting.Name, flaw)
		}
	}
	return flaws
}

// refuseNewURLs fails if a result of flawedURLs has a URL that is not stored. An earlier version
// has accepted the stored ones, so they must not stop a start.
func refuseNewURLs(flaws map[string]string, stored []*receiverlist.Entry) error {
	for _, hash := range slices.Sorted(maps.Keys(flaws)) {
		if !slices.ContainsFunc(stored, func(e *receiverlist.Entry) bool { return receiver.ShortHash(e.URL) == hash }) {
			return fmt.Errorf("%.500s", flaws[hash])
		}
	}
	return nil
}

// urlProblems returns a problem for each of flawedURLs. It is too slow to be polled.
func (s Settings) urlProblems() (all []problems.Problem) {
	flaws := s.flawedURLs()
	for _, hash := range slices.Sorted(maps.Keys(flaws)) {
		// The hash is cut so short that it can't confirm a guess of the URL.
		all = append(all, problems.Problem{Name: problems.ReceiverURLFlawed, Subject: hash[:6], Summary: flaws[hash]})
	}
	return all
}

// coordinators returns the members whose flags are known, with their receivers.
func (s *storedSettings) coordinators(members []peers.Member) (all []receiverlist.Coordinator) {
	for _, m := range members {
		if own := s.Own[m.Directory]; own != nil {
			all = append(all, receiverlist.Coordinator{Directory: m.Directory, Name: m.Name, Receivers: receiversIn(own)})
		}
	}
	return all
}

// syncReceivers brings s.receivers up to date with the members and their flags. Version 0.1.0 does
// not know that list, so its starts show only in s.Values and s.Own.
func (s *storedSettings) syncReceivers(members []peers.Member) {
	inUse := receiversIn(s.Values)
	if s.receivers == nil {
		s.receivers = receiverlist.New(inUse, s.coordinators(members))
	}
	s.receivers.Use(inUse...)
	s.receivers.Follow(s.coordinators(members))
	s.publishReceivers()
}

// publishReceivers copies the receivers that are in use to s.Values, where all versions read them.
func (s *storedSettings) publishReceivers() {
	for _, kind := range receiver.Kinds {
		var texts []string
		for _, setting := range s.receivers.InUse(kind) {
			texts = append(texts, setting.Text())
		}
		delete(s.Values, string(kind))
		if len(texts) > 0 {
			value, _ := json.Marshal(texts) // never fails
			s.Values[string(kind)] = string(value)
		}
	}
}

// flagsThatLost returns the flags, such as "--notify", of those earlier receivers that are gone.
func (s *storedSettings) flagsThatLost(earlier []receiver.Setting) (flags []string) {
	for _, setting := range earlier {
		if !slices.Contains(s.receivers.InUse(setting.Kind), setting) {
			flags = append(flags, "--"+string(setting.Kind))
		}
	}
	return slices.Compact(flags)
}

// openReceivers returns the stored list, or nil. A list with a lost key counts as missing, because
// the settings that belonged to it are lost too.
func (r *run) openReceivers(view *store.View) (list *receiverlist.List) {
	blob, _, found := store.Get[*spec.Blob](view, receiversKey)
	if !found {
		return nil
	}
	plain, _, err := trust.OpenSettings(blob.Data, r.secretKey)
	if err != nil || json.Unmarshal(plain, &list) != nil {
		return nil
	}
	return list
}

// receiverStore implements alert.ListStore.
type receiverStore struct{ *run }

func (s receiverStore) Read() *receiverlist.List {
	stored, _ := s.readSettings() // an error ends the term
	return stored.receivers
}

func (s receiverStore) Update(ctx context.Context, change func(*receiverlist.List) error) error {
	return s.updateSettings(ctx, func(stored *storedSettings) error { return change(stored.receivers) })
}

// updateSettings stores a change, unless that fails. It calls change again after a conflict.
func (r *run) updateSettings(ctx context.Context, change func(*storedSettings) error) error {
	for {
		stored, err := r.readSettings()
		if err != nil {
			return err
		}
		if err := change(&stored); err != nil {
			return err
		}
		stored.publishReceivers()
		if err := r.writeSettings(ctx, stored); !errors.Is(err, store.ErrConflict) {
			return err
		}
		if !wake.Sleep(ctx, joinRetry) {
			return ctx.Err()
		}
	}
}

// repairReceivers runs until ctx ends. If a coordinator of version 0.1.0 starts with edited
// receivers, it overwrites those of the others. This version ignores that, but the leader may be
// old too. So the complete list is written again.
func (r *run) repairReceivers(ctx context.Context) error {
	for ctx.Err() == nil {
		seen := settingsRevision(r.cache.View())
		err := r.updateSettings(ctx, func(stored *storedSettings) error {
			// With an external etcd, a new coordinator stores its flags before it is listed.
			// Another one that starts in between drops them, like those of a deleted coordinator.
			if stored.Own != nil && stored.Own[r.directory] == nil {
				stored.Own[r.directory] = r.cfg.Settings.changed()
			}
			return nil
		})
		if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot store the list of receivers", "err", err)
			wake.Sleep(ctx, repairRetry)
			continue
		}
		r.cache.WaitUntil(ctx, func(view *store.View) bool { return settingsRevision(view) != seen })
	}
	return nil
}
