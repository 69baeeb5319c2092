package ui

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
)

const (
	// maxTroubles is how many of the newest troubles of workloads the mirror keeps.
	maxTroubles = 2000
	// briefTroubles limits the rows of troubles in a view that also has other content. The overview
	// names up to namedTroubles further workloads and nodes.
	briefTroubles, namedTroubles = 8, 40
)

var (
	errNoTroubles    = errors.New("the troubles of workloads, because the leading coordinator is too old to record them")
	errOlderTroubles = errors.New(`the older troubles of workloads, which "muster why" still shows`)
)

// troubleList has the newest troubles of workloads. A node has its own in its status.
type troubleList struct {
	troubles []*musterv1.Trouble
	// TroublesError says which troubles are missing, or is nil.
	TroublesError error
}

// pollTroubles reads the newest troubles, and returns the pause until the next poll.
func (m *mirror) pollTroubles(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	r, err := m.client.Pods.ListTroubles(ctx, &musterv1.ListTroublesRequest{PageSize: maxTroubles})
	list := troubleList{troubles: r.GetTroubles()}
	switch {
	case status.Code(err) == codes.Unimplemented:
		list.TroublesError = errNoTroubles
	case err != nil:
		return 0, err
	case r.GetNextPageToken() != "":
		list.TroublesError = errOlderTroubles
	}
	if !sameMessages(list.troubles, m.troubles.troubles) || !errors.Is(list.TroublesError, m.troubles.TroublesError) {
		m.update(func() { m.troubles = list })
	}
	return 3*time.Second + time.Duration(len(list.troubles))*3*time.Millisecond, nil
}

// trouble is a row of a list of troubles. Its title names the workload or the node, as in
// "deployment/web". Its state has the start, and the effect as the reason.
type trouble struct {
	row
	Link string
	// End is nil while the trouble lasts.
	End *timestamppb.Timestamp
	// Count is how often the trouble began.
	Count  int32
	Causes []*musterv1.TroubleCause
	// Filter is the word with which a filter finds all troubles of the workload or the node.
	Filter string
	// Others has the other troubles for which this row stands on the overview.
	Others    []*trouble
	namespace string
}

// Label returns the state to display. An ended trouble must not look like a current one.
func (t *trouble) Label() health.State {
	if t.End == nil || !t.State.IsProblem() {
		return t.State
	}
	past := map[string]string{"Down": "Was down", "Trouble": "Had trouble"}
	return health.State{Level: health.Neutral, Word: cmp.Or(past[t.State.Word], "Was "+t.State.Word)}
}

// troublesSince returns the troubles that last, or ended after the given time, newest first.
func (s *snapshot) troublesSince(from time.Time) []*trouble {
	all := kept.Result(s.summaries, "troubles", []any{kept.List(s.troubles), s.nodes}, s.troubleRows)
	return slices.DeleteFunc(slices.Clone(all), func(t *trouble) bool { return t.End != nil && t.End.AsTime().Before(from) })
}

func (s *snapshot) troubleRows() (list []*trouble) {
	for _, t := range s.troubles {
		name := workloadTitle(t.GetNamespace(), t.GetWorkload())
		list = append(list, &trouble{
			row: row{Title: name, State: health.OfTrouble(t)}, Link: workloadLink(name), Filter: "workload=" + name,
			End: t.GetEndTime(), Count: t.GetCount(), Causes: t.GetCauses(), namespace: t.GetNamespace(),
		})
	}
	for _, n := range s.nodes.Sorted {
		for _, t := range n.GetStatus().GetTroubles() {
			isScaleIn := health.IsRetired(n.Node) && t.GetEndTime() == nil
			if state := health.OfNodeTrouble(t); state.IsProblem() && !isScaleIn {
				cause := &musterv1.TroubleCause{Reason: state.Word, Message: state.Word + ": " + t.GetCause()}
				list = append(list, &trouble{
					row: row{Title: "node/" + n.Title, State: state}, Link: n.Link(), Filter: "node=" + n.Title,
					End: t.GetEndTime(), Causes: []*musterv1.TroubleCause{cause},
				})
			}
		}
	}
	for _, t := range list {
		t.words = sync.OnceValue(t.findWords)
	}
	slices.SortStableFunc(list, func(a, b *trouble) int { return b.State.Since.AsTime().Compare(a.State.Since.AsTime()) })
	return list
}

func (t *trouble) findWords() string {
	words := []string{t.Filter}
	for _, c := range t.Causes {
		words = append(words, c.GetReason(), c.GetMessage(), c.GetAnswer(), "node="+c.GetNode())
		for _, name := range c.GetPods() {
			words = append(words, "pod="+title(t.namespace, name))
		}
	}
	return t.searchText(words...)
}

// selectTroubles shows the newest troubles that match a filter.
func (v *view) selectTroubles(filter string) {
	v.Troubles = first(filtered(v.All.troublesSince(time.Time{}), filter), briefTroubles)
}

// selectLastDay shows one row for each workload and node that had trouble in the last 24 hours. A
// restart or a drain in the morning must not hide the outage of the night. So each row has the
// worst trouble, and the worst rows come first.
func (v *view) selectLastDay() {
	all := v.All.troublesSince(v.Time.Add(-day))
	slices.SortStableFunc(all, func(a, b *trouble) int { return cmp.Compare(b.State.Level, a.State.Level) })
	var worst []*trouble
	byTitle := map[string]*trouble{}
	for _, t := range all {
		if shown := byTitle[t.Title]; shown != nil {
			shown.Others = append(shown.Others, t)
			continue
		}
		// Other views share the trouble, so only a copy may get the field Others.
		shown := new(*t)
		byTitle[t.Title] = shown
		worst = append(worst, shown)
	}
	v.Troubles = first(worst, briefTroubles)
	v.MoreTroubles = worst[len(v.Troubles):]
}

// OtherCauses returns the causes in Others that add a reason to those of the trouble itself.
func (t *trouble) OtherCauses() []*musterv1.TroubleCause {
	all := slices.Clone(t.Causes)
	for _, other := range t.Others {
		for _, c := range other.Causes {
			sameReason := func(shown *musterv1.TroubleCause) bool { return shown.GetReason() == c.GetReason() }
			if !slices.ContainsFunc(all, sameReason) {
				all = append(all, c)
			}
		}
	}
	return all[len(t.Causes):]
}

// PodLink returns the URL of a pod that a trouble names, or "" if the pod no longer exists.
func (v *view) PodLink(t *trouble, name string) string {
	if p := v.pods.Get(key(t.namespace, name, "")); p != nil {
		return p.Link()
	}
	return ""
}
