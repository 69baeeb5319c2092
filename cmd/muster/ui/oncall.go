package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

const (
	// morningHour is the hour at which a silence "until morning" ends, in the visitor's time zone.
	morningHour = 8
	// trialTimeout limits "Probe now" and "Try". It is longer than the longest timeout of a check.
	trialTimeout = 75 * time.Second
)

// subjectLabels returns the labels of the form's subject. The hidden fields "match" have them as NAME=VALUE.
func (f *form) subjectLabels() map[string]string {
	labels := map[string]string{}
	for _, matcher := range f.Values["match"] {
		name, value, _ := strings.Cut(matcher, "=")
		labels[name] = value
	}
	return labels
}

// acknowledge takes the alerts whose IDs are in the form.
func (a action) acknowledge(ctx context.Context) (written, error) {
	var made []*musterv1.Silence
	for _, id := range first(a.form.Values["alert"], maxAcknowledged) {
		r, err := a.api.Alerts.AcknowledgeAlerts(ctx, &musterv1.AcknowledgeAlertsRequest{Id: id, Reason: a.form.text("reason")})
		if err != nil && status.Code(err) != codes.NotFound {
			return written{}, err
		}
		made = append(made, r.GetSilences()...)
	}
	if len(made) == 0 {
		return written{}, errors.New("the alert no longer fires")
	}
	return written{shownIn: hasSilence(made[len(made)-1])}, nil
}

// silence silences the subject of the form. The silence's name follows from the subject and the user. So a second tap replaces the
// first silence, and leaves those of other users alone.
func (a action) silence(ctx context.Context, length time.Duration) (written, error) {
	name := "page-" + shortHash(fmt.Sprintf("%q %q", a.user, a.form.Values["match"]))
	quiet := &musterv1.Silence{
		Meta: &musterv1.ObjectMeta{Name: name},
		Spec: &musterv1.SilenceSpec{Reason: a.form.text("reason"), Duration: durationpb.New(length)},
	}
	labels := a.form.subjectLabels()
	for _, label := range slices.Sorted(maps.Keys(labels)) {
		quiet.Spec.Matchers = append(quiet.Spec.Matchers, &musterv1.Matcher{Name: label, Value: labels[label]})
	}
	r, err := a.api.Silences.UpdateSilence(ctx, &musterv1.UpdateSilenceRequest{Silence: quiet, AllowMissing: true})
	return written{shownIn: hasSilence(r.GetSilence())}, err
}

// silenceUntilMorning uses the browser's time zone, which the script adds to the form. Without the script, that is UTC.
func (a action) silenceUntilMorning(ctx context.Context) (written, error) {
	zone, err := time.LoadLocation(a.form.Get("zone"))
	if err != nil {
		return written{}, errors.New("the time zone of your browser is not known")
	}
	now := time.Now().In(zone)
	// Round up, so that the end does not read as 07:59.
	return a.silence(ctx, nextMorning(now).Sub(now).Truncate(time.Second)+time.Second)
}

// nextMorning returns the next time after now at which a clock in the zone of now shows morningHour.
func nextMorning(now time.Time) time.Time {
	year, month, date := now.Date()
	if now.Hour() >= morningHour {
		date++
	}
	return time.Date(year, month, date, morningHour, 0, 0, 0, now.Location())
}

func (a action) endSilence(ctx context.Context) (written, error) {
	name := a.form.Get("silence")
	_, err := a.api.Silences.DeleteSilence(ctx, &musterv1.DeleteSilenceRequest{Name: name})
	if status.Code(err) == codes.NotFound {
		err = nil
	}
	isEnded := func(quiet *musterv1.Silence) bool { return quiet.GetMeta().GetName() == name }
	return written{shownIn: func(s *snapshot) bool { return !slices.ContainsFunc(s.Silences, isEnded) }}, err
}

// hasSilence returns a function that reports whether a snapshot has the given version of a silence, or a later one.
func hasSilence(stored *musterv1.Silence) func(*snapshot) bool {
	return func(s *snapshot) bool {
		return slices.ContainsFunc(s.Silences, func(quiet *musterv1.Silence) bool { return isAtLeast(quiet.GetMeta(), stored.GetMeta()) })
	}
}

// isAtLeast reports whether have describes the same object as want, in the same version or a later one.
func isAtLeast(have, want *musterv1.ObjectMeta) bool {
	return have.GetUid() == want.GetUid() && have.GetRevision() >= want.GetRevision()
}

// probeNow runs the stored check that is the subject of the form. If the subject is one target, only its results are shown.
func (a action) probeNow(ctx context.Context) error {
	labels := a.form.subjectLabels()
	r, err := a.api.Checks.RunCheck(ctx, &musterv1.RunCheckRequest{Namespace: labels["namespace"], Name: labels["check"]})
	if err != nil {
		return err
	}
	results := slices.DeleteFunc(r.GetResults(), func(r *musterv1.CheckResult) bool {
		isOtherTarget := labels["instance"] != "" && r.GetTarget() != labels["instance"]
		isOtherNode := labels["node"] != "" && r.GetNode() != labels["node"]
		return isOtherTarget || isOtherNode
	})
	if len(results) == 0 {
		return errors.New("no node probes this target now")
	}
	a.form.Results = results
	return nil
}

// trialResult is one node's result of "Probe now" or "Try".
type trialResult struct {
	*musterv1.CheckResult
	State state
	// ShowTarget is true if the results are about several targets.
	ShowTarget bool
}

// Attempts returns at most pageRows of the form's results, the worst first.
func (f *form) Attempts() (list []trialResult) {
	words := map[level]string{ok: "Passed", warning: "Warned", failing: "Failed", unknown: "Could not run"}
	hasSeveral := slices.ContainsFunc(f.Results, func(r *musterv1.CheckResult) bool { return r.GetTarget() != f.Results[0].GetTarget() })
	for _, r := range f.Results {
		l := outcomeLevel(r.GetAttempt().GetOutcome())
		s := state{Level: l, Word: words[l], Reason: display.CheckAttempt(r.GetAttempt())}
		list = append(list, trialResult{CheckResult: r, State: s, ShowTarget: hasSeveral})
	}
	slices.SortStableFunc(list, func(a, b trialResult) int { return cmp.Compare(b.State.Level, a.State.Level) })
	return first(list, pageRows)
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
