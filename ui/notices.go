package ui

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// noticeLead is how long before its start a page shows a notice (a maintenance or an incident).
// incidentAge is how long a page still shows an incident after its end. maxNotices limits the
// number of notices on a page.
const noticeLead, incidentAge, maxNotices = 7 * day, 14 * day, 50

// closingTime is how long before the end of an incident an update counts as its closing text.
// shownUpdates limits the texts of a notice that are not folded.
const closingTime, shownUpdates = 10 * time.Second, 4

// These are the phases of a notice. The templates and the public JSON have the same words.
const phaseActive, phasePlanned, phaseResolved = "Active", "Planned", "Resolved"

// notice is a maintenance or an incident as a page shows it, with one start time and one
// end time. The fields with tags appear in the public JSON.
type notice struct {
	Type string `json:"type"`
	// Phase is "Active", "Planned" or "Resolved". A page shows the phases in this order.
	Phase string `json:"phase"`
	// Updates has all texts of the notice, oldest first. Message is the last of them.
	Message string    `json:"message"`
	Updates []update  `json:"updates"`
	Start   time.Time `json:"startTime"`
	End     time.Time `json:"endTime,omitzero"`
	// About says what the notice applies to. On the public page, it has the names of the checks. On
	// the private page, it has the notice's name and its selector.
	About []string `json:"checks"`
	// Meta identifies the notice in the feed, and in the forms of the team's page.
	Meta *musterv1.ObjectMeta `json:"-"`
	// updated is when the phase began.
	updated time.Time
}

// update is a dated text of a notice.
type update struct {
	Time    time.Time `json:"time"`
	Message string    `json:"message"`
}

// addUpdates sets the texts of a notice whose phase and times are set. The texts of a resolved
// incident end with its resolution.
func (n *notice) addUpdates(pb *musterv1.Notice) {
	posted := spec.Earlier(n.Start, plainTime(pb.GetMeta().GetCreateTime()))
	n.Updates = []update{{cmp.Or(posted, n.Start), pb.GetSpec().GetMessage()}}
	for _, u := range pb.GetSpec().GetUpdates() {
		n.Updates = append(n.Updates, update{plainTime(u.GetTime()), u.GetMessage()})
	}
	last := n.Updates[len(n.Updates)-1]
	hasClosingText := len(n.Updates) > 1 && n.End.Sub(last.Time) <= closingTime
	if n.Phase == phaseResolved && !hasClosingText {
		last = update{n.End, "This incident is resolved."}
		n.Updates = append(n.Updates, last)
	}
	n.Message = last.Message
}

// Earlier returns the texts that a page folds.
func (n *notice) Earlier() []update { return n.Updates[:max(0, len(n.Updates)-shownUpdates)] }

// Latest returns the texts that a page always shows.
func (n *notice) Latest() []update { return n.Updates[len(n.Earlier()):] }

// currentNotices returns the notices to show, sorted by phase. In each phase, the notice whose
// start is nearest to the current time comes first. The callback about returns the value for the
// field About, or nil to leave the notice out.
func currentNotices(all []*musterv1.Notice, now time.Time, about func(*musterv1.Notice) []string) (list []*notice) {
	for _, pb := range all {
		s := pb.GetSpec()
		n := &notice{Type: wire.Text(s.GetType()), Meta: pb.GetMeta()}
		start, end := pb.GetStatus().GetStartTime(), pb.GetStatus().GetEndTime()
		switch {
		case pb.GetStatus().GetActive():
			n.Phase, n.updated = phaseActive, start.AsTime()
		case start != nil && start.AsTime().Sub(now) <= noticeLead:
			n.Phase, n.updated = phasePlanned, spec.Later(start.AsTime().Add(-noticeLead), pb.GetMeta().GetCreateTime().AsTime())
		case start == nil && s.GetType() == musterv1.NoticeType_NOTICE_TYPE_INCIDENT && now.Sub(s.GetEndTime().AsTime()) <= incidentAge:
			n.Phase, n.updated = phaseResolved, s.GetEndTime().AsTime()
			start, end = cmp.Or(s.GetStartTime(), pb.GetMeta().GetCreateTime()), s.GetEndTime()
		default:
			continue
		}
		n.Start, n.End, n.About = plainTime(start), plainTime(end), about(pb)
		if n.About != nil {
			n.addUpdates(pb)
			list = append(list, n)
		}
	}
	slices.SortStableFunc(list, func(a, b *notice) int {
		return cmp.Or(cmp.Compare(a.Phase, b.Phase), cmp.Compare(now.Sub(a.Start).Abs(), now.Sub(b.Start).Abs()))
	})
	return first(list, maxNotices)
}

func describeForTeam(n *musterv1.Notice) []string {
	checks := display.NoticeChecks(n.GetSpec())
	selected := int(n.GetStatus().GetChecks())
	namesAll := selected > 0 && selected == len(n.GetSpec().GetChecks())
	if !namesAll {
		checks += fmt.Sprintf(" (%d selected)", selected)
	}
	about := []string{"notice/" + title(n.GetMeta().GetNamespace(), n.GetMeta().GetName()), checks}
	if n.GetSpec().GetPublic() {
		about = append(about, "public")
	}
	return about
}

// incidentChoices has what the form for a new incident offers. A notice belongs to one namespace.
type incidentChoices struct {
	Namespace string
	// Namespaces has all namespaces that have checks.
	Namespaces []string
	// Checks has the worst target of each of the first pageRows checks that match the view's
	// filter, and Total counts all those checks.
	Checks []*target
	Total  int
}

// IncidentChoices returns the choices for the namespace in the view's URL. The default is the
// namespace of the worst target.
func (v *view) IncidentChoices() (c incidentChoices) {
	for _, t := range v.All.Targets {
		if !slices.Contains(c.Namespaces, t.GetNamespace()) {
			c.Namespaces = append(c.Namespaces, t.GetNamespace())
		}
	}
	c.Namespace = v.query.Get("namespace")
	if len(c.Namespaces) > 0 {
		c.Namespace = cmp.Or(c.Namespace, c.Namespaces[0])
	}
	slices.Sort(c.Namespaces)
	seen := map[string]bool{}
	for _, t := range matching(v, "targets", v.All.Targets) {
		if t.GetNamespace() == c.Namespace && !seen[t.GetCheck()] {
			seen[t.GetCheck()] = true
			c.Checks = append(c.Checks, t)
		}
	}
	c.Total = len(c.Checks)
	c.Checks = first(c.Checks, pageRows)
	return c
}
