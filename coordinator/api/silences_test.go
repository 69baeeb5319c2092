package api

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

const shopMatchers = `'matchers': [{'name': 'check', 'value': 'shop'}]`

// withAlerts runs a test on fake time, with a real Alerter. NotificationsFailing fires, and so does
// an alert about the checks shop and db.
func withAlerts(t *testing.T, test func(alice, bob user, alerts *alertService)) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		rule := func(e *rules.Evaluation) {
			if key := (rules.Key{Name: rules.NotificationsFailing}); e.Firing[key] == nil {
				e.Fire(key, rules.New(key.Name, rules.Critical, e.Now, "", "", ""))
			}
			if key := (rules.Key{Name: rules.ChecksUnknown}); e.Firing[key] == nil {
				group := rules.New(key.Name, rules.Warning, e.Now, "Unknown: 2 targets", "", "")
				for _, name := range []string{"shop", "db"} {
					group.Targets = append(group.Targets, verdict.TargetID{Check: spec.ObjectName{Namespace: "default", Name: name}, URL: "http://a/"})
				}
				e.Fire(key, group)
			}
		}
		alerter := alert.New(alert.Config{ClusterAlerts: true}, alert.Deps{
			Rules: []func(*rules.Evaluation){rule}, Store: w.store, Cache: w.cache, Log: w.log,
		})
		w.api.deps.Alerter = alerter
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = alerter.Run(ctx) })
		defer running.Wait()
		defer cancel()
		time.Sleep(2500 * time.Millisecond)
		test(w.user("alice", identity.RoleResponder), w.user("bob", identity.RoleResponder), &alertService{Alerter: alerter, api: w.api})
	})
}

func firing(alerts *alertService) []alert.Status {
	return ordered.Values(alerts.Scan(ordered.Range{}, func(rules.Key, *rules.Alert) bool { return true }))
}

func (u user) silence(name string) *musterv1.Silence {
	resp, _ := u.api.handlers(kind.Silence).Get(u.ctx, kind.Request{Name: name})
	found, _ := resp.Object.(*musterv1.Silence)
	return found
}

func TestTheCoordinatorSetsTheAuthorAndTheEndOfASilence(t *testing.T) {
	withAlerts(t, func(alice, bob user, alerts *alertService) {
		forged := `'createdBy': 'eve', 'acknowledgement': {'alertId': 'x'}, `
		alice.mustApply(kind.Silence, `'spec': {`+forged+shopMatchers+`, 'duration': '3600s'}`)
		got := alice.silence("a")
		left := time.Until(got.GetSpec().GetEndTime().AsTime())
		isClean := got.GetSpec().GetAcknowledgement() == nil && got.GetSpec().GetDuration().AsDuration() == 0
		if !isClean || got.GetSpec().GetCreatedBy() != "alice" || (time.Hour-left).Abs() > time.Second || got.GetStatus().GetAlerts() != 1 {
			t.Errorf("got %v", got)
		}
		list, _ := alerts.ListAlerts(alice.ctx, &musterv1.ListAlertsRequest{Check: "default/db"})
		if a := list.GetAlerts()[0]; a.GetSilenced() || len(a.GetSilences()) != 1 || len(a.GetTargets()) != 2 || a.GetId() == "" {
			t.Errorf("got %v, want an alert with one of two targets silenced", a)
		}

		endsAfter := func(d time.Duration) string {
			return fmt.Sprintf(`'spec': {%s%s, 'endTime': '%s'}`, forged, shopMatchers, time.Now().Add(d).UTC().Format(time.RFC3339))
		}
		for _, step := range []struct {
			lasts  time.Duration
			code   codes.Code
			author string
		}{{time.Hour, codes.OK, "alice"}, {31 * 24 * time.Hour, codes.InvalidArgument, "alice"}, {time.Minute, codes.OK, "bob"}} {
			err := bob.apply(kind.Silence, endsAfter(step.lasts))
			if author := bob.silence("a").GetSpec().GetCreatedBy(); Status(err).Code() != step.code || author != step.author {
				t.Errorf("for %v: got %v and %s, want %v and %s", step.lasts, err, author, step.code, step.author)
			}
		}
		time.Sleep(62 * time.Second)
		if got := alice.silence("a"); got != nil {
			t.Errorf("the silence is left after its end: %v", got)
		}
	})
}

func TestSilencesGetNamesUpToTheirLimit(t *testing.T) {
	withAlerts(t, func(alice, _ user, alerts *alertService) {
		create := func() error {
			object := alice.parse(kind.Silence, `'spec': {`+shopMatchers+`, 'duration': '60s'}`).(*musterv1.Silence)
			object.Meta = nil
			_, err := alice.api.handlers(kind.Silence).Create(alice.ctx, kind.Request{Object: object})
			return err
		}
		for i := range silence.MaxSilences - 2 {
			filler := &silence.Silence{Spec: silence.Spec{Matchers: silence.ForNode("n1"), EndTime: time.Now().Add(time.Hour)}}
			filler.Name = fmt.Sprint("s", i)
			if _, err := alice.api.commit(alice.ctx, 0, store.Write{Key: silenceKey(filler.Name), Value: filler}); err != nil {
				t.Fatal(err)
			}
		}
		for _, want := range []codes.Code{codes.OK, codes.OK, codes.InvalidArgument} {
			if err := create(); Status(err).Code() != want {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		alice.mustApply(kind.Silence, `'meta': {'name': 's1'}, 'spec': {`+shopMatchers+`, 'duration': '60s'}`)
		if _, err := alerts.AcknowledgeAlerts(alice.ctx, &musterv1.AcknowledgeAlertsRequest{Id: firing(alerts)[0].ID}); err != nil {
			t.Errorf("the silences leave no room for an acknowledgement: %v", err)
		}
	})
}

func TestTheFirstUserToAcknowledgeAnAlertKeepsIt(t *testing.T) {
	withAlerts(t, func(alice, bob user, alerts *alertService) {
		results := make(chan *musterv1.Silence, 4)
		var users sync.WaitGroup
		for _, u := range []user{alice, alice, bob, bob} {
			users.Go(func() {
				req := &musterv1.AcknowledgeAlertsRequest{Matchers: []*musterv1.Matcher{{Name: "check", Value: "db"}}}
				resp, err := alerts.AcknowledgeAlerts(u.ctx, req)
				if err != nil || len(resp.GetSilences()) != 1 {
					t.Errorf("got %v and %v", resp, err)
					return
				}
				results <- resp.GetSilences()[0]
			})
		}
		users.Wait()
		close(results)
		group := firing(alerts)[0]
		name := silence.AcknowledgementName(group.ID)
		stored := alice.silence(name)
		for got := range results {
			if got.GetMeta().GetUid() != stored.GetMeta().GetUid() {
				t.Errorf("got %v, but the store has %v", got, stored)
			}
		}
		left := time.Until(stored.GetSpec().GetEndTime().AsTime())
		if !group.Silenced || stored.GetSpec().GetCreatedBy() == "" || (24*time.Hour-left).Abs() > time.Second {
			t.Errorf("got %v for %+v", stored, group)
		}
		if err := bob.apply(kind.Silence, `'meta': {'name': '`+name+`'}, 'spec': {`+shopMatchers+`, 'duration': '999999s'}`); err == nil {
			t.Error("an update has changed an acknowledgement")
		}
	})
}

func TestAnAcknowledgementNeedsAFiringAlertThatMayBeSilenced(t *testing.T) {
	withAlerts(t, func(alice, _ user, alerts *alertService) {
		group, failing := firing(alerts)[0].ID, firing(alerts)[1].ID
		everything := &musterv1.Matcher{Name: "alertname", MatchType: musterv1.MatchType_MATCH_TYPE_REGEXP, Value: ".+"}
		for req, want := range map[*musterv1.AcknowledgeAlertsRequest]codes.Code{
			{}:            codes.InvalidArgument,
			{Id: failing}: codes.InvalidArgument,
			{Id: "other"}: codes.NotFound,
			{Id: group, Reason: string(make([]byte, 1025))}:                            codes.InvalidArgument,
			{Matchers: []*musterv1.Matcher{everything}}:                                codes.InvalidArgument,
			{Matchers: []*musterv1.Matcher{{Name: "check", MatchType: 9}}}:             codes.InvalidArgument,
			{Id: group, Matchers: []*musterv1.Matcher{{Name: "check", Value: "blog"}}}: codes.NotFound,
		} {
			if _, err := alerts.AcknowledgeAlerts(alice.ctx, req); Status(err).Code() != want {
				t.Errorf("%.100v: got %v, want %v", req, err, want)
			}
		}
	})
}

func TestAnotherUserCanTakeAnAlertAsSoonAsItsAcknowledgementHasEnded(t *testing.T) {
	withAlerts(t, func(alice, bob user, alerts *alertService) {
		// Only the API's clock advances, so the Alerter has not yet deleted an acknowledgement that
		// has ended.
		now := time.Now()
		alerts.api.deps.Now = func() time.Time { return now }
		req := &musterv1.AcknowledgeAlertsRequest{Id: firing(alerts)[0].ID}
		for i, step := range []struct {
			caller user
			owner  string
		}{{alice, "alice"}, {bob, "alice"}, {bob, "bob"}, {bob, "bob"}, {alice, "alice"}} {
			resp, err := alerts.AcknowledgeAlerts(step.caller.ctx, req)
			if err != nil || resp.GetSilences()[0].GetSpec().GetCreatedBy() != step.owner {
				t.Fatalf("step %d: got %v and %v, want an acknowledgement by %s", i, resp, err, step.owner)
			}
			now = now.Add(silence.AcknowledgementDuration / 2)
		}
	})
}
