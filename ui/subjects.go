package ui

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/action"
)

// maxBeside limits the silences that are shown under one problem, and the alerts that are shown at
// the top of a view.
const maxBeside = 3

// subject is the thing that the buttons under a problem act on: a check or one of its targets, a
// node, a workload or an alert.
type subject struct {
	// Text names the subject, such as "check shop".
	Text string
	// labels are those that all alerts about the subject have. A silence for the subject has one
	// matcher for each.
	labels map[string]string
	// alert is set if the subject is one alert, and not all alerts with the labels.
	alert *musterv1.Alert
}

func newSubject(text string, matchers []silence.Matcher) subject {
	s := subject{Text: text, labels: map[string]string{}}
	for _, m := range matchers {
		s.labels[m.Name] = m.Value
	}
	return s
}

func checkSubject(namespace, name string) subject {
	return newSubject("check "+title(namespace, name), silence.ForCheck(spec.ObjectName{Namespace: namespace, Name: name}))
}

func nodeSubject(name string) subject { return newSubject("node "+name, silence.ForNode(name)) }

// targetSubject returns the subject for one target. That is the whole check, unless a silence for
// it would also hide other targets.
func (s *snapshot) targetSubject(namespace, name, target, node string) subject {
	about := checkSubject(namespace, name)
	hasOneURL := len(s.checks.Get(key(namespace, name, "")).GetSpec().GetTargets()) == 1
	if hasOneURL && node == "" {
		return about
	}
	about.Text = check.TargetName(target, node)
	about.labels["instance"] = target
	if node != "" {
		about.labels["node"] = node
	}
	return about
}

// topOwner returns the kind and the name of an object's topmost owner, or of the object itself.
// Alerts and troubles name that owner.
func (s *snapshot) topOwner(kind string, meta *musterv1.ObjectMeta) (string, string) {
	namespace, name := meta.GetNamespace(), meta.GetName()
	if owner := meta.GetOwner(); owner != nil {
		kind, name = owner.GetKind(), owner.GetName()
	}
	if cronJob := s.jobs.Get(key(namespace, name, "")).GetMeta().GetOwner(); kind == spec.KindJob && cronJob != nil {
		kind, name = cronJob.GetKind(), cronJob.GetName()
	}
	return kind, name
}

// workloadSubject returns the subject for the topmost owner of an object.
func (s *snapshot) workloadSubject(kind string, meta *musterv1.ObjectMeta) subject {
	namespace := meta.GetNamespace()
	kind, name := s.topOwner(kind, meta)
	text := strings.ToLower(kind) + " " + title(namespace, name)
	return newSubject(text, silence.ForWorkload(kind, spec.ObjectName{Namespace: namespace, Name: name}))
}

// alertSubject returns the subject for one alert. Its silence covers the object that the alert is
// about, or else alerts of the same kind.
func (s *snapshot) alertSubject(a *musterv1.Alert) (about subject) {
	switch labels, targets := a.GetLabels(), a.GetTargets(); {
	case len(targets) == 1:
		about = s.targetSubject(targets[0].GetNamespace(), targets[0].GetCheck(), targets[0].GetTarget(), targets[0].GetNode())
	case len(targets) > 1 && labels["check"] != "" && labels["namespace"] != "":
		about = checkSubject(labels["namespace"], labels["check"])
	case len(targets) == 0 && labels["workload"] != "":
		about = s.workloadSubject(labels["kind"], &musterv1.ObjectMeta{Namespace: labels["namespace"], Name: labels["workload"]})
	case len(targets) == 0 && labels["node"] != "":
		about = nodeSubject(labels["node"])
	default:
		about = subject{Text: "alerts of this kind", labels: map[string]string{"alertname": a.GetName()}}
		for _, name := range []string{"cause", "coordinator", "paths"} {
			if labels[name] != "" {
				about.labels[name] = labels[name]
			}
		}
	}
	about.alert = a
	return about
}

// subjectOf returns the subject for a line of the overview, an object or an alert. It has no labels
// if nothing can be done.
func (s *snapshot) subjectOf(object any) subject {
	switch o := object.(type) {
	case problemLine:
		if t, isTarget := o.object.(*target); isTarget && o.Count > 1 {
			return checkSubject(t.GetNamespace(), t.GetCheck())
		}
		if p, isPod := o.object.(*pod); isPod && o.State.Word == "Unreachable" {
			return nodeSubject(p.GetNode())
		}
		return s.subjectOf(o.object)
	case *target:
		return s.targetSubject(o.GetNamespace(), o.GetCheck(), o.GetTarget(), o.GetNode())
	case *node:
		return nodeSubject(o.GetMeta().GetName())
	case *pod:
		return s.workloadSubject("Pod", o.GetMeta())
	case *musterv1.Deployment:
		return s.workloadSubject(spec.KindDeployment, o.GetMeta())
	case *musterv1.Job:
		return s.workloadSubject(spec.KindJob, o.GetMeta())
	case *musterv1.Coordinator:
		return subject{Text: "coordinator " + o.GetName(), labels: map[string]string{"coordinator": o.GetName()}}
	case *musterv1.Alert:
		return s.alertSubject(o)
	}
	return subject{}
}

// alertKey names a target, or with an empty url a whole check. The zero value stands for all else.
type alertKey struct{ namespace, check, url, node string }

// indexAlerts returns the alerts by what they are about, in their order.
func indexAlerts(alerts []*musterv1.Alert) map[alertKey][]*musterv1.Alert {
	index := map[alertKey][]*musterv1.Alert{}
	for _, a := range alerts {
		add := func(k alertKey) {
			if list := index[k]; len(list) == 0 || list[len(list)-1] != a {
				index[k] = append(list, a)
			}
		}
		for _, t := range a.GetTargets() {
			add(alertKey{namespace: t.GetNamespace(), check: t.GetCheck()})
			add(alertKey{t.GetNamespace(), t.GetCheck(), t.GetTarget(), t.GetNode()})
		}
		// An alert about targets has the labels of their checks. These can be named like those of
		// nodes or workloads.
		if len(a.GetTargets()) == 0 {
			add(alertKey{})
		}
	}
	return index
}

// alertsAbout returns the firing alerts about a subject.
func (v *view) alertsAbout(s subject) (alerts []*musterv1.Alert) {
	if s.alert != nil {
		return []*musterv1.Alert{s.alert}
	}
	index := summary(v.All, "alerts by subject", v.All.Alerts, indexAlerts)
	if s.labels["check"] != "" {
		return index[alertKey{s.labels["namespace"], s.labels["check"], s.labels["instance"], s.labels["node"]}]
	}
	for _, a := range index[alertKey{}] {
		if s.matchesLabels(a) {
			alerts = append(alerts, a)
		}
	}
	return alerts
}

func (s subject) matchesLabels(a *musterv1.Alert) bool {
	for name, value := range s.labels {
		if a.GetLabels()[name] != value {
			return false
		}
	}
	return len(s.labels) > 0
}

// isSilencedBy reports whether a silence was made for the subject, or for something that contains
// it. That needs no firing alert.
func (s subject) isSilencedBy(quiet *musterv1.Silence) bool {
	differs := func(m *musterv1.Matcher) bool {
		value, has := s.labels[m.GetName()]
		return !has || m.GetMatchType() != musterv1.MatchType_MATCH_TYPE_EQUAL || m.GetValue() != value
	}
	return quiet.GetSpec().GetAcknowledgement() == nil && !slices.ContainsFunc(quiet.GetSpec().GetMatchers(), differs)
}

// actions is the data of the template "actions": the buttons under a problem, and who has taken or
// silenced it.
type actions struct {
	subject
	// View is the view that has the buttons. ID identifies their form in it, and Form is that form
	// as it was submitted.
	View *view
	ID   string
	Form *form
	// Matchers has the subject's labels as NAME=VALUE. It is empty if the subject can't be
	// silenced.
	Matchers []string
	// Unacknowledged has the IDs of the subject's firing alerts that no one has taken.
	Unacknowledged []string
	Silences       []*musterv1.Silence
	CanProbe       bool
	// Urgent is true if the subject is a problem, or has a firing alert.
	Urgent bool
}

// Actions returns the actions for a problemLine, *target, *node, *pod or *musterv1.Alert. It
// returns nil if there are none.
func (v *view) Actions(object any) *actions {
	about := v.All.subjectOf(object)
	if len(about.labels) == 0 || !silence.CanSilence(about.alert.GetName()) {
		return nil
	}
	a := &actions{subject: about, View: v}
	for _, name := range slices.Sorted(maps.Keys(about.labels)) {
		a.Matchers = append(a.Matchers, name+"="+about.labels[name])
	}
	a.ID = v.newFormID(fmt.Sprintf("%q %s", a.Matchers, about.alert.GetId()))
	a.Form = v.FormOf(a.ID)
	if stored := v.All.checks.Get(key(about.labels["namespace"], about.labels["check"], "")); stored != nil {
		a.CanProbe = stored.GetSpec().GetProbe().GetPush() == nil
	}
	r, isRow := object.(hasRow)
	a.Urgent = !isRow || r.base().State.IsProblem()
	a.addAlertsAndSilences(v.alertsAbout(about), v.Silences)
	return a
}

// addAlertsAndSilences sets the fields Unacknowledged and Silences. The list of silences decides
// which ones exist, because an alert's own list can be a moment older.
func (a *actions) addAlertsAndSilences(alerts []*musterv1.Alert, silences []*musterv1.Silence) {
	firing := make([]string, 0, len(alerts))
	matching := map[string]bool{}
	for _, alert := range alerts {
		a.Urgent = true
		firing = append(firing, alert.GetId())
		// A silence that matches only a part of an alert can be about another subject.
		if len(alert.GetTargets()) > 1 && a.alert == nil && !alert.GetSilenced() {
			continue
		}
		for _, quiet := range alert.GetSilences() {
			matching[quiet.GetMeta().GetName()] = true
		}
	}
	for _, quiet := range silences {
		taken := quiet.GetSpec().GetAcknowledgement()
		if i := slices.Index(firing, taken.GetAlertId()); taken != nil && i >= 0 {
			firing = slices.Delete(firing, i, i+1)
			a.Silences = append(a.Silences, quiet)
		} else if matching[quiet.GetMeta().GetName()] || a.isSilencedBy(quiet) {
			a.Silences = append(a.Silences, quiet)
		}
	}
	a.Unacknowledged = first(firing, action.MaxAcknowledged)
	a.Silences = first(a.Silences, maxBeside)
}

// newFormID returns an ID for a form that is unique in the view. It depends only on the text and on
// earlier calls with the same text, so a form keeps its ID while other problems come and go.
func (v *view) newFormID(text string) string {
	if v.formIDs == nil {
		v.formIDs = map[string]int{}
	}
	v.formIDs[text]++
	return fmt.Sprintf("act-%.6x", sha256.Sum256(fmt.Append(nil, text, " ", v.formIDs[text])))
}

// Landed returns the firing alerts whose messages link to this view, unless the view has other
// actions for them.
func (v *view) Landed() (alerts []*musterv1.Alert) {
	linked := summary(v.All, fmt.Sprintln("alerts that link to", v.path, v.query.Encode()), v.All.Alerts, v.linkedAlerts)
	if len(linked) == 0 {
		return nil
	}
	objects := []any{v.Object}
	if v.Name == "overview" {
		for _, p := range v.Problems {
			objects = append(objects, p)
		}
	}
	hasActions := map[*musterv1.Alert]bool{}
	for _, object := range objects {
		for _, a := range v.alertsAbout(v.All.subjectOf(object)) {
			hasActions[a] = true
		}
	}
	for _, a := range linked {
		if len(alerts) < maxBeside && !hasActions[a] {
			alerts = append(alerts, a)
		}
	}
	return alerts
}

func (v *view) linkedAlerts(all []*musterv1.Alert) []*musterv1.Alert {
	return slices.DeleteFunc(slices.Clone(all), func(a *musterv1.Alert) bool { return !v.isPageOf(a) })
}

// isPageOf reports whether the link in an alert's messages leads to this view.
func (v *view) isPageOf(a *musterv1.Alert) bool {
	path, rawQuery, _ := strings.Cut(cmp.Or(a.GetPage(), "/"), "?")
	// A message with several alerts links to the overview. Its lines have no actions for the alerts
	// about the whole cluster.
	if v.Name == "overview" && path == "/nodes" {
		return true
	}
	if path != "/"+v.path {
		return false
	}
	query, _ := url.ParseQuery(rawQuery) // the coordinator has encoded it
	for name := range query {
		if query.Get(name) != v.query.Get(name) {
			return false
		}
	}
	return true
}

// silenceRow is the data of the template "silence".
type silenceRow struct {
	*musterv1.Silence
	CanEnd bool
}

// Silence returns the data for one silence.
func (v *view) Silence(quiet *musterv1.Silence) silenceRow {
	return silenceRow{quiet, v.Visitor.CanAct}
}

// Covers describes the alerts that a silence matches.
func (r silenceRow) Covers() string {
	if taken := r.GetSpec().GetAcknowledgement(); taken != nil {
		return taken.GetTitle()
	}
	var texts []string
	for _, m := range r.GetSpec().GetMatchers() {
		texts = append(texts, m.GetName()+wire.Text(m.GetMatchType())+m.GetValue())
	}
	return strings.Join(texts, ", ")
}
