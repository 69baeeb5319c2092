package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// maxSilencesOfAlert limits the silences that ListAlerts returns with one alert, so that a page
// stays small.
const maxSilencesOfAlert = 10

// silenceHandlers returns the standard methods of Silences. Package alert deletes the silences that
// are over.
func (a *API) silenceHandlers() kind.Handlers {
	h := a.silences("").handlers()
	h.Create = func(ctx context.Context, req kind.Request) (kind.Response, error) {
		return a.silences(trust.Principal(ctx).Name).create(ctx, withSilenceName(req))
	}
	h.Update = func(ctx context.Context, req kind.Request) (kind.Response, error) {
		if req.AllowMissing {
			req = withSilenceName(req)
		}
		return a.silences(trust.Principal(ctx).Name).update(ctx, req)
	}
	return h
}

// silences returns the resource for the requests of one user.
func (a *API) silences(user string) *resource {
	return &resource{
		API: a, kind: kind.Silence, warn: a.silenceProblems, statusInMemory: true, room: a.roomForSilence, quota: &a.silenceQuota,
		beforeWrite: func(_ kind.Request, old, object spec.Object, _ *kind.Response) { a.prepareSilence(user, old, object) },
		withStatus: func(_ *store.View, object spec.Object) kind.Message {
			pb := wire.SilenceToProto(object.(*silence.Silence))
			pb.Status = &musterv1.SilenceStatus{Alerts: int32(a.deps.Alerter.Silenced(object.ObjectMeta().Name))}
			return pb
		},
	}
}

// roomForSilence counts the silences that are no acknowledgements.
func (a *API) roomForSilence(object spec.Object) (need, left int) {
	v := a.deps.Cache.View()
	if v.Lookup(silenceKey(object.ObjectMeta().Name)) == nil {
		need = 1
	}
	plain := v.Len(store.Silences) - countAcknowledgements(v)
	return need, max(0, silence.MaxSilences-plain)
}

// withSilenceName asks for a generated name if the request's silence has none.
func withSilenceName(req kind.Request) kind.Request {
	pb, ok := req.Object.(*musterv1.Silence)
	if !ok || pb.GetMeta().GetName() != "" || pb.GetMeta().GetGenerateName() != "" {
		return req
	}
	if pb.Meta == nil {
		pb.Meta = &musterv1.ObjectMeta{}
	}
	pb.Meta.GenerateName = "silence-"
	return req
}

// prepareSilence sets the fields that belong to the coordinator. For a new silence, old is nil.
func (a *API) prepareSilence(user string, old, object spec.Object) {
	s := &object.(*silence.Silence).Spec
	s.Acknowledgement = nil
	if s.Duration != 0 {
		s.EndTime = a.deps.Now().Add(s.Duration)
		s.Duration = 0
	}
	// A write that changes nothing in the spec keeps its author. A manifest has the end only in
	// whole seconds.
	if before, ok := old.(*silence.Silence); ok {
		sameEnd := s.EndTime.Unix() == before.Spec.EndTime.Unix()
		if sameEnd && s.Reason == before.Spec.Reason && slices.Equal(s.Matchers, before.Spec.Matchers) {
			*s = before.Spec
			return
		}
	}
	s.CreatedBy = user
}

// silenceProblems validates a silence against the other silences and the current time.
func (a *API) silenceProblems(object spec.Object) []validation.FieldError {
	s := object.(*silence.Silence)
	errs := silence.ValidateEnd(s, a.deps.Now())
	if need, left := a.roomForSilence(s); need > left {
		errs.Add("metadata.name", validation.Forbidden, nil, fmt.Sprintf("a cluster has at most %d silences; delete some", silence.MaxSilences))
	}
	return errs
}

func silenceKey(name string) store.Key { return store.Key{Family: store.Silences, Name: name} }

func countAcknowledgements(v *store.View) (count int) {
	for s := range store.AllOf[*silence.Silence](v, store.Silences) {
		if s.Spec.Acknowledgement != nil {
			count++
		}
	}
	return count
}

// silencesOfAlert returns Alert.silences.
func silencesOfAlert(a alert.Status) (all []*musterv1.Silence) {
	for _, s := range a.Silences[:min(len(a.Silences), maxSilencesOfAlert)] {
		meta := spec.Meta{Name: s.Name, UID: s.UID, CreateTime: s.CreateTime}
		all = append(all, wire.SilenceToProto(&silence.Silence{Meta: meta, Spec: s.Spec}))
	}
	return all
}

func (s *alertService) AcknowledgeAlerts(
	ctx context.Context, req *musterv1.AcknowledgeAlertsRequest,
) (*musterv1.AcknowledgeAlertsResponse, error) {
	alerts, err := s.selectAlerts(ctx, req)
	if err != nil {
		return nil, err
	}
	v := s.api.deps.Cache.View()
	var txns []store.Txn
	var keys []store.Key
	for _, a := range alerts {
		subject := silence.Acknowledgement{AlertID: a.ID, Title: strings.ToValidUTF8(a.Annotations["title"], "\uFFFD")}
		taken := silence.NewAcknowledgement(subject, a.Labels, trust.Principal(ctx).Name, req.GetReason(), s.api.deps.Now())
		taken.UID = fleet.NewUID()
		key := silenceKey(taken.Name)
		keys = append(keys, key)
		if earlier, revision, found := store.Get[*silence.Silence](v, key); !found || !s.api.deps.Now().Before(earlier.Spec.EndTime) {
			txns = append(txns, store.Swap(key, revision, taken))
		}
	}
	if len(txns) > 0 && countAcknowledgements(v)+len(txns) > silence.MaxSilences {
		return nil, invalid("matchers", fmt.Sprintf("at most %d alerts can be acknowledged at a time; use a silence", silence.MaxSilences))
	}
	// A conflict means that another user was faster. The response then has that user's
	// acknowledgement.
	for batch := range slices.Chunk(txns, store.MaxOps) {
		revision, _, err := s.api.deps.Store.CommitEach(ctx, batch)
		if err == nil {
			err = s.api.deps.Cache.Wait(ctx, revision)
		}
		if err != nil {
			return nil, fmt.Errorf("write acknowledgements: %w", err)
		}
	}
	resp := &musterv1.AcknowledgeAlertsResponse{}
	v = s.api.deps.Cache.View()
	silences := s.api.silences("")
	for _, key := range keys {
		if taken, revision, found := store.Get[spec.Object](v, key); found {
			resp.Silences = append(resp.Silences, silences.toProto(v, taken, revision).(*musterv1.Silence))
		}
	}
	if len(resp.Silences) == 0 {
		return nil, errNoAlert
	}
	return resp, nil
}

var errNoAlert = fmt.Errorf("no such alert fires: %w", store.ErrNotFound)

// selectAlerts validates a request, and returns the alerts that it acknowledges. There is at least
// one.
func (s *alertService) selectAlerts(ctx context.Context, req *musterv1.AcknowledgeAlertsRequest) ([]alert.Status, error) {
	parsed, err := wire.SilenceFromProto(&musterv1.Silence{Spec: &musterv1.SilenceSpec{Matchers: req.GetMatchers()}})
	if err != nil {
		return nil, invalid("matchers", err.Error())
	}
	silence.Default(parsed)
	matchers := parsed.Spec.Matchers
	errs := silence.ValidateReason("reason", req.GetReason())
	switch {
	case len(matchers) > 0:
		errs = append(errs, silence.ValidateMatchers("matchers", matchers)...)
	case req.GetId() == "":
		errs.Add("id", validation.Required, nil, "the id of an alert, or matchers")
	}
	if len(errs) > 0 {
		return nil, &InvalidError{Fields: errs}
	}
	alerts := s.Select(ctx, req.GetId(), matchers)
	if len(alerts) == 0 {
		return nil, errNoAlert
	}
	first := alerts[0].Key.Name
	alerts = slices.DeleteFunc(alerts, func(a alert.Status) bool { return !silence.CanSilence(a.Key.Name) })
	if len(alerts) == 0 {
		return nil, invalid("id", "no acknowledgement stops "+first)
	}
	return alerts, nil
}
