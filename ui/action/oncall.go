package action

import (
	"context"
	"crypto/sha256"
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
)

// morningHour is the hour at which a silence "until morning" ends, in the visitor's time zone.
const morningHour = 8

// subjectLabels returns the labels of the form's subject. The hidden fields "match" have them as
// NAME=VALUE.
func (f *Form) subjectLabels() map[string]string {
	labels := map[string]string{}
	for _, matcher := range f.Values["match"] {
		name, value, _ := strings.Cut(matcher, "=")
		labels[name] = value
	}
	return labels
}

// acknowledge takes the alerts whose IDs are in the form.
func (a action) acknowledge(ctx context.Context) (*Change, error) {
	var made []*musterv1.Silence
	ids := a.form.Values["alert"]
	for _, id := range ids[:min(len(ids), MaxAcknowledged)] {
		r, err := a.api.Alerts.AcknowledgeAlerts(ctx, &musterv1.AcknowledgeAlertsRequest{Id: id, Reason: a.form.text("reason")})
		if err != nil && status.Code(err) != codes.NotFound {
			return nil, err
		}
		made = append(made, r.GetSilences()...)
	}
	if len(made) == 0 {
		return nil, errors.New("the alert no longer fires")
	}
	return &Change{Silence: made[len(made)-1].GetMeta()}, nil
}

// silence silences the subject of the form. The silence's name follows from the subject and the
// user. So a second tap replaces the first silence, and leaves those of other users alone.
func (a action) silence(ctx context.Context, length time.Duration) (*Change, error) {
	name := fmt.Sprintf("page-%.6x", sha256.Sum256(fmt.Appendf(nil, "%q %q", a.user, a.form.Values["match"])))
	quiet := &musterv1.Silence{
		Meta: &musterv1.ObjectMeta{Name: name},
		Spec: &musterv1.SilenceSpec{Reason: a.form.text("reason"), Duration: durationpb.New(length)},
	}
	labels := a.form.subjectLabels()
	for _, label := range slices.Sorted(maps.Keys(labels)) {
		quiet.Spec.Matchers = append(quiet.Spec.Matchers, &musterv1.Matcher{Name: label, Value: labels[label]})
	}
	r, err := a.api.Silences.UpdateSilence(ctx, &musterv1.UpdateSilenceRequest{Silence: quiet, AllowMissing: true})
	return &Change{Silence: r.GetSilence().GetMeta()}, err
}

// silenceUntilMorning uses the browser's time zone, which the script adds to the form. Without the
// script, that is UTC.
func (a action) silenceUntilMorning(ctx context.Context) (*Change, error) {
	zone, err := time.LoadLocation(a.form.Get("zone"))
	if err != nil {
		return nil, errors.New("the time zone of your browser is not known")
	}
	now, err := a.api.Now(ctx)
	if err != nil {
		return nil, err
	}
	// Round up, so that the end does not read as 07:59.
	return a.silence(ctx, nextMorning(now.In(zone)).Sub(now).Truncate(time.Second)+time.Second)
}

// nextMorning returns the next time after now at which a clock in the zone of now shows
// morningHour.
func nextMorning(now time.Time) time.Time {
	year, month, date := now.Date()
	if now.Hour() >= morningHour {
		date++
	}
	return time.Date(year, month, date, morningHour, 0, 0, 0, now.Location())
}

func (a action) endSilence(ctx context.Context) (*Change, error) {
	name := a.form.Get("silence")
	_, err := a.api.Silences.DeleteSilence(ctx, &musterv1.DeleteSilenceRequest{Name: name})
	if status.Code(err) == codes.NotFound {
		err = nil
	}
	return &Change{EndedSilence: name}, err
}

// probeNow runs the stored check that is the subject of the form. If the subject is one target,
// only its results are shown.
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
