package ui

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"hash/crc32"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/smallfile"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
)

const (
	jsonPath, feedPath, badgePrefix = "status.json", "feed.atom", "badge/"
	// publicOutages limits the outages that the public page lists. feedOutages limits the outages
	// in the page's JSON and Atom feed.
	publicOutages, feedOutages = 10, 100
	// feedTexts limits the entries of one notice in the feed.
	feedTexts = 10
	// maxLogo limits the size of a logo's file, in bytes.
	maxLogo = 256 << 10
)

// publicLists is what the public page shows in addition to its notices. It exports no targets,
// nodes or reasons, so a template can't reveal them by mistake.
type publicLists struct {
	Checks []*publicCheck
	// PastOutages is sorted newest first. OutagesOmitted is true if some outages are missing from
	// that list.
	PastOutages    []*publicOutage
	OutagesOmitted bool
}

// publicCheck is a row of the public page.
type publicCheck struct {
	row
	// Uptime and Measured are the means of the targets that were measured. uptimeStart is the start
	// of the time that they cover.
	Uptime      *float64
	Measured    *durationpb.Duration
	uptimeStart time.Time
	// FailureRatio is the highest share of failed attempts among the targets that fail often.
	FailureRatio float64
	// Recovering is true if the check has its warning only for failures that have stopped.
	Recovering bool
	// name is the check's name as it appears in the URL of the check's badge.
	name    string
	targets []*musterv1.CheckTarget
}

// publicOutage is a period in which at least one target of a check was Down. The fields with tags
// appear in the public JSON.
type publicOutage struct {
	Title      string        `json:"check"`
	Name       string        `json:"name"`
	Start      time.Time     `json:"startTime"`
	Seconds    int64         `json:"durationSeconds"`
	Ongoing    bool          `json:"ongoing"`
	Duration   time.Duration `json:"-"`
	start, end time.Time
}

// addPublic builds the public page.
func (s *snapshot) addPublic(c *copied) {
	s.Past = summary(s, "past", s.Checks, pastOf)
	s.Notices = currentNotices(c.notices, s.Time, s.selectedBy)
	outages := mergeOutages(c.outages.outages, s.publicChecks, s.Time)
	s.PastOutages = first(outages, feedOutages)
	s.OutagesOmitted = len(c.outages.Omitted) > 0 || len(outages) > feedOutages

	h := slices.Clone(summary(s, "headline", s.Checks, publicHeadline))
	// An Incident may be about a fault that no check detects. The headline must then not say that
	// all services are up.
	if slices.ContainsFunc(s.Notices, func(n *notice) bool { return n.Phase == phaseActive && n.Type == string(check.NoticeIncident) }) {
		h.Add("", 0, health.State{Level: health.Warning, Claim: "there is an incident"})
	}
	s.Headline = h.Sentence("All services are up")
	if len(s.Checks) == 0 {
		s.Headline = health.State{Level: health.Neutral, Word: "No services are listed"}
	}
}

func publicHeadline(checks []*publicCheck) (h health.Headline) {
	for _, ch := range checks {
		h.Add("service", len(checks), ch.State)
	}
	return h
}

func newCheck(pb *musterv1.Check, targets []*musterv1.CheckTarget) *publicCheck {
	meta := pb.GetMeta()
	ch := &publicCheck{name: title(meta.GetNamespace(), meta.GetName()), targets: targets}
	ch.row = checkRow(meta.GetNamespace(), meta.GetName(), meta, health.OfVerdict(pb.GetStatus().GetVerdict(), false))
	ch.State.Since = pb.GetStatus().GetSince()
	// Discovery pauses single targets. That must not hide the state of the others.
	allPaused := !slices.ContainsFunc(targets, func(t *musterv1.CheckTarget) bool { return !t.GetPaused() })
	troubled := func(t *musterv1.CheckTarget) bool {
		return t.GetVerdict() != musterv1.CheckVerdict_CHECK_VERDICT_UP && !health.IsRecovering(t)
	}
	switch {
	case allPaused && len(targets) > 0:
		ch.State = health.State{Level: health.Paused, Word: "Maintenance", Until: targets[0].GetPausedUntil(), Claim: "is under maintenance"}
	case ch.State.Level == health.Warning && slices.ContainsFunc(targets, health.IsRecovering) && !slices.ContainsFunc(targets, troubled):
		ch.Recovering = true
		ch.State.Word, ch.State.Claim = "Recovering", "is recovering"
	}
	for _, t := range targets {
		ch.FailureRatio = max(ch.FailureRatio, t.GetFailureRatio())
		ch.past.Add(chart.PastOf(t))
	}
	ch.addUptime()
	return ch
}

func (c *publicCheck) addUptime() {
	var n, shares, seconds float64
	for _, t := range c.targets {
		if t.Uptime == nil {
			continue
		}
		n++
		shares += t.GetUptime()
		seconds += t.GetMeasured().AsDuration().Seconds()
		if start := plainTime(t.GetUptimeStart()); c.uptimeStart.IsZero() || start.Before(c.uptimeStart) {
			c.uptimeStart = start
		}
	}
	if n > 0 {
		c.Uptime = new(shares / n)
	}
	if seconds > 0 {
		c.Measured = durationpb.New(time.Duration(seconds / n * float64(time.Second)))
	}
}

// selectedBy returns the titles of the public checks that a notice selects, or nil if the notice is
// private.
func (s *snapshot) selectedBy(pb *musterv1.Notice) []string {
	n, err := wire.NoticeFromProto(pb)
	// A newer coordinator may send a notice with a selector that this version can't convert. Such a
	// notice is hidden.
	if err != nil || !n.Spec.Public {
		return nil
	}
	return kept.Result(s.summaries, pb, []any{s.publicChecks}, func() (titles []string) {
		for _, c := range s.Checks {
			meta := spec.Meta{Namespace: c.meta.GetNamespace(), Name: c.meta.GetName(), Labels: c.meta.GetLabels()}
			if n.Selects(&check.Check{Meta: meta}) {
				titles = append(titles, c.Title)
			}
		}
		slices.Sort(titles)
		return titles
	})
}

// mergeOutages returns the outages of all checks. It merges
// the overlapping outages of one check, so that visitors can't count its targets. The argument and
// the result are sorted newest first.
func mergeOutages(all []*musterv1.Outage, checks *kept.Table[publicCheck], now time.Time) (list []*publicOutage) {
	latest := map[*publicCheck]*publicOutage{}
	for _, o := range slices.Backward(all) {
		c := checks.Get(key(o.GetNamespace(), o.GetCheck(), ""))
		if c == nil {
			continue
		}
		start, end := o.GetStartTime().AsTime(), endOf(o, now)
		merged := latest[c]
		if merged == nil || start.After(merged.end) {
			merged = &publicOutage{Title: c.Title, Start: plainTime(o.GetStartTime()), Name: c.name, start: start, end: start}
			latest[c] = merged
			list = append(list, merged)
		}
		down := o.GetDuration().AsDuration()
		// room is the most Down time that the outage o may add to the merged outage. If the target
		// was flapping, o consists of several Down periods whose times are unknown. These periods
		// probably overlap with those of the check's other targets, so only the time after
		// merged.end may be added.
		room := end.Sub(merged.end)
		if o.GetCount() <= 1 {
			room = spec.Later(merged.end, end).Sub(merged.start) - merged.Duration
		}
		merged.Duration = max(down, merged.Duration+max(0, min(down, room)))
		merged.Seconds = int64(merged.Duration.Seconds())
		merged.Ongoing = merged.Ongoing || o.GetEndTime() == nil
		merged.end = spec.Later(merged.end, end)
	}
	slices.Reverse(list)
	return list
}

// publicJSON returns the value of status.json; see docs/reference/page.md.
func publicJSON(v *view) any {
	type jsonCheck struct {
		Name        string    `json:"name"`
		Title       string    `json:"displayName"`
		Group       string    `json:"group,omitempty"`
		Status      string    `json:"status"`
		Since       time.Time `json:"since,omitzero"`
		Until       time.Time `json:"until,omitzero"`
		Uptime      *float64  `json:"uptime"`
		UptimeStart time.Time `json:"uptimeStart,omitzero"`
		Measured    int64     `json:"measuredSeconds"`
		Recovering  bool      `json:"recovering,omitempty"`
	}
	checks := []jsonCheck{}
	for _, c := range v.Checks {
		s, recovering := c.State, c.Recovering
		switch {
		case v.Stale != nil:
			s, recovering = health.State{Word: "Unknown"}, false
		case recovering:
			s.Word = string(check.Warning)
		}
		checks = append(checks, jsonCheck{
			Name: c.name, Title: c.Title, Group: c.groupTitle, Status: s.Word, Since: plainTime(s.Since), Until: plainTime(s.Until),
			Uptime: c.Uptime, UptimeStart: c.uptimeStart, Measured: c.Measured.GetSeconds(), Recovering: recovering,
		})
	}
	top := v.Top()
	return map[string]any{
		"title": v.Site, "level": top.Level.String(), "summary": top.Word, "checks": checks, "notices": append([]*notice{}, v.Notices...),
		"outages": append([]*publicOutage{}, v.PastOutages...), "outagesOmitted": v.OutagesOmitted,
	}
}

// feed is an Atom feed (RFC 4287).
type feed struct {
	XMLName xml.Name    `xml:"http://www.w3.org/2005/Atom feed"`
	ID      string      `xml:"id"`
	Title   string      `xml:"title"`
	Author  string      `xml:"author>name"`
	Updated time.Time   `xml:"updated"`
	Link    feedLink    `xml:"link"`
	Entries []feedEntry `xml:"entry"`
}

type feedEntry struct {
	ID      string    `xml:"id"`
	Title   string    `xml:"title"`
	Content string    `xml:"content"`
	Updated time.Time `xml:"updated"`
	Link    feedLink  `xml:"link"`
}

type feedLink struct {
	Href string `xml:"href,attr"`
}

// publicFeed returns the feed of notices and outages, newest first. An entry keeps its ID when the
// outage ends. Each text of a notice has its own entry and ID, so that feed readers show it as new.
// The parameter external is the page's URL, and may be nil.
func publicFeed(v *view, external *url.URL) *feed {
	page := feedLink{cmp.Or(external, &url.URL{Path: "./"}).String()}
	f := &feed{ID: "urn:muster:" + url.QueryEscape(v.Site), Title: v.Site, Author: v.Site, Updated: time.Unix(0, 0).UTC(), Link: page}
	add := func(subject, title, text string, start, end, updated time.Time) {
		const layout = "2006-01-02 15:04 UTC."
		text += "\nStart: " + start.Format(layout)
		if !end.IsZero() {
			text += " End: " + end.Format(layout)
		}
		id := fmt.Sprintf("%s:%s:%d", f.ID, subject, start.Unix())
		f.Entries = append(f.Entries, feedEntry{id, title, strings.TrimSpace(text), updated, page})
		f.Updated = spec.Later(f.Updated, updated)
	}
	for _, n := range v.Notices {
		about := strings.Join(n.About, ", ")
		for i, u := range slices.Backward(n.Updates) {
			title, end, updated := n.Type+": "+about, time.Time{}, u.Time
			if i == len(n.Updates)-1 {
				title = fmt.Sprintf("%s %s: %s", n.Phase, strings.ToLower(n.Type), about)
				end, updated = n.End, spec.Later(n.updated, u.Time)
			}
			id := fmt.Sprintf("%s:%x", n.Meta.GetUid(), crc32.ChecksumIEEE([]byte(u.Message)))
			// An update may repeat an earlier text.
			if i > 0 {
				id += fmt.Sprint(":", u.Time.Unix())
			}
			if i >= len(n.Updates)-feedTexts {
				add(id, title, u.Message, n.Start, end, updated)
			}
		}
	}
	for _, o := range v.PastOutages {
		if o.Ongoing {
			add(o.Name, o.Title+" is down", "", o.Start, time.Time{}, o.Start)
		} else {
			add(o.Name, o.Title+" was down for "+display.Duration(o.Duration), "", o.Start, time.Time{}, o.end)
		}
	}
	slices.SortStableFunc(f.Entries, func(a, b feedEntry) int { return b.Updated.Compare(a.Updated) })
	return f
}

// Logo is the picture at the top of a page.
type Logo struct{ *response }

// LoadLogo reads a picture. It returns an error if the file is too large, or of another type.
func LoadLogo(path string) (*Logo, error) {
	data, err := smallfile.Read(path, maxLogo)
	contentType := http.DetectContentType(data)
	switch {
	case err != nil:
		return nil, err
	case strings.HasPrefix(contentType, "image/"):
	case strings.Contains(string(data), "http://www.w3.org/2000/svg"):
		contentType = "image/svg+xml"
	default:
		return nil, fmt.Errorf("%s is not an SVG, PNG, JPEG, GIF or WebP picture", path)
	}
	return &Logo{newResponse(contentType, string(data))}, nil
}

// badge has the data for the small SVG picture that shows a check's name and status. The widths are
// in pixels.
type badge struct {
	Name, Value, Colour    string
	NameWidth, ValueWidth  int
	Width, NameAt, ValueAt int
}

func newBadge(c *publicCheck, stale error) badge {
	level := c.State.Level
	value := strings.TrimSuffix(c.State.Word+" "+display.UptimeOf(c.Uptime, c.Measured), " -")
	if stale != nil {
		level, value = health.Unknown, "Unknown"
	}
	colours := [...]string{
		health.OK: "#2c7347", health.Paused: "#1a56b0", health.Unknown: "#6b737d", health.Warning: "#8a5700", health.Failing: "#c01c28",
	}
	b := badge{Name: c.Title, Value: value, Colour: colours[level]}
	b.NameWidth = 7*utf8.RuneCountInString(b.Name) + 14
	b.ValueWidth = 7*len(b.Value) + 14
	b.Width = b.NameWidth + b.ValueWidth
	b.NameAt = b.NameWidth / 2
	b.ValueAt = b.NameWidth + b.ValueWidth/2
	return b
}
