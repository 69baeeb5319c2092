package api

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Alerter is the part of alert.Alerter that the API uses.
type Alerter interface {
	Scan(keys ordered.Range, selected func(rules.Key, *rules.Alert) bool) iter.Seq2[string, alert.Status]
	Select(ctx context.Context, id string, matchers []silence.Matcher) []alert.Status
	Silenced(name string) int
	Receivers() []alert.ReceiverStatus
	ReceiverNames() []string
	DeleteReceiver(ctx context.Context, name string) error
	Test(ctx context.Context, name string) []alert.ReceiverStatus
	Warnings() []alert.Warning
}

type alertService struct {
	musterv1.UnimplementedAlertServiceServer
	Alerter
	api *API
}

func (s *alertService) ListAlerts(_ context.Context, req *musterv1.ListAlertsRequest) (*musterv1.ListAlertsResponse, error) {
	check, url := req.GetCheck(), req.GetTarget()
	if check != "" && !strings.Contains(check, "/") {
		return nil, invalid("check", "must be NAMESPACE/NAME")
	}
	selected := func(id verdict.TargetID) bool {
		checkMatches := check == "" || check == id.Check.String()
		urlMatches := url == "" || url == id.URL
		nodeMatches := req.GetNode() == "" || req.GetNode() == id.Node
		return checkMatches && urlMatches && nodeMatches
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	firing := s.Scan(p.remaining(), func(key rules.Key, a *rules.Alert) bool {
		return selected(key.Target) || slices.ContainsFunc(a.Targets, selected)
	})
	alerts, next := page(p, checks.Read(s.api.deps.Checks, firing, withVerdict), func(a listedAlert) *musterv1.Alert {
		texts := map[string]string{}
		for name, text := range a.Annotations {
			// Protobuf refuses invalid UTF-8, so one such text would make the whole response fail.
			texts[name] = strings.ToValidUTF8(text, "\uFFFD")
		}
		if a.upAgain {
			texts["summary"] = "Up again, and the alert ends if that lasts. It said: " + texts["summary"]
		}
		return &musterv1.Alert{
			Name: a.Key.Name, Labels: a.Labels, Annotations: texts, StartTime: timestamppb.New(a.StartsAt),
			Delivered: a.Delivered, HandedOver: a.HandedOver, Waiting: a.Waiting, Page: a.Page,
			Id: a.ID, Silences: silencesOfAlert(a.Status), Silenced: a.Silenced, Targets: targetsOfAlert(a.Status),
		}
	})
	return &musterv1.ListAlertsResponse{Alerts: alerts, NextPageToken: next}, nil
}

type listedAlert struct {
	alert.Status
	// upAgain is true if the alert is about a single target, which is Up now.
	upAgain bool
}

func withVerdict(t *verdict.Table, a alert.Status, _ time.Time) (listedAlert, bool) {
	target, _ := t.Outline(a.Key.Target)
	return listedAlert{a, target.Verdict == check.Up}, true
}

func targetsOfAlert(a alert.Status) (targets []*musterv1.AlertTarget) {
	for _, id := range rules.TargetsOf(a.Key, a.Alert) {
		targets = append(targets, &musterv1.AlertTarget{Namespace: id.Check.Namespace, Check: id.Check.Name, Target: id.URL, Node: id.Node})
	}
	return targets
}

func (s *alertService) ListReceivers(context.Context, *musterv1.ListReceiversRequest) (*musterv1.ListReceiversResponse, error) {
	return &musterv1.ListReceiversResponse{Receivers: receiversToProto(s.Receivers())}, nil
}

func (s *alertService) TestReceivers(ctx context.Context, req *musterv1.TestReceiversRequest) (*musterv1.TestReceiversResponse, error) {
	return &musterv1.TestReceiversResponse{Receivers: receiversToProto(s.Test(ctx, req.GetName()))}, nil
}

func (s *alertService) DeleteReceiver(ctx context.Context, req *musterv1.DeleteReceiverRequest) (*musterv1.DeleteReceiverResponse, error) {
	if err := s.Alerter.DeleteReceiver(ctx, req.GetName()); err != nil {
		return nil, err
	}
	return &musterv1.DeleteReceiverResponse{}, nil
}

func receiversToProto(receivers []alert.ReceiverStatus) (all []*musterv1.Receiver) {
	for _, r := range receivers {
		pb := &musterv1.Receiver{
			Name: r.Name, Kind: string(r.Kind), Service: r.Service, Destination: excerpt.OneLine(r.Destination),
			State: "Untested", Pending: int32(r.Pending), Error: excerpt.OneLine(r.Error), Coordinators: r.Coordinators,
		}
		if !r.LastSuccess.IsZero() {
			pb.State, pb.SuccessTime = "OK", timestamppb.New(r.LastSuccess)
		}
		if r.Error != "" {
			pb.State, pb.FailingSince = "Failing", timestamppb.New(cmp.Or(r.FailingSince, time.Now()))
		}
		all = append(all, pb)
	}
	return all
}

func sendsAlerts(c *check.Check) bool {
	return !c.Spec.NoAlert && c.Annotations[spec.AnnotationAlert] != "false"
}

// receiverWarnings returns the reasons why the alerts of a check may not reach its receivers.
func (a *API) receiverWarnings(c *check.Check) (warnings []string) {
	if !sendsAlerts(c) {
		return nil
	}
	known := a.deps.Alerter.ReceiverNames()
	if len(known) == 0 {
		return []string{display.NoReceiver}
	}
	for _, name := range c.Spec.Receivers {
		if name != rules.DefaultReceiver && !slices.Contains(known, name) {
			warnings = append(warnings,
				fmt.Sprintf("unknown receiver %q, so the default receivers get its alerts; the cluster has: %s", name, strings.Join(known, ", ")))
		}
	}
	for _, w := range a.deps.Alerter.Warnings() {
		if !w.ClusterIsEmpty {
			warnings = append(warnings, w.Text)
		}
	}
	return warnings
}

// lacksReceiver reports whether the cluster has a check that sends alerts, but no receiver for
// them.
func (a *API) lacksReceiver() bool {
	for c := range store.AllOf[*check.Check](a.deps.Cache.View(), store.Checks) {
		if sendsAlerts(c) {
			return len(a.deps.Alerter.ReceiverNames()) == 0
		}
	}
	return false
}

// LogMissingReceiver logs one warning as soon as the cluster has checks that send alerts, but no
// receiver. It blocks until then, or until ctx ends.
func (a *API) LogMissingReceiver(ctx context.Context) error {
	for !a.lacksReceiver() {
		if !wake.Sleep(ctx, 5*time.Second) {
			return nil
		}
	}
	a.deps.Log.Warn(display.NoReceiver) //nolint:sloglint // it is a constant
	return nil
}
