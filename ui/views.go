package ui

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"html/template"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
	"github.com/musterhq/muster/ui/places"
	"github.com/musterhq/muster/ui/style"
	"github.com/musterhq/muster/ui/style/uplot"
)

const (
	// pageRows is the number of rows on a page of a table.
	pageRows = 100
	// The list of nodes draws each pod as a square. pageSquares is the approximate number of
	// squares on one page of that list. nodeSquares limits the squares of one node.
	pageSquares, nodeSquares = 400, 120
	// maxFilter limits the text of a filter, in bytes. The rest is ignored.
	maxFilter = 256
	// overviewRows limits the rows of the grid on the overview.
	overviewRows = 6
	day          = spec.Day
)

// files has the templates, the script, and an unmodified copy of Idiomorph 0.8.0 from npm
// (https://github.com/bigskysoftware/idiomorph, 0BSD).
//
//go:embed assets
var files embed.FS

func file(name string) string {
	b, _ := files.ReadFile("assets/" + name) // reading an embedded file can't fail
	return string(b)
}

// assets returns the responses for the files that a page loads, by path.
func assets() map[string]*response {
	all := map[string]*response{
		"page.css": newResponse("text/css", style.Style()+file("actions.css")),
		"page.js":  newResponse("text/javascript", file("idiomorph-0.8.0.min.js")+";\n"+file("actions.js")+file("page.js")),
		"uplot.js": newResponse("text/javascript", "/*\n"+uplot.License+"*/\n"+uplot.Script),
	}
	all[signInStyle] = all["page.css"]
	all[healthPath] = newResponse("text/plain", "ok\n")
	all["report.css"] = newResponse("text/css", file("report.css"))
	for l := range health.Failing + 1 {
		all[l.String()+".svg"] = newResponse("image/svg+xml", file(l.String()+".svg"))
	}
	return all
}

// parseTemplates returns the templates. Each view is the template of its name.
func parseTemplates() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"voteState": health.OfVote, "probeState": health.OfProbe, "coordinatorState": health.OfCoordinator, "verdictState": health.OfVerdict,
		"runBar": chart.RunBar, "history": newHistory, "quote": phrase.QuoteOf, "shortURL": phrase.ShortURL,
		"nodeLane": chart.NodeLane, "probeLane": chart.ProbeLane, "laneStart": chart.LaneStart, "stack": chart.Stack,
		"pathPicture": chart.NewPaths, "pathText": display.PathText,
		"attemptScale": chart.AttemptScale, "failoverScale": chart.FailoverScale,

		"checkPhases": display.CheckPhases, "failoverPhases": display.FailoverPhases, "failoverTotal": display.FailoverTotal,
		"latency": display.Latency, "uptime": display.Uptime, "uptimeOf": display.UptimeOf, "failing": display.Failing,
		"summary": display.TargetSummary, "notes": display.TargetNotes, "probeAction": display.ProbeAction, "previousRun": health.PreviousRun,
		"certificate": certificate, "restarts": health.Restarts, "quorum": display.Quorum, "text": wire.Text,

		"counted": phrase.Counted, "link": link, "targetLink": targetLink, "workloadLink": workloadLink,
		"title": title, "containers": containers, "badge": newBadge, "message": phrase.Cause, "explanation": health.Explanation,
		"clauses":  func(sentence string) []string { return strings.SplitAfter(sentence, ";") },
		"add":      func(a, b int) int { return a + b },
		"ranges":   func() []timeRange { return timeRanges },
		"isHTTP":   func(url string) bool { return check.HandlerOf(url) == check.HandlerHTTP },
		"duration": display.Duration,
		"squares":  func(pods []*pod) []*pod { return first(pods, nodeSquares) },
		"named":    func(list []*trouble) []*trouble { return first(list, namedTroubles) },
		"percent":  func(x float64) string { return fmt.Sprintf("%.2f%%", x) },
		"expired":  func(t *timestamppb.Timestamp) bool { return time.Until(t.AsTime()) < 0 },
		"daysLeft": func(t *timestamppb.Timestamp) int { return int(time.Until(t.AsTime()) / day) },
		"utc":      formatUTC("2006-01-02T15:04:05Z"),
		"second":   formatUTC("2006-01-02 15:04:05 UTC"),
		"minute":   formatUTC("2006-01-02 15:04 UTC"),
	}).ParseFS(files, "assets/*.html"))
}

// formatUTC returns a function for templates that formats a time.Time or a *timestamppb.Timestamp.
func formatUTC(layout string) func(any) string {
	return func(t any) string {
		if pb, isProto := t.(*timestamppb.Timestamp); isProto {
			t = pb.AsTime()
		}
		return t.(time.Time).UTC().Format(layout)
	}
}

// views has the paths of the views other than the overview.
var views = []string{
	"checks", "places", "target", "outages", "troubles", "nodes", "node", "pods", "pod", "failovers",
	"alerts", "add-check", "incidents", reportPath,
}

// view is the data of a template.
type view struct {
	// The embedded snapshot is a copy whose lists have only the rows that this view shows. All is
	// the original, with the complete lists.
	*snapshot
	All *snapshot
	// Name selects the template, and Site is the name of the cluster or of the public page.
	Name, Site      string
	Public, HasLogo bool
	query           url.Values
	Filter          string
	Range           timeRange
	Pager           pager
	// Axis is the time axis of the view's bars.
	Axis chart.Axis
	// Feed is the full URL of the public page's feed, or "" if only the browser knows it.
	Feed string

	// Groups has groups of targets, of pods, or of the checks of the public page.
	Groups  any
	Grid    *places.Grid
	Outages []*outage
	Votes   []nodeTarget
	// MoreTroubles has the rows for which the overview has no room.
	Troubles, MoreTroubles []*trouble
	// Object is the row that the view is about, if any.
	Object    any
	Container string
	Details   *details
	// bodies has the bodies of responses that the view has shown so far, by target; see onceFor.
	bodies map[string][]string

	templates *template.Template
	visit
	// path is that of the request, without its first slash. formIDs is the state of newFormID.
	path    string
	formIDs map[string]int
}

// Top returns the headline, or what replaces it while the data is old.
func (v *view) Top() health.State {
	switch {
	case v.Stale == nil:
		return v.Headline
	case v.Public:
		return health.State{Level: health.Unknown, Word: "The current status is not known"}
	case v.Unreachable:
		return health.State{Level: health.Failing, Word: "The coordinator can't be reached"}
	}
	return health.State{Level: health.Unknown, Word: "Reading the state of the cluster"}
}

// With returns a link to the same view with a new value for one query parameter. Changing any
// parameter other than "page" leads back to the first page.
func (v *view) With(name, value string) string {
	query := maps.Clone(v.query)
	query.Del("page")
	query.Set(name, value)
	return "?" + query.Encode()
}

// pager describes which part of a list a view shows. The link Previous is empty on the
// first page, and the link Next is empty on the last page.
type pager struct {
	First, Last, Total int
	Previous, Next     string
}

// paged returns the part of a list that the query's "page" selects. A number beyond the end selects
// the last page.
func paged[T any](v *view, list []T, size int) []T {
	last := max(1, (len(list)+size-1)/size)
	// A missing or invalid number gives 0, which selects the first page.
	n, _ := strconv.Atoi(v.query.Get("page"))
	n = min(max(n, 1), last)
	to := func(n int) string {
		if n < 1 || n > last {
			return ""
		}
		return v.With("page", strconv.Itoa(n))
	}
	v.Pager = pager{First: (n-1)*size + 1, Last: min(n*size, len(list)), Total: len(list), Previous: to(n - 1), Next: to(n + 1)}
	return list[v.Pager.First-1 : v.Pager.Last]
}

// filtered returns the rows that contain every word of the filter, ignoring case. A word such as
// "group=web" must match a whole word, so it does not find "group=webmail".
func filtered[R hasRow](list []R, filter string) []R {
	words := strings.Fields(strings.ToLower(filter))
	if len(words) == 0 {
		return list
	}
	for i, word := range words {
		if strings.Contains(word, "=") {
			words[i] = " " + word + " "
		}
	}
	return slices.DeleteFunc(slices.Clone(list), func(item R) bool {
		text := item.base().words()
		return slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) })
	})
}

// matching returns the rows of one kind that match the view's filter.
func matching[R hasRow](v *view, kind string, list []R) []R {
	return summary(v.All, kind+" that match "+v.Filter, list, func(list []R) []R { return filtered(list, v.Filter) })
}

// searchText returns the text in which a filter searches: a row's labels, title and state, and more
// words.
func (r *row) searchText(more ...string) string {
	words := slices.Concat(r.Labels(), []string{r.Title, r.State.Word, r.State.Reason}, more)
	return " " + strings.ToLower(strings.Join(words, " ")) + " "
}

// findWords returns the text in which the filter searches for a target, with its URL, check, group,
// nodes and zones. For a target without a group, the text has the word "group=", so that a user can
// search for such targets.
func (t *target) findWords() string {
	words := []string{t.GetTarget(), "check=" + title(t.GetNamespace(), t.GetCheck()), "group=" + t.group}
	if t.GetNode() != "" {
		words = append(words, "node="+t.GetNode())
	}
	for _, v := range t.GetVotes() {
		words = append(words, "node="+v.GetNode(), "zone="+v.GetZone())
	}
	return t.searchText(words...)
}

func (n *node) findWords() string {
	return n.searchText(n.GetInfo().GetAddress(), n.GetInfo().GetVersion(), "zone="+n.Zone())
}

func first[T any](list []T, n int) []T { return list[:min(n, len(list))] }

// selectRows narrows the view's lists to the rows that it shows.
func (v *view) selectRows(query url.Values) {
	v.snapshot = new(*v.snapshot)
	v.query = query
	v.Filter = excerpt.Head(query.Get("q"), maxFilter)
	nodesPerPage := min(max(pageSquares*len(v.Nodes)/max(len(v.Pods), 1), 5), pageRows/2)
	switch v.Name {
	case "status":
		v.Groups = pagedGroups(v, v.Checks)
		v.Range = selectRange(nil, "30d")
		v.Axis = chart.NewWideAxis(v.Time, v.Began, !v.Incomplete)
		v.PastOutages = first(v.PastOutages, publicOutages)
	case "overview":
		v.Problems = paged(v, v.Problems, pageRows/2)
		v.selectLastDay()
		targets := matching(v, "targets", v.Targets)
		v.Groups = v.overviewGroups(targets)
		v.selectAxis()
		grid := v.newGrid(targets, "", "", overviewRows)
		v.Grid = grid.Show(first(grid.Rows, overviewRows))
		v.Nodes, v.Failovers = first(v.Nodes, min(8, nodesPerPage)), first(v.Failovers, 3)
	case "checks":
		v.Groups = pagedGroups(v, matching(v, "targets", v.Targets))
		v.selectAxis()
	case "places":
		grid := v.newGrid(matching(v, "targets", v.Targets), query.Get("by"), query.Get("zone"), pageRows)
		v.Grid = grid.Show(paged(v, grid.Rows, pageRows))
	case "target":
		history := v.Object.(*target).GetHistory()
		v.Axis = chart.NewWideAxis(v.Time, plainTime(history.GetCreateTime()), history.GetTransitionsSince() == nil)
	case "outages":
		v.Range = selectRange(query, "30d")
		v.Outages = paged(v, filtered(v.outagesSince(v.Time.Add(-v.Range.Length)), v.Filter), pageRows/2)
	case "troubles":
		v.Range = selectRange(query, "30d")
		v.Troubles = paged(v, filtered(v.troublesSince(v.Time.Add(-v.Range.Length)), v.Filter), pageRows/2)
	case "nodes":
		v.Nodes = paged(v, matching(v, "nodes", v.Nodes), nodesPerPage)
	case "pods":
		pods := matching(v, "pods", v.Pods)
		v.Groups = summary(v.All, "workloads that match "+v.Filter, pods, workloads)
		v.Pods = paged(v, pods, pageRows)
		if v.Filter != "" {
			v.selectTroubles(v.Filter)
		}
	case "alerts":
		v.Alerts = paged(v, v.Alerts, pageRows/2)
	case "failovers":
		v.Failovers = paged(v, v.Failovers, pageRows/4)
	case "node":
		n := v.Object.(*node)
		v.Pods = paged(v, v.PodsOn(n), pageRows)
		v.Votes = v.firstVotes(n)
		v.selectFailovers(func(f *musterv1.Failover) bool { return f.GetFrom() == n.Title })
	case "pod":
		v.selectFailovers(func(f *musterv1.Failover) bool { return f.GetUid() == v.Object.(*pod).GetMeta().GetUid() })
		v.selectTroubles("workload=" + v.Object.(*pod).topWorkload)
	case "missing":
		// The link in an alert or a failover can outlive its pod.
		if v.path == "pod" {
			v.selectTroubles(excerpt.Head("pod="+title(query.Get("namespace"), query.Get("name")), maxFilter))
		}
	}
}

// selectAxis sets the range and the axis of a list of targets.
func (v *view) selectAxis() {
	v.Range = selectRange(v.query, "24h")
	v.Axis = chart.NewListAxis(v.Time, v.Began, v.Range.Length)
}

// hasBar is a row whose bar shows the verdicts of some targets.
type hasBar interface {
	hasRow
	barTargets() []*musterv1.CheckTarget
}

func (t *target) barTargets() []*musterv1.CheckTarget      { return []*musterv1.CheckTarget{t.CheckTarget} }
func (c *publicCheck) barTargets() []*musterv1.CheckTarget { return c.targets }

// Bar draws the verdicts of a row on the view's axis.
func (v *view) Bar(r hasBar) chart.Strip {
	present := r.base().State
	if v.Stale != nil {
		present = health.State{Level: health.Unknown, Word: "Unknown"}
	}
	return chart.VerdictBar(v.Axis, v.barEnd(), r.barTargets(), present)
}

// barEnd returns the time until which the latest verdicts have lasted. Old data says nothing about
// the time since the last contact.
func (v *view) barEnd() time.Time {
	if v.Stale != nil {
		return v.Contact
	}
	return v.Time
}

// IsYoung reports whether the oldest target is younger than the view's range.
func (v *view) IsYoung() bool { return v.Time.Sub(v.Began) < v.Range.Length }

// Kept returns the parameters of the view that its filter must keep.
func (v *view) Kept() map[string]string {
	kept := map[string]string{}
	for _, name := range []string{"range", "by", "zone"} {
		if value := v.query.Get(name); value != "" {
			kept[name] = value
		}
	}
	return kept
}

func (v *view) selectFailovers(match func(*musterv1.Failover) bool) {
	v.Failovers = first(slices.DeleteFunc(slices.Clone(v.Failovers), func(f *musterv1.Failover) bool { return !match(f) }), 10)
}

// IsUnderWay reports whether the pod of a failover still waits to become ready. The record alone
// can't tell: it stays incomplete after a takeover, a second move or a deletion.
func (v *view) IsUnderWay(f *musterv1.Failover) bool {
	p := v.pods.Get(key(f.GetNamespace(), f.GetPod(), ""))
	if p == nil || p.GetMeta().GetUid() != f.GetUid() || p.GetNode() != f.GetTo() {
		return false
	}
	phase := p.GetStatus().GetPhase()
	isFinished := phase == musterv1.PodPhase_POD_PHASE_SUCCEEDED || phase == musterv1.PodPhase_POD_PHASE_FAILED
	isReady := slices.ContainsFunc(p.GetStatus().GetConditions(), func(c *musterv1.Condition) bool {
		return c.GetType() == spec.ConditionReady && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE
	})
	return !isFinished && !isReady
}

// selectObject finds the object of a view, and its details. If the object does not exist, the view
// becomes "missing".
func (v *view) selectObject(ctx context.Context, cache *detailCache, query url.Values) {
	namespace, name := cmp.Or(query.Get("namespace"), "default"), query.Get("name")
	id := key(namespace, name, check.TargetName(query.Get("target"), query.Get("node")))
	t := v.targets.Get(id)
	checkSpec := v.checks.Get(key(namespace, name, "")).GetSpec()
	urls := checkSpec.GetTargets()
	hasSeveral := len(urls) > 1 || checkSpec.GetFrom().GetEachNode()
	// The link in an alert may have a target's old URL. If the check has only one target, show that
	// one.
	if t == nil && len(urls) == 1 {
		t = v.targets.Get(key(namespace, name, check.TargetName(urls[0], query.Get("node"))))
	}
	n := v.nodes.Get(key("", name, ""))
	p := v.pods.Get(id)
	get := func(view string, s health.State, needs parts) *details {
		if v.Unreachable {
			needs = nil
		}
		return cache.get(ctx, view, fmt.Sprint(s.Word, s.Since.AsTime()), needs)
	}
	switch {
	case v.Name == "target" && t != nil:
		v.Range = selectRange(query, "24h")
		v.Object, v.Details = t, get("target "+v.Range.Name+targetKey(t.CheckTarget), t.State, targetParts(t, v.Range.Length, cache.now))
	case v.Name == "target" && hasSeveral:
		v.Name = "checks"
		query.Set("q", cmp.Or(query.Get("q"), "check="+title(namespace, name)))
	case v.Name == "node" && n != nil:
		v.Object, v.Details = n, get("node "+name, n.State, nodeParts(n, v.PodsOn(n)))
	case v.Name == "pods" && len(v.Pods) > 0 && len(v.Pods) <= maxProbedPods:
		v.Details = get("pods", health.State{}, parts{"Probes": probesOf(nil)})
	case v.Name == "pod" && p != nil:
		v.Container = query.Get("container")
		if !slices.Contains(containers(p), v.Container) {
			v.Container = cmp.Or(health.TroubledContainer(p.Pod), containers(p)[0])
		}
		v.Object, v.Details = p, get("pod "+id+v.Container, p.State, podParts(p, v.Container))
	case v.Name == "target" || v.Name == "node" || v.Name == "pod":
		v.Name = "missing"
	}
}

func containers(p *pod) (names []string) {
	for _, c := range p.Containers() {
		names = append(names, c.GetName())
	}
	return names
}

// certificate returns the expiry time of the target's TLS certificate, or nil. If nodes have seen
// different times, it returns the earliest.
func certificate(t *musterv1.CheckTarget) (expiry *timestamppb.Timestamp) {
	for _, v := range t.GetVotes() {
		seen := v.GetCause().GetCertificateExpiry()
		if v.GetVote() == musterv1.Vote_VOTE_MISSING || seen == nil {
			continue
		}
		if expiry == nil || seen.AsTime().Before(expiry.AsTime()) {
			expiry = seen
		}
	}
	return expiry
}
