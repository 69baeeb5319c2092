package report

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxDeletedBytes limits the stored entries of deleted checks. That is enough for about 30,000
	// checks that lived for less than a month.
	maxDeletedBytes = 16 << 20
	// keyBytes is added to the size of each entry, for its key and the store's own data.
	keyBytes = 200
	// maxLabels limits the labels that are kept of a check, so that its entry always fits into the
	// store.
	maxLabels = 100
	// maxEntryBytes limits one entry, which must fit into a record of the store.
	maxEntryBytes = 800_000
	// When new outages push old ones out of a record, the months of its check share sharedOutages,
	// and the newest are served first. That is enough for the running month and the last one. A
	// month that gets no share still keeps its minOutages longest.
	sharedOutages, minOutages = 2 * maxOutages, 10
)

// Archive has what reports need besides the records of the current targets. A check has an entry
// only if it has labels, a display name or an objective, or if it has lost a target or an outage.
// An Archive is not safe for concurrent use.
type Archive struct {
	entries map[spec.ObjectName]*entry
	held    map[spec.ObjectName]map[TargetID]*held
	// Lacking has the months of which Prune has dropped a deleted check to save space, oldest
	// first.
	Lacking []check.Month
}

// entry is stored as JSON, in one record.
type entry struct {
	// Labels and DisplayName are the latest ones. Earlier has those that they have replaced, oldest
	// first and at most one item for each month.
	Labels      map[string]string `json:"Labels,omitempty"`
	DisplayName string            `json:"DisplayName,omitzero"`
	Earlier     []description     `json:"Earlier,omitempty"`
	// Objectives has one item for each month in which the objective has changed, oldest first.
	Objectives []objective `json:"Objectives,omitempty"`
	// Months has the totals of the targets that no longer exist, and the outages that records have
	// dropped, oldest first.
	Months []Totals `json:"Months,omitempty"`
	// DeleteTime is in steady time. It is zero while the check exists.
	DeleteTime time.Time `json:"DeleteTime,omitzero"`

	// bytes is the size at the last call of Load or Encode.
	bytes int
}

// description is how a check was selected and named at the end of the month Until, and in the
// months before it.
type description struct {
	Until       check.Month       `json:"Until"`
	Labels      map[string]string `json:"Labels,omitempty"`
	DisplayName string            `json:"DisplayName,omitzero"`
}

// descriptionIn returns the last description of a month. It ignores one that ends in the future,
// because that comes from a clock that was ahead.
func (e *entry) descriptionIn(month, running check.Month) description {
	for _, d := range e.Earlier {
		if month <= d.Until && d.Until < running {
			return d
		}
	}
	return description{Labels: e.Labels, DisplayName: e.DisplayName}
}

// keepPastDescription makes the past months independent of Labels and DisplayName.
func (e *entry) keepPastDescription(running check.Month) {
	last := e.descriptionIn(running-1, running)
	last.Until = running - 1
	e.Earlier = slices.DeleteFunc(e.Earlier, func(d description) bool { return d.Until >= last.Until })
	e.Earlier = newest(append(e.Earlier, last), check.KeptMonths)
}

// objective is the value of spec.objective at the end of a month, and in the months that follow.
type objective struct {
	Since   check.Month `json:"Since"`
	Percent float64     `json:"Percent"`
}

func (e *entry) objectiveIn(month check.Month) float64 {
	for _, o := range slices.Backward(e.Objectives) {
		if o.Since <= month {
			return o.Percent
		}
	}
	return 0
}

// NewArchive returns an empty Archive.
func NewArchive() *Archive {
	return &Archive{entries: map[spec.ObjectName]*entry{}, held: map[spec.ObjectName]map[TargetID]*held{}}
}

// Load adds an entry from the result of Encode. After an error, the Archive is unchanged.
func (a *Archive) Load(name spec.ObjectName, data []byte) error {
	e := &entry{bytes: len(data)}
	if err := json.Unmarshal(data, e); err != nil {
		return err
	}
	a.entries[name] = e
	return nil
}

// Encode returns what must be stored about a check, or nil if it has no entry. It shrinks an entry
// that exceeds 800 kB.
func (a *Archive) Encode(name spec.ObjectName) []byte {
	e := a.entries[name]
	if e == nil {
		return nil
	}
	data, _ := json.Marshal(e) // never fails, because all numbers are finite
	for len(data) > maxEntryBytes && e.shrink() {
		data, _ = json.Marshal(e)
	}
	e.bytes = len(data)
	return data
}

// shrink shortens the oldest long list of outages, or else drops the oldest description. It reports
// false if there is neither.
func (e *entry) shrink() bool {
	if i := slices.IndexFunc(e.Months, func(t Totals) bool { return len(t.Outages) > minOutages }); i >= 0 {
		e.Months[i].keepLongest(minOutages)
		return true
	}
	if len(e.Earlier) == 0 {
		return false
	}
	e.Earlier = e.Earlier[1:]
	return true
}

// Names returns the checks that have an entry or a held target, in any order. A name may appear
// twice.
func (a *Archive) Names() []spec.ObjectName {
	return slices.AppendSeq(slices.Collect(maps.Keys(a.entries)), maps.Keys(a.held))
}

// Has reports whether a check is among Names.
func (a *Archive) Has(name spec.ObjectName) bool {
	return a.entries[name] != nil || a.held[name] != nil
}

// Describe notes the labels, the display name and the objective that a check has now. Past months
// keep theirs. It reports whether its entry has changed.
func (a *Archive) Describe(c *check.Check, running check.Month) bool {
	e := a.lookup(c.Key())
	labels, displayName := firstLabels(c.Labels), c.Annotations[spec.AnnotationDisplayName]
	sameObjective := e.objectiveIn(running) == c.Spec.Objective
	sameDescription := maps.Equal(e.Labels, labels) && e.DisplayName == displayName
	if sameObjective && sameDescription && e.DeleteTime.IsZero() {
		return false
	}
	// The first description of a new check is for all months. Its time may still move into an
	// earlier one, if the clock is set back.
	isNew := check.MonthOf(c.CreateTime) == running && a.entries[c.Key()] == nil && a.held[c.Key()] == nil
	if !sameDescription && !isNew {
		e.keepPastDescription(running)
	}
	e.Labels, e.DisplayName = labels, displayName
	e.DeleteTime = time.Time{}
	if !sameObjective {
		e.Objectives = slices.DeleteFunc(e.Objectives, func(o objective) bool { return o.Since >= running })
		e.Objectives = newest(append(e.Objectives, objective{running, c.Spec.Objective}), check.KeptMonths+2)
	}
	a.entries[c.Key()] = e
	return true
}

// lookup returns a check's entry, or an empty one that is not in the Archive.
func (a *Archive) lookup(name spec.ObjectName) *entry {
	if e := a.entries[name]; e != nil {
		return e
	}
	return &entry{}
}

func firstLabels(labels map[string]string) map[string]string {
	if len(labels) <= maxLabels {
		return labels
	}
	first := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(labels))[:maxLabels] {
		first[key] = labels[key]
	}
	return first
}

// newest returns the last items of a list. Months are dropped by their number and not by their age,
// so a wrong clock deletes none.
func newest[T any](list []T, count int) []T { return list[max(0, len(list)-count):] }

// NoteDeletion notes that a check does not exist. It reports whether its entry has changed. now is
// in steady time.
func (a *Archive) NoteDeletion(name spec.ObjectName, now time.Time) bool {
	e := a.entries[name]
	if e == nil || !e.DeleteTime.IsZero() {
		return false
	}
	e.DeleteTime = now
	return true
}

// Add adds the totals of a target that no longer exists, or the outages that a record has dropped.
func (a *Archive) Add(name spec.ObjectName, months []Totals) {
	e := a.lookup(name)
	a.entries[name] = e
	for _, added := range months {
		i, found := slices.BinarySearchFunc(e.Months, added.Month, func(t Totals, month check.Month) int { return int(t.Month - month) })
		if !found {
			e.Months = slices.Insert(e.Months, i, Totals{Month: added.Month})
		}
		e.Months[i].Add(added)
	}
	e.Months = newest(e.Months, check.KeptMonths+1)
}

// shareOutages applies sharedOutages.
func (e *entry) shareOutages() {
	room := sharedOutages
	for i := range slices.Backward(e.Months) {
		e.Months[i].keepLongest(max(room, minOutages))
		room -= len(e.Months[i].Outages)
	}
}

// Row is one check in one month.
type Row struct {
	Name        spec.ObjectName
	DisplayName string
	// Deleted is true if the check did not exist at the end of the month.
	Deleted bool
	// Objective is a percentage, or 0.
	Objective float64
	Totals
}

// Labels returns the last labels that a check had in a month. They must not be modified.
func (a *Archive) Labels(name spec.ObjectName, month, running check.Month) map[string]string {
	return a.lookup(name).descriptionIn(month, running).Labels
}

// Row returns what the Archive has about a check in a month. The caller adds the current targets,
// and sets Deleted.
func (a *Archive) Row(name spec.ObjectName, month, running check.Month) Row {
	e := a.lookup(name)
	displayName := e.descriptionIn(month, running).DisplayName
	row := Row{Name: name, DisplayName: displayName, Objective: e.objectiveIn(month), Totals: Totals{Month: month}}
	row.addOwnMonth(e.Months)
	for _, h := range a.held[name] {
		row.addOwnMonth(h.dropped)
		for _, target := range h.removed {
			row.Add(target.Totals(month))
		}
	}
	return row
}

func (r *Row) addOwnMonth(months []Totals) {
	for _, totals := range months {
		if totals.Month == r.Month {
			r.Add(totals)
		}
	}
}

// Prune drops the deleted checks whose months are all too old, and returns their names. It drops
// more while the deleted checks exceed maxDeletedBytes, and notes their months in Lacking. Checks
// without an objective go first, and then those that were deleted first.
// now is in steady time.
func (a *Archive) Prune(now time.Time) (dropped []spec.ObjectName) {
	// The extra month allows for the difference between the steady time and the wall clock.
	expiry := now.AddDate(0, -check.KeptMonths-2, 0)
	var kept []spec.ObjectName
	bytes := 0
	for name, e := range a.entries {
		switch {
		case e.DeleteTime.IsZero():
		case e.DeleteTime.Before(expiry):
			delete(a.entries, name)
			dropped = append(dropped, name)
		default:
			kept = append(kept, name)
			bytes += e.bytes + keyBytes
		}
	}
	if bytes <= maxDeletedBytes {
		return dropped
	}
	slices.SortFunc(kept, func(x, y spec.ObjectName) int {
		first, second := a.entries[x], a.entries[y]
		return cmp.Or(min(1, len(first.Objectives))-min(1, len(second.Objectives)), first.DeleteTime.Compare(second.DeleteTime))
	})
	for _, name := range kept {
		if bytes <= maxDeletedBytes {
			break
		}
		e := a.entries[name]
		bytes -= e.bytes + keyBytes
		for _, totals := range e.Months {
			a.Lacking = append(a.Lacking, totals.Month)
		}
		delete(a.entries, name)
		dropped = append(dropped, name)
	}
	slices.Sort(a.Lacking)
	a.Lacking = newest(slices.Compact(a.Lacking), check.KeptMonths+1)
	return dropped
}
