package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// sectionSize is about the square root of check.MaxTargets. That is the cheapest size for
	// reading one section, and adding the summaries of all others.
	sectionSize = 32
	// maxSummaryAge limits the age of a kept Summary. Uptimes and latencies change without an
	// evaluation.
	maxSummaryAge = time.Second
)

// Section is a run of up to 32 targets of one check. It keeps their Summary, so a change of one
// target does not make the check's status visit all others. A reader may release the Table's lock
// between two sections. It then gets the targets that the check had at the call of Table.Sections.
type Section struct {
	targets []*targetState
	// summary is from the time summarized. An evaluation of one of the targets sets it to nil.
	summary    *Summary
	summarized time.Time
}

// setTargets replaces the targets of a check, which must be sorted by compareTargets.
func (c *checkState) setTargets(targets []*targetState) {
	c.targets = targets
	c.sections = nil
	for run := range slices.Chunk(targets, sectionSize) {
		section := &Section{targets: run}
		for _, target := range run {
			target.section = section
		}
		c.sections = append(c.sections, section)
	}
}

// Sections returns the sections of a check in order, or nil if it does not exist. The slice must
// not be modified.
func (t *Table) Sections(name spec.ObjectName) []*Section {
	if c := t.checks[name]; c != nil {
		return c.sections
	}
	return nil
}

// SummaryOf returns the Summary of a section. Its verdicts are current. Its other values may be one
// second old.
func (t *Table) SummaryOf(section *Section, now time.Time) Summary {
	if section.summary != nil && now.Sub(section.summarized).Abs() < maxSummaryAge {
		return *section.summary
	}
	var sum Summary
	for _, target := range section.targets {
		sum.Add(summaryOf(new(t.statusOf(target, now))))
	}
	// Most checks have few targets. Their summaries would cost much memory, and save little time.
	if len(section.targets) == sectionSize {
		section.summary, section.summarized = new(sum), now
	}
	return sum
}
