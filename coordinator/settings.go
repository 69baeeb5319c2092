package coordinator

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// maxGrace is the largest allowed Settings.AgentGrace.
const maxGrace = time.Hour

// These are the flags of Settings.PodNetwork. Their defaults depend on the cluster's
// netmode.Record.
const podNetworkFlag, podAccessFlag = "pod-network", "pod-access-from"

// Settings must be the same on all coordinators, so they are kept in the store. At its start, a
// coordinator updates them by these rules:
//   - If one of its flags has changed since its previous start, it stores the new value.
//   - If it has a flag for which the cluster has no value yet, it stores that value too.
//   - If it starts without a flag that it had before, and no other coordinator has that flag, the
//     setting goes back to its default. Only pod-network keeps its value.
//
// These rules do not apply to receivers. Package receiverlist has theirs.
type Settings struct {
	// LeaseTTL is the duration of node leases, from 3 s to 10 min.
	LeaseTTL time.Duration
	// AgentGrace is how long pods stay on a node whose agent is down, from 0 to one hour.
	AgentGrace time.Duration
	// PodCIDR is the pool from which nodes get their pod CIDRs.
	PodCIDR netip.Prefix
	// ServiceCIDR is the range of cluster IPs. The zero value selects the result of
	// servicenet.ChooseCIDR.
	ServiceCIDR netip.Prefix
	// PodNetwork selects how the packets of pods travel, and who may reach pods.
	PodNetwork netmode.Config
	// AllowProbeHosts lists the networks that probes may connect to, in addition to their own pod.
	AllowProbeHosts []netip.Prefix
	// Snapshots configures periodic snapshots. The coordinators do not share the field Dir:
	// each has its own value, by default DataDir/snapshots.
	Snapshots snapshot.Schedule
	// Alerts configures alerts and their receivers.
	Alerts alert.Config
	// CheckHistory configures the stored latency history of the targets of checks.
	CheckHistory series.Config
	// Given reports whether the user has set a flag. If Given is nil, a flag counts as set only if
	// its value differs from the default.
	Given func(flag string) bool
}

// DefaultSettings returns the defaults of the flags.
func DefaultSettings() Settings {
	return Settings{
		LeaseTTL: fence.DefaultTTL, AgentGrace: 10 * time.Second, PodCIDR: netip.MustParsePrefix(podnet.Default),
		Snapshots:    snapshot.Schedule{Every: snapshot.DefaultEvery, Keep: snapshot.DefaultKeep},
		Alerts:       alert.Config{RepeatInterval: alert.DefaultRepeatInterval, ClusterAlerts: true},
		CheckHistory: series.Defaults,
	}
}

// check validates the settings, except for Alerts. Another version may have stored a receiver URL
// that this version rejects, and that must not keep this coordinator from starting.
func (s *Settings) check() error {
	if s.AgentGrace < 0 || s.AgentGrace > maxGrace {
		return fmt.Errorf("agent grace: %v, must be 0 to %v", s.AgentGrace, maxGrace)
	}
	serviceCIDR := cmp.Or(s.ServiceCIDR, netip.MustParsePrefix(servicenet.Default))
	if err := fence.CheckTTL(s.LeaseTTL); err != nil {
		return err
	}
	if err := s.Snapshots.Check(); err != nil {
		return err
	}
	if err := s.CheckHistory.Check(); err != nil {
		return err
	}
	if err := s.PodNetwork.Check(); err != nil {
		return err
	}
	if err := podnet.Check(s.PodCIDR); err != nil {
		return err
	}
	return servicenet.Check(serviceCIDR, s.PodCIDR)
}

func (s *Settings) byFlag() map[string]any {
	return map[string]any{
		"lease-ttl": &s.LeaseTTL, "agent-grace": &s.AgentGrace, "pod-cidr": &s.PodCIDR, "service-cidr": &s.ServiceCIDR,
		"allow-probe-host": &s.AllowProbeHosts, "snapshot-every": &s.Snapshots.Every, "snapshot-keep": &s.Snapshots.Keep,
		"notify": &s.Alerts.Chats, "webhook": &s.Alerts.Webhooks, "alertmanager": &s.Alerts.Alertmanagers, "heartbeat": &s.Alerts.Heartbeats,
		"external-url": &s.Alerts.ExternalURL, "repeat-interval": &s.Alerts.RepeatInterval, "cluster-alerts": &s.Alerts.ClusterAlerts,
		"check-history-targets": &s.CheckHistory.Targets, "check-history-step": &s.CheckHistory.Step,
		podNetworkFlag: &s.PodNetwork.Mode, podAccessFlag: &s.PodNetwork.AccessFrom,
	}
}

// singleValueFlags returns the sorted flags for which the cluster uses the value of one
// coordinator.
func singleValueFlags() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(new(Settings).byFlag())), isReceiverFlag)
}

// changed returns the settings that the user has set, or that differ from their defaults.
// Each key is the name of a flag, and each value is JSON.
func (s Settings) changed() map[string]string {
	values := map[string]string{}
	defaults := new(DefaultSettings()).byFlag()
	for flag, field := range s.byFlag() {
		value, _ := json.Marshal(field) // never fails
		if string(value) == "[]" {
			value = []byte("null")
		}
		standard, _ := json.Marshal(defaults[flag]) // never fails
		given := s.Given != nil && s.Given(flag)
		if given || string(value) != string(standard) {
			values[flag] = string(value)
		}
	}
	if s.PodNetwork.Mode == "" {
		delete(values, podNetworkFlag)
	}
	return values
}

// hashes replaces each value with its hash. A value may be a secret URL, and the hashes allow a
// comparison without revealing it.
func hashes(values map[string]string) map[string]string {
	out := map[string]string{}
	for flag, value := range values {
		out[flag] = fmt.Sprintf("%x", sha256.Sum256([]byte(value)))
	}
	return out
}

// storedSettings is the record trust.SettingsKey. It is encrypted like a Secret, so a coordinator
// with another key can't start.
type storedSettings struct {
	// Values has the cluster's settings that were set by a flag. Each key is the name of a flag,
	// and each value is JSON. Values may include flags that only newer versions know.
	Values map[string]string `json:"Values"`
	// Flags has the hashes of the flag values with which each coordinator last started. The outer
	// key is the ID of the coordinator's data directory, and the inner key is the name of the flag.
	Flags map[string]map[string]string `json:"Flags"`
	// Own has the flag values with which each coordinator last started, under the same keys as
	// Flags. A coordinator has no entry if its last start was with a version that lacked this
	// field.
	Own map[string]map[string]string `json:"Own"`

	// receivers is the record receiversKey.
	receivers *receiverlist.List
	// revision and original are the revision and the result of encode for the records in the store.
	revision int64
	original encodedSettings
}

// encodedSettings has the JSON of the records trust.SettingsKey and receiversKey.
type encodedSettings struct{ settings, receivers string }

func (s *storedSettings) encode() encodedSettings {
	settings, _ := json.Marshal(s)            // never fails
	receivers, _ := json.Marshal(s.receivers) // never fails
	return encodedSettings{string(settings), string(receivers)}
}

// merge adds the flags of a starting coordinator to s, by the rules on Settings. directory is the
// ID of that coordinator's data directory, and own has its flags. members must include it. The
// results are the names of flags other than receivers:
//   - changed: the cluster gets a new value.
//   - inherited: the cluster keeps a value that differs from the coordinator's own.
//   - dropped: the setting goes back to its default.
func (s *storedSettings) merge(directory string, own map[string]string, members []peers.Member) (changed, inherited, dropped []string) {
	s.syncReceivers(members)
	previous, current := s.Flags[directory], hashes(own)
	// Keep only the values of current members, so that a removed coordinator no longer affects the
	// settings.
	listed := map[string]map[string]string{}
	for _, m := range members {
		listed[m.Directory] = s.Own[m.Directory]
	}
	s.Own = listed
	s.Own[directory], s.Flags[directory] = own, current
	s.syncReceivers(members)
	for _, flag := range singleValueFlags() {
		edited := previous[flag] != current[flag]
		if flag == podNetworkFlag && own[flag] == "" {
			edited = false
		}
		value := cmp.Or(s.Values[flag], own[flag])
		if edited {
			value = cmp.Or(own[flag], s.remaining(flag, members))
		}
		switch {
		case value == "" && edited:
			delete(s.Values, flag)
			dropped = append(dropped, "--"+flag)
		case value != s.Values[flag]:
			s.Values[flag] = value
			changed = append(changed, "--"+flag)
		case value != own[flag]:
			inherited = append(inherited, "--"+flag)
		}
	}
	return changed, inherited, dropped
}

// remaining returns the cluster's new value for a flag that a coordinator has just stopped passing.
// The result is the value that another coordinator still passes, or "" if no coordinator passes the
// flag. If the other coordinators pass different values, the cluster's current value is preferred.
func (s *storedSettings) remaining(flag string, members []peers.Member) (value string) {
	for _, m := range members {
		if hash, ok := s.Flags[m.Directory][flag]; ok && hash == hashes(s.Values)[flag] {
			return s.Values[flag]
		}
		value = cmp.Or(value, s.Own[m.Directory][flag])
	}
	return value
}

// disagreements returns a problem for each setting for which a coordinator has another value than
// the cluster. That is normal while a change is rolled out, so it raises no alert.
func (s *storedSettings) disagreements(members []peers.Member) (all []problems.Problem) {
	current := hashes(s.Values)
	for _, flag := range singleValueFlags() {
		var agreeing, differing []string
		for _, m := range members {
			switch s.Flags[m.Directory][flag] {
			case "":
			case current[flag]:
				agreeing = append(agreeing, m.Name)
			default:
				differing = append(differing, m.Name)
			}
		}
		if len(differing) == 0 {
			continue
		}
		remedy := "remove or correct the wrong value, and restart its coordinator"
		if len(agreeing) == 0 {
			remedy = fmt.Sprintf("a restart stores only an edited value: restart %s once with another value, such as the one in use, "+
				"and then with the value that you want", differing[0])
		}
		all = append(all, problems.Problem{
			Name: problems.SettingsDisagree, Subject: flag, Severity: problems.Info,
			Summary: fmt.Sprintf("the coordinators disagree on --%s, and the cluster uses the value of %s instead of that of %s",
				flag, cmp.Or(strings.Join(agreeing, ", "), "a deleted coordinator"), strings.Join(differing, ", ")),
			Remedy: remedy,
		})
	}
	return all
}

// settingsProblems returns the settings of coordinators that the cluster does not use.
func (r *run) settingsProblems() []problems.Problem {
	stored, _ := r.readSettings() // an error ends the term
	return append(stored.receivers.Problems(), stored.disagreements(r.peers.Members())...)
}

// readSettings returns the stored settings and receivers from the cache. After an error, the result
// has no values. It still has the record's revision, so that the caller can replace the record.
func (r *run) readSettings() (storedSettings, error) {
	view := r.cache.View()
	blob, revision, _ := store.Get[*spec.Blob](view, trust.SettingsKey)
	stored, err := r.openSettings(cmp.Or(blob, &spec.Blob{}).Data, revision)
	stored.receivers = r.openReceivers(view)
	stored.original = stored.encode()
	roster, _ := peers.ReadRoster(view) // peers.Peers.Run reports the error
	stored.syncReceivers(roster.Members)
	return stored, err
}

// writeSettings stores a result of readSettings if it has changed, and waits for the cache. It
// fails with store.ErrConflict if another write came first.
func (r *run) writeSettings(ctx context.Context, stored storedSettings) error {
	plain := stored.encode()
	if plain == stored.original {
		return nil
	}
	txn := store.Txn{If: []store.Cond{{Key: trust.SettingsKey, Revision: stored.revision}}}
	for key, text := range map[store.Key]string{trust.SettingsKey: plain.settings, receiversKey: plain.receivers} {
		data, keyID, err := r.secretKey.Seal(trust.SettingsKey.String(), []byte(text))
		if err != nil {
			return err
		}
		sealed := trust.SealedSettings{KeyID: keyID, Sealed: data, OnlyDefaults: len(stored.Values) == 0}
		txn.Then = append(txn.Then, store.Write{Key: key, Value: store.EncodeJSON(sealed)})
	}
	revision, err := r.db.Commit(ctx, txn)
	if err != nil {
		return fmt.Errorf("store the settings: %w", err)
	}
	return r.cache.Wait(ctx, revision)
}

func settingsRevision(view *store.View) int64 {
	_, revision, _ := store.Get[*spec.Blob](view, trust.SettingsKey)
	return revision
}

// openSettings decrypts the data of the record trust.SettingsKey. If data is nil, it returns empty
// settings.
func (r *run) openSettings(data []byte, revision int64) (storedSettings, error) {
	stored := storedSettings{Values: map[string]string{}, Flags: map[string]map[string]string{}, revision: revision}
	if data == nil {
		return stored, nil
	}
	plain, _, err := trust.OpenSettings(data, r.secretKey)
	if err == nil {
		err = json.Unmarshal(plain, &stored)
	}
	if err != nil {
		return stored, fmt.Errorf("the record %s can't be read: %w", trust.SettingsKey, err)
	}
	stored.pinSnapshotKeep(oldSnapshotKeep)
	return stored, nil
}

// oldSnapshotKeep is the default of --snapshot-keep in version 0.1.0.
const oldSnapshotKeep = 24

// pinSnapshotKeep sets the number of snapshots if the settings have only their interval.
//
// An upgrade must not delete the snapshots of a user who has relied on oldSnapshotKeep. So this
// version always stores an interval together with a number, and an interval alone comes from 0.1.0.
func (s *storedSettings) pinSnapshotKeep(keep int) {
	every := s.Values["snapshot-every"]
	if every != "" && every != "0" && s.Values["snapshot-keep"] == "" {
		s.Values["snapshot-keep"] = strconv.Itoa(keep)
	}
}

// settings returns the default settings, overwritten by the stored values.
func (s *storedSettings) settings() (Settings, error) {
	all := DefaultSettings()
	for flag, field := range all.byFlag() {
		if value, ok := s.Values[flag]; ok {
			if err := json.Unmarshal([]byte(value), field); err != nil {
				return all, fmt.Errorf("the stored --%s was %w", flag, store.ErrTooNew)
			}
		}
	}
	_, all.PodNetwork.Restrict = s.Values[podAccessFlag]
	return all, nil
}

// decode returns the cluster's settings, with this coordinator's snapshot directory and the final
// Service CIDR.
func (r *run) decode(stored storedSettings) (Settings, error) {
	s, err := stored.settings()
	s.Snapshots.Dir = r.cfg.Snapshots.Dir
	s.ServiceCIDR = cmp.Or(s.ServiceCIDR, servicenet.ChooseCIDR(r.authority.ClusterID(), r.onLoopback, r.cache.View()))
	return s, err
}

// FlagsKey is the attribute of a log record that lists flags. At the level WARN, they are settings
// of the cluster that a restart has removed. "muster dev" shows such a record on the
// terminal.
const FlagsKey = "flags"

// storeSettings merges this coordinator's flags into the cluster's settings, and stores the result.
// It fails if the result is invalid, or if the Service CIDR does not fit the stored objects.
func (r *run) storeSettings(ctx context.Context) error {
	// A deleted coordinator can still reach an external etcd. It must change nothing before it
	// exits.
	if roster, _ := peers.ReadRoster(r.cache.View()); slices.Contains(roster.Removed, r.id) {
		return nil
	}
	stored, err := r.readSettings()
	if err != nil && r.othersListed() {
		return &RepairError{err, "copy " + r.secretKey.Path() + " from another coordinator, or restore a snapshot"}
	} else if err != nil {
		r.log.Warn("the stored settings are replaced with this coordinator's flags", "err", err)
	}
	// The leader has judged the URLs at the join, unless it is of version 0.1.0. A refusal now
	// could cost the cluster its quorum.
	if err == nil && !r.isJoining {
		if err := refuseNewURLs(r.cfg.flawedURLs(), stored.receivers.Entries); err != nil {
			return &RepairError{errors.New("cannot start"), err.Error()}
		}
	}
	// At its first start, this coordinator may not be listed yet.
	members := slices.DeleteFunc(r.peers.Members(), func(m peers.Member) bool { return m.Directory == r.directory })
	members = append(members, peers.Member{Directory: r.directory, Name: r.cfg.Name})
	earlierReceivers := receiversIn(stored.Values)
	changed, inherited, dropped := stored.merge(r.directory, r.cfg.Settings.changed(), members)
	stored.pinSnapshotKeep(snapshot.DefaultKeep)
	if len(inherited) > 0 {
		r.log.Info("the cluster's settings replace this coordinator's values", FlagsKey, inherited)
	}
	s, err := r.decode(stored)
	if err != nil {
		return err
	}
	err = s.check()
	if err == nil {
		err = servicenet.CheckStored(s.ServiceCIDR, r.cache.View())
	}
	if err != nil {
		return &RepairError{errors.New("cannot start"), err.Error()}
	}
	if err := r.writeSettings(ctx, stored); err != nil {
		return err
	}
	if len(dropped) > 0 {
		r.log.Warn("flags of the previous start are missing, so the cluster goes back to their defaults", FlagsKey, dropped)
	}
	if len(changed) > 0 && r.othersListed() {
		r.log.Info("set flags for all coordinators", FlagsKey, changed)
	}
	if flags := stored.flagsThatLost(earlierReceivers); len(flags) > 0 {
		r.log.Warn("receivers of the previous start are missing, so they are removed from the cluster", FlagsKey, flags)
	}
	return nil
}

var errSettingsChanged = errors.New("the cluster's settings have changed")

// clusterSettings returns the cluster's settings, and a function that waits. That function returns
// errSettingsChanged when the settings change, and nil when its context ends.
func (r *run) clusterSettings() (Settings, func(context.Context) error, error) {
	stored, readErr := r.readSettings()
	s, err := r.decode(stored)
	if readErr != nil {
		err = readErr
	}
	return s, func(ctx context.Context) error {
		seen := stored.revision
		for {
			changed := r.cache.Changed()
			if settingsRevision(r.cache.View()) != seen {
				// The error is ignored here. The next call of clusterSettings returns it.
				now, _ := r.readSettings()
				seen = now.revision
				if !maps.Equal(now.Values, stored.Values) {
					return errSettingsChanged
				}
			}
			if !wake.Wait(ctx, changed) {
				return nil
			}
		}
	}, err
}

// checkJoinSettings fails if a flag of a joining coordinator differs from the cluster's setting.
// The parameter given maps the name of each flag to the hash of its value.
func (r *run) checkJoinSettings(given map[string]string, network netmode.Record) error {
	stored, err := r.readSettings()
	defaults := DefaultSettings()
	defaults.Given = func(string) bool { return true }
	defaults.PodNetwork.Mode = network.Mode
	ours := hashes(defaults.changed())
	// In an open cluster, even an empty list is a change.
	if !network.Restricted {
		delete(ours, podAccessFlag)
	}
	maps.Copy(ours, hashes(stored.Values))
	for _, flag := range slices.Sorted(maps.Keys(given)) {
		if err == nil && given[flag] != ours[flag] {
			return fmt.Errorf("%w: --%.40s differs from the cluster's setting: leave it out, or change it after the join", peers.ErrRefused, flag)
		}
	}
	return err
}
