package checks

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

const (
	// flapPause is the shortest time between two writes of a target that has had busyTransitions
	// transitions within busyTime.
	flapPause                 = time.Minute
	busyTransitions, busyTime = 6, 6 * time.Minute
	// maxRecordBytes limits the size of a target's stored record; see the function fit. The outages
	// and the months are not included in this limit, and add at most 22 KiB.
	maxRecordBytes = 8 << 10
	// minGap is the shortest time without a leader that is recorded as a gap in the monitoring. A
	// shorter time changes no verdict, because the agents keep probing.
	minGap = verdict.Grace
	// minPingGap is how long the leader must have been frozen or suspended before it assumes that
	// pings of push checks may have been lost. The ping client runitor waits that long for a
	// response.
	minPingGap = 5 * time.Second
	// maxGapLead is how far a stored gap may end in the future. The clocks of two leaders may
	// differ a little without being corrected.
	maxGapLead = 2 * time.Second
	// maxGaps limits the stored gaps; see joinGaps.
	maxGaps = 1000
)

// gapsKey is the key of the record that lists the gaps, as JSON. A gap is an interval in which no
// coordinator ran.
var gapsKey = store.Key{Family: store.Config, Name: "checkgaps"}

// groupsKey is the key of verdict.Table.Groups, as JSON.
var groupsKey = store.Key{Family: store.Config, Name: "checkgroups"}

// recordID names a record in Checks.backlog. Exactly one field is set.
type recordID struct {
	target verdict.TargetID
	// key is gapsKey, groupsKey, clockKey, lackingKey, or the archiveKey of a check.
	key store.Key
}

func (id recordID) isPush() bool { return check.HandlerOf(id.target.URL) == check.HandlerPush }

func recordKey(id verdict.TargetID) store.Key {
	name := id.URL
	if id.Node != "" {
		name += "\x00" + id.Node
	}
	sum := sha256.Sum256([]byte(name))
	return store.Key{Family: store.CheckStates, Namespace: id.Check.Namespace, Name: fmt.Sprintf("%s.%x", id.Check.Name, sum[:8])}
}

// CheckOf returns the name of the check to which a key of store.Checks or store.CheckStates
// belongs.
func CheckOf(key store.Key) spec.ObjectName {
	if key.Family == store.CheckStates {
		key.Name = key.Name[:max(0, strings.LastIndex(key.Name, "."))]
	}
	return key.ObjectName()
}

// recordedURLs returns the sorted URLs that have a stored record, by the UID of their check.
func recordedURLs(view *store.View) map[string][]string {
	urls := map[string][]string{}
	for record := range store.AllOf[*check.TargetRecord](view, store.CheckStates) {
		urls[record.CheckUID] = append(urls[record.CheckUID], record.Target)
	}
	for uid, list := range urls {
		slices.Sort(list)
		urls[uid] = slices.Compact(list) // with eachNode, a URL has a record for each node
	}
	return urls
}

// Flush writes the changed records now. It gives up at the first error.
func (c *Checks) Flush(ctx context.Context) { c.backlog.Flush(ctx) }

// commitRecords implements backlog.Owner.Commit.
func (c *Checks) commitRecords(ctx context.Context, txn store.Txn) (int64, error) {
	c.unstoredSince.CompareAndSwap(nil, new(time.Now()))
	revision, err := c.deps.Store.Commit(ctx, txn)
	if err == nil {
		c.unstoredSince.Store(nil)
	}
	return revision, err
}

// recordLocked implements backlog.Owner.Record.
func (c *Checks) recordLocked(id recordID) (write *store.Write, rest time.Duration) {
	write = &store.Write{Key: id.key}
	switch id.key {
	case store.Key{}:
		return c.targetWriteLocked(id.target)
	case gapsKey:
		write.Value = store.EncodeJSON(c.gaps)
	case groupsKey:
		write.Value = store.EncodeJSON(c.table.Groups)
	case clockKey:
		write.Value = store.EncodeJSON(c.clock)
	case lackingKey:
		write.Value = store.EncodeJSON(c.table.Archive.Lacking)
	default:
		if data := c.table.Archive.Encode(id.key.ObjectName()); data != nil {
			write.Value = &spec.Blob{Data: data}
		}
	}
	return write, 0
}

// targetWriteLocked is recordLocked for a target.
func (c *Checks) targetWriteLocked(id verdict.TargetID) (write *store.Write, rest time.Duration) {
	record := c.table.Record(id)
	if record == nil {
		return &store.Write{Key: recordKey(id)}, 0
	}
	if changesOften(record, c.deps.Clock.Read().Steady()) {
		rest = flapPause
	}
	return &store.Write{Key: recordKey(id), Value: fit(record)}, rest
}

// changesOften reports whether the writes of a record must be limited, so that one target can't
// flood the store.
func changesOften(record *check.TargetRecord, now time.Time) bool {
	count := 0
	for i := len(record.Transitions) - 1; i > 0 && now.Sub(record.Transitions[i].Time) < busyTime; i-- {
		// Only the current URL counts. The start and the end of a pause don't, because the target
		// does not cause them.
		if record.Transitions[i].URLChanged {
			break
		}
		if record.Transitions[i].Paused == record.Transitions[i-1].Paused {
			count++
		}
	}
	return count >= busyTransitions
}

// fit shrinks a record until it has at most maxRecordBytes. It first drops the traced network paths
// from the transitions, oldest first. If that is not enough, it drops their votes and the messages
// that name previous URLs.
func fit(record *check.TargetRecord) *check.TargetRecord {
	fits := func() bool {
		limited := *record
		limited.Outages, limited.Months = nil, nil
		return wire.TargetRecordSize(&limited) <= maxRecordBytes
	}
	record.Transitions = slices.Clone(record.Transitions)
	for i, transition := range record.Transitions {
		for j, vote := range transition.Votes {
			if vote.Path == nil {
				continue
			}
			if fits() {
				return record
			}
			record.Transitions[i].Votes = slices.Clone(record.Transitions[i].Votes)
			record.Transitions[i].Votes[j].Path = nil
		}
	}
	for i, transition := range record.Transitions {
		if transition.Votes == nil && !transition.URLChanged {
			continue
		}
		if fits() {
			break
		}
		record.Transitions[i].Votes = nil
		if transition.URLChanged {
			record.Transitions[i].Message = ""
		}
	}
	return record
}

func (c *Checks) loadGroups() {
	if err := c.deps.Cache.View().Lookup(groupsKey).DecodeJSON(&c.table.Groups); err != nil {
		c.deps.Log.Warn("cannot read which checks select ephemeral nodes: those without a node alert", "err", err)
	}
}

// loadGaps reads the stored gaps. now is in steady time.
func (c *Checks) loadGaps(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.deps.Cache.View().Lookup(gapsKey).DecodeJSON(&c.gaps); err != nil {
		c.deps.Log.Warn("cannot read the downtimes of the coordinator: uptime counts them as measured", "err", err)
	}
	stored := len(c.gaps)
	c.gaps = pastGaps(c.gaps, now)
	if len(c.gaps) < stored {
		c.deps.Log.Warn("dropped monitoring gaps that end in the future", "gaps", stored-len(c.gaps))
		c.backlog.MarkLocked(recordID{key: gapsKey})
	}
	c.table.SetGaps(c.gaps)
}

// noteGapLocked records a gap if the coordinator has not run for minGap, because it was stopped,
// frozen or suspended. now is in steady time, which counts all of these, and no step of the wall
// clock.
func (c *Checks) noteGapLocked(now time.Time) {
	gap := uptime.Gap{From: c.lastRun, To: now, Unreported: true}
	c.lastRun = gap.To
	// A ping may be lost in any change of the leader, however short. So a new leader always notes a
	// gap for pings. It does so in its first call, which is the only call in which c.synced is
	// empty.
	if gap.To.Sub(gap.From) >= minPingGap || len(c.synced) == 0 {
		c.table.NotePingGap(push.Gap{From: c.wallLocked(gap.From), To: c.wallLocked(gap.To)})
	}
	if isLong(gap) {
		c.gaps = withGap(c.gaps, gap)
		c.backlog.MarkLocked(recordID{key: gapsKey})
		c.table.SetGaps(c.gaps)
	}
}

// isLong reports whether a time without a leader must be recorded.
func isLong(gap uptime.Gap) bool { return !gap.From.IsZero() && gap.To.Sub(gap.From) >= minGap }

// StoreGap stores the gap between lastRun and now, which are in steady time. A short gap needs no
// write. It takes at most saveTimeout.
//
// With a leader's first heartbeat, all coordinators forget when the previous leader last ran. So
// call StoreGap before that heartbeat. Checks notes the same gap, and retries a failed write.
func StoreGap(ctx context.Context, s store.Store, view *store.View, lastRun, now time.Time) error {
	gap := uptime.Gap{From: lastRun.Round(0), To: now, Unreported: true}
	if !isLong(gap) {
		return nil
	}
	var gaps []uptime.Gap
	if err := view.Lookup(gapsKey).DecodeJSON(&gaps); err != nil {
		return err
	}
	_, revision, _ := store.Get[store.Value](view, gapsKey)
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	_, err := s.Commit(ctx, store.Swap(gapsKey, revision, store.EncodeJSON(withGap(pastGaps(gaps, now), gap))))
	return err
}

// pastGaps deletes the gaps that end in the future, which would hide the outages that follow. They
// come from a clock that was ahead before a restore.
func pastGaps(gaps []uptime.Gap, now time.Time) []uptime.Gap {
	return slices.DeleteFunc(gaps, func(gap uptime.Gap) bool { return gap.To.Sub(now) > maxGapLead })
}

// withGap returns a new list that has a gap which has just ended, and lacks the expired ones.
func withGap(gaps []uptime.Gap, gap uptime.Gap) []uptime.Gap {
	var kept []uptime.Gap
	for _, old := range gaps {
		switch {
		case old.To.After(gap.From):
			// The new gap overlaps a stored one, so merge them. This happens after StoreGap, and
			// if the previous leader stopped before it stored the time at which it was last active.
			gap.From = spec.Earlier(old.From, gap.From)
		case old.To.After(gap.To.AddDate(0, -check.KeptMonths-2, 0)):
			// Reports need a gap for much longer than an alert about it is useful.
			old.Unreported = old.Unreported && gap.To.Sub(old.To) <= check.KeptDays*spec.Day
			kept = append(kept, old)
		}
	}
	kept = append(kept, gap)
	if len(kept) > maxGaps {
		return joinGaps(kept)
	}
	return kept
}

// joinGaps shortens a full list by one gap. It moves the oldest gap that has a successor in its
// month up to that successor. So each month keeps its unmeasured time, while dropping a gap would
// turn that time into uptime.
func joinGaps(gaps []uptime.Gap) []uptime.Gap {
	for i := 1; i < len(gaps); i++ {
		if earlier := gaps[i-1]; check.MonthOf(earlier.From) == check.MonthOf(gaps[i].From) {
			gaps[i].From = gaps[i].From.Add(-earlier.To.Sub(earlier.From))
			return slices.Delete(gaps, i-1, i)
		}
	}
	return gaps[1:]
}

// ReportGaps calls report for each gap that has not been reported yet. If report returns true, the
// gap is stored as reported, so later leaders skip it too. The gaps are in steady time. report must
// be quick.
func (c *Checks) ReportGaps(report func(uptime.Gap) (done bool)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, gap := range c.gaps {
		if gap.Unreported && report(gap) {
			c.gaps[i].Unreported = false
			c.backlog.MarkLocked(recordID{key: gapsKey})
		}
	}
}
