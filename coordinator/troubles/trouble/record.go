// Package trouble decides when a workload is in trouble, why, and when it has an outage.
//
// A [Tracker] gets the state of a workload after each change, and keeps its [Record]. findings.go
// says what is wrong with one pod, and round.go compares that with the previous state. A workload
// is in one of these states:
//
//	well      All its troubles have ended.
//	slow      The last trouble is Tentative: pods are only slow to start. It is forgotten at its end.
//	troubled  A pod has failed or had to leave its node, and not all pods are ready again.
//	down      Like troubled, and the last ready pod is known to be lost. That is an outage.
//
// Troubles never overlap, and each has a cause. The same state never changes a Record twice. All
// times of a Record are in steady time; see package clock.
package trouble

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// These constants limit a Record. The API documents them.
const (
	maxTroubles = 5
	maxCauses   = 6
	maxNames    = 5
	maxMessage  = 512
)

// Reason classifies a Cause. The values are stored, and are part of the API.
type Reason string

// The values of Reason.
const (
	Unready       Reason = "Unready"
	Liveness      Reason = "Liveness"
	Startup       Reason = "Startup"
	OOMKilled     Reason = "OOMKilled"
	Crashed       Reason = "Crashed"
	CannotStart   Reason = "CannotStart"
	Unschedulable Reason = "Unschedulable"
	Failed        Reason = "Failed"
	Rollout       Reason = "Rollout"
	NodeLost      Reason = "NodeLost"
	Partitioned   Reason = "Partitioned"
	Drain         Reason = "Drain"
	Moved         Reason = "Moved"
	Deleted       Reason = "Deleted"
)

// Record is the stored past of one workload. Its lists are sorted oldest first.
type Record struct {
	Troubles []Trouble `json:"troubles,omitempty"`
	// Down is the outage that still lasts, or zero. Ended has the others.
	Down  Outage   `json:"down,omitzero"`
	Ended []Outage `json:"ended,omitempty"`
	// CompleteSince is the end of the last outage that was dropped, or zero.
	CompleteSince time.Time `json:"completeSince,omitzero"`
	// ChangeTime is when the record last changed. No other time is later.
	ChangeTime time.Time `json:"changeTime"`
}

// Outage has the fields of a check.Outage that apply to a workload.
type Outage struct {
	Start    time.Time     `json:"start"`
	End      time.Time     `json:"end,omitzero"`
	Duration time.Duration `json:"duration,omitzero"`
	Count    int32         `json:"count,omitzero"`
	Message  string        `json:"message"`
}

// Trouble is a time in which pods failed or had to leave their nodes. The API's message of the same
// name explains the fields.
type Trouble struct {
	Start time.Time `json:"start"`
	End   time.Time `json:"end,omitzero"`
	Count int32     `json:"count"`
	// Tentative is true as long as pods are only slow to start.
	Tentative bool  `json:"tentative,omitzero"`
	Ready     int32 `json:"ready"`
	Desired   int32 `json:"desired"`
	// LowSince is set while only Ready pods are ready. LowBefore sums up the earlier such times.
	LowSince  time.Time     `json:"lowSince,omitzero"`
	LowBefore time.Duration `json:"lowBefore,omitzero"`
	Causes    []Cause       `json:"causes"`
}

// Key identifies a Cause within its Trouble.
type Key struct {
	Reason    Reason `json:"reason"`
	Container string `json:"container,omitzero"`
	Node      string `json:"node,omitzero"`
	// Variant is the template's hash for a rollout, and the kind of failure for a probe.
	Variant string `json:"variant,omitzero"`
}

// Cause is one cause of a Trouble, for all pods that it affected.
type Cause struct {
	Key
	Message string `json:"message"`
	// Answer is that of a probe, or the end of a termination message. It may contain secrets, and
	// is part of no other text.
	Answer string    `json:"answer,omitzero"`
	First  time.Time `json:"first"`
	Last   time.Time `json:"last"`
	Pods   []string  `json:"pods"`
	// MovedTo has the new nodes of the pods that have left Node.
	MovedTo []string `json:"movedTo,omitempty"`
	// Undone is true if the workload has returned to its template from before this rollout.
	Undone bool `json:"undone,omitzero"`
}

// Text describes the cause for people, without the answer.
func (c *Cause) Text() string {
	text := c.Message
	pods := "pods"
	if len(c.Pods) == 1 {
		text = strings.Replace(text, madeFailingPods, " made a pod that failed", 1)
		pods = "the pod"
	}
	if c.Undone {
		text += "; the rollout was undone"
	}
	if len(c.MovedTo) > 0 {
		text += "; " + pods + " moved to " + strings.Join(c.MovedTo, ", ")
	}
	return excerpt.Truncate(text, maxMessage)
}

// ReadyDuration returns for how long, in total, only t.Ready pods were ready.
func (t *Trouble) ReadyDuration(now time.Time) time.Duration {
	if t.LowSince.IsZero() {
		return t.LowBefore
	}
	return t.LowBefore + max(0, now.Sub(t.LowSince))
}

// Summary says how many pods were ready, and for how long. It rounds down, as lists of outages do.
func (t *Trouble) Summary(now time.Time) string {
	duration := t.ReadyDuration(now).Truncate(time.Second)
	length := duration.String()
	if duration == 0 {
		length = "less than 1s"
	}
	switch {
	case t.Desired == 0:
		return "pods failed or were interrupted"
	case t.Ready >= t.Desired && t.End.IsZero():
		return fmt.Sprintf("%d of %d pods have stayed ready during %s of trouble", t.Ready, t.Desired, length)
	case t.Ready >= t.Desired:
		return fmt.Sprintf("%d of %d pods stayed ready during %s of trouble", t.Ready, t.Desired, length)
	case t.LowSince.IsZero():
		return fmt.Sprintf("%d of %d pods were ready for %s", t.Ready, t.Desired, length)
	}
	return fmt.Sprintf("%d of %d pods have been ready for %s", t.Ready, t.Desired, length)
}

// countReady notes that the given number of pods is ready from now on.
func (t *Trouble) countReady(ready, desired int32, now time.Time) {
	switch {
	case ready < t.Ready && ready < desired:
		t.Ready, t.Desired = ready, desired
		t.LowSince, t.LowBefore = now, 0
	case ready > t.Ready:
		t.endLow(now)
	case t.LowSince.IsZero():
		t.LowSince = now
	}
}

func (t *Trouble) endLow(now time.Time) {
	t.LowBefore = t.ReadyDuration(now)
	t.LowSince = time.Time{}
}

// cause returns the cause with the given key, or nil.
func (t *Trouble) cause(key Key) *Cause {
	for i := range t.Causes {
		if t.Causes[i].Key == key {
			return &t.Causes[i]
		}
	}
	return nil
}

// add merges a finding into the causes. If the list is full, the cause that began the trouble
// stays, and the least recent of the others is dropped.
func (t *Trouble) add(f *finding, now time.Time) {
	if t.cause(f.Key) == nil {
		if len(t.Causes) >= maxCauses {
			stale := slices.MinFunc(t.Causes[1:], func(a, b Cause) int { return a.Last.Compare(b.Last) })
			t.Causes = slices.DeleteFunc(t.Causes, func(c Cause) bool { return c.Key == stale.Key })
		}
		t.Causes = append(t.Causes, Cause{Key: f.Key, First: spec.Later(f.since, t.Start)})
		slices.SortStableFunc(t.Causes, func(a, b Cause) int { return a.First.Compare(b.First) })
	}
	c := t.cause(f.Key)
	c.Message = excerpt.Truncate(excerpt.OneLine(f.message), maxMessage)
	c.Answer = excerpt.Head(f.answer, spec.MaxAnswer)
	c.Last = now
	c.Pods = withName(c.Pods, f.pod)
	c.MovedTo = withName(c.MovedTo, f.movedTo)
	t.Tentative = t.Tentative && f.tentative
}

// withName adds a name to a bounded set. It does not modify names.
func withName(names []string, name string) []string {
	if name == "" || len(names) >= maxNames || slices.Contains(names, name) {
		return names
	}
	return append(slices.Clip(names), name)
}

// textSince describes the causes that have occurred since the given time, or else the latest ones.
func (t *Trouble) textSince(since time.Time) string {
	var latest time.Time
	for i := range t.Causes {
		latest = spec.Later(latest, t.Causes[i].Last)
	}
	var texts []string
	for i := range t.Causes {
		if c := &t.Causes[i]; !c.Last.Before(spec.Earlier(since, latest)) {
			texts = append(texts, c.Text())
		}
	}
	return excerpt.Truncate(strings.Join(texts, "; "), uptime.MaxOutageText)
}

// latest returns the last trouble, or nil.
func (r *Record) latest() *Trouble {
	if len(r.Troubles) == 0 {
		return nil
	}
	return &r.Troubles[len(r.Troubles)-1]
}

func (r *Record) isTroubled() bool { return r.latest() != nil && r.latest().End.IsZero() }

func (r *Record) isDown() bool { return !r.Down.Start.IsZero() }

// Outages returns the outages up to now, oldest first. One that still lasts has no EndTime.
func (r *Record) Outages(now time.Time) (outages []check.Outage) {
	for _, o := range r.Ended {
		outages = append(outages, check.Outage{StartTime: o.Start, EndTime: o.End, Duration: o.Duration, Count: o.Count, Message: o.Message})
	}
	if !r.isDown() {
		return outages
	}
	o := r.Down
	lasting := check.Outage{StartTime: o.Start, Duration: max(0, now.Sub(o.Start)), Count: o.Count, Message: o.Message}
	return uptime.AppendOutage(outages, lasting)
}

// OutageStarts returns each time at which a row of Outages can begin, until the Record changes.
func (r *Record) OutageStarts() (starts []time.Time) {
	for _, o := range r.Ended {
		starts = append(starts, o.Start)
	}
	if r.isDown() {
		starts = append(starts, r.Down.Start)
	}
	return starts
}

// beginOutage continues the last outage if start is before its end.
func (r *Record) beginOutage(start time.Time) {
	r.Down = Outage{Start: start, Count: 1}
	if n := len(r.Ended); n > 0 && start.Before(r.Ended[n-1].End) {
		r.Down = Outage{Start: r.Ended[n-1].End}
	}
}

func (r *Record) endOutage(now time.Time) {
	outages := r.Outages(now)
	outages[len(outages)-1].EndTime = now
	if len(outages) > uptime.MaxOutages {
		r.CompleteSince = outages[0].EndTime
		outages = outages[1:]
	}
	r.Down = Outage{}
	r.Ended = nil
	for _, o := range outages {
		r.Ended = append(r.Ended, Outage{Start: o.StartTime, End: o.EndTime, Duration: o.Duration, Count: o.Count, Message: o.Message})
	}
}

// abandonOutage ends the outage and its trouble at the last time at which they were known to last.
func (r *Record) abandonOutage() {
	r.Down.Message = excerpt.Truncate("the end was not recorded: "+r.Down.Message, uptime.MaxOutageText)
	r.endOutage(r.ChangeTime)
	r.endTrouble(r.ChangeTime)
}

func (r *Record) endTrouble(now time.Time) {
	last := r.latest()
	last.endLow(now)
	last.End = now
	if last.Tentative {
		r.Troubles = r.Troubles[:len(r.Troubles)-1]
	}
	r.Troubles = r.Troubles[max(0, len(r.Troubles)-maxTroubles):]
}
