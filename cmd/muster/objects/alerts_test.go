package objects

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// fixedAlerter has alerts and receivers that never change.
type fixedAlerter struct {
	alerts    []alert.Status
	receivers []alert.ReceiverStatus
}

func (f fixedAlerter) Scan(keys ordered.Range, selected func(rules.Key, *rules.Alert) bool) iter.Seq2[string, alert.Status] {
	var index ordered.Index[alert.Status]
	for _, a := range f.alerts {
		if k := a.Key; selected(k, a.Alert) {
			index.Set(ordered.Key(k.Name, k.Target.SortKey(), k.Subject), a)
		}
	}
	return index.Scan(keys)
}

func (f fixedAlerter) Receivers() []alert.ReceiverStatus { return f.receivers }

func (f fixedAlerter) ReceiverNames() (names []string) {
	for _, r := range f.receivers {
		if r.Kind != receiver.Heartbeat {
			names = append(names, r.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (f fixedAlerter) Silenced(string) int { return 0 }

func (f fixedAlerter) Select(_ context.Context, id string, matchers []silence.Matcher) []alert.Status {
	filter := must(silence.Compile(matchers))
	return slices.DeleteFunc(slices.Clone(f.alerts), func(a alert.Status) bool {
		hasOtherID := id != "" && id != a.ID
		return hasOtherID || !filter.Matches(a.Labels)
	})
}

func (f fixedAlerter) Warnings() (warnings []alert.Warning) {
	for _, r := range f.receivers {
		if r.Error != "" {
			warnings = append(warnings, alert.Warning{Text: r.Name + " fails", ReceiverFails: true})
		}
	}
	return warnings
}

func (fixedAlerter) DeleteReceiver(_ context.Context, name string) error {
	if name == "in-use" {
		return receiverlist.ErrInUse
	}
	return nil
}

func (f fixedAlerter) Test(ctx context.Context, name string) []alert.ReceiverStatus {
	if end, ok := ctx.Deadline(); ok && time.Until(end) <= receiver.Timeout { // one slow receiver would hide all answers
		return nil
	}
	return slices.DeleteFunc(slices.Clone(f.receivers), func(r alert.ReceiverStatus) bool { return name != "" && r.Name != name })
}

// working returns receivers with the given names. Each has accepted a message.
func working(kind receiver.Kind, names ...string) (all []alert.ReceiverStatus) {
	for _, name := range names {
		r := &receiver.Receiver{Name: name, Kind: kind, Service: string(kind), Destination: "host"}
		all = append(all, alert.ReceiverStatus{Receiver: r, LastSuccess: time.Now()})
	}
	return all
}

// applyChecks applies the checks a and b, and returns the warnings.
func (s *shell) applyChecks(meta, fields string) string {
	const check = "---\n{apiVersion: muster.dev/v1, kind: Check, metadata: {name: %s, %s}, spec: {targets: ['http://x/'], %s}}\n"
	return s.runWith(fmt.Sprintf(check+check, "a", meta, fields, "b", meta, fields), "apply", "-f", "-").stderr
}

func TestCommandsWarnIfAlertsGoNowhere(t *testing.T) {
	for _, receivers := range [][]alert.ReceiverStatus{nil, working(receiver.Heartbeat, "default")} {
		s := shellWithAlerter(t, fixedAlerter{receivers: receivers})
		s.shows("notify test", `(?s)no receiver.*--notify.*exit 1`)
		if got := s.applyChecks("", "alert: false") + s.applyChecks(`annotations: {muster.dev/alert: "false"}`, ""); got != "" {
			t.Errorf("checks without alerts: %s", got)
		}
		s.shows("status", `receiver: (none|default .*)\nexit 0`)
		if got := s.applyChecks("", ""); strings.Count(got, "no receiver") != 1 {
			t.Errorf("want one warning for two checks, got %q", got)
		}
		for _, command := range []string{"status", "status -o json", "why check/a", "create check c http://x/"} {
			s.shows(command, `(?s)no receiver.*exit 0`)
		}
	}
}

func TestOnlyUnknownNamesOfReceiversGiveAWarning(t *testing.T) {
	s := shellWithAlerter(t, fixedAlerter{receivers: append(working(receiver.Webhook, "ops", "ops"), working(receiver.Heartbeat, "dog")...)})
	for names, want := range map[string]int{"": 0, "default": 0, "ops": 0, "opps": 1, "dog": 1, "x, ops, z": 2} {
		if got := s.applyChecks("", "receivers: ["+names+"]"); strings.Count(got, "the cluster has: ops\n") != want {
			t.Errorf("%q: want %d warnings, got %q", names, want, got)
		}
	}
	s.shows("create check c http://x/ --receiver ops --receiver opps", `(?s)unknown receiver "opps".*exit 0`)
	s.shows("get check c -o jsonpath={.spec.receivers}", `\["ops","opps"\]`)
	if got := s.applyChecks(`annotations: {muster.dev/alert: "off"}`, ""); !strings.Contains(got, "annotations[muster.dev/alert]") {
		t.Errorf("an invalid annotation gives %q", got)
	}
}

func TestReceiversAreDeletedOnlyByName(t *testing.T) {
	s := shellWithAlerter(t, fixedAlerter{})
	s.shows("delete receiver ops", `^receiver/ops deleted\nexit 0`)
	s.shows("delete receivers --all", `(?s)by their names.*exit 2`)
}

func TestDeletingAReceiverInUseHasAdviceForADeadCoordinator(t *testing.T) {
	shellWithAlerter(t, fixedAlerter{}).shows("delete receiver in-use", `restart.*"muster delete coordinator NAME".*\nexit 1`)
}

func TestReceiversThatLookTheSameShowTheirCoordinators(t *testing.T) {
	receivers := working(receiver.Webhook, "ops", "ops", "ops", "db")
	receivers[0].Coordinators = []string{"a", "b"}
	receivers[1].Coordinators = []string{"c"}
	receivers[3].Coordinators = []string{"c"}
	s := shellWithAlerter(t, fixedAlerter{receivers: receivers})
	for _, command := range []string{"status", "notify test"} {
		s.shows(command, `host, named by a, b\): OK\n.*named by c\): OK\n.*ops \(webhook host\): OK\n.*db \(webhook host\): OK`)
	}
}

func TestEachReceiverHasOneLineWithItsState(t *testing.T) {
	receivers := working(receiver.Webhook, "good", "bad", "new")
	receivers[1].Error = "500\nbroken \xff"
	receivers[2].LastSuccess = time.Time{}
	s := shellWithAlerter(t, fixedAlerter{receivers: receivers})
	const lines = `good .*OK.*\n.*bad .*Failing.*500 broken.*\n.*new .*Untested.*\n`
	s.shows("get receivers", lines+`exit 0`)
	s.shows("status", lines+`warning: +bad fails\nexit 0`)
	s.shows("get receivers -o json", `(?s)"state": "Failing".*"kind": "List"`)
	s.shows("notify test", `^good .*\nbad .*500 broken.*\nnew .*\nexit 1`)
	s.shows("create check c http://x/", `(?s)bad fails.*exit 0`)
	s.shows("notify test good", `^good .*OK\nexit 0`)
	s.shows("notify test other", `^no receiver has that name.*\nexit 1`)
}

func TestAlertsAreListedInFullAndWhyShowsThoseOfItsTarget(t *testing.T) {
	testenv.Slow(t, "lists many alerts")
	target := func(namespace, check string) verdict.TargetID {
		return verdict.TargetID{Check: spec.ObjectName{Namespace: namespace, Name: check}, URL: "http://x/"}
	}
	status := func(name string, id verdict.TargetID, delivered ...string) alert.Status {
		a := rules.New(name, rules.Critical, time.Now(), "", id.Check.String(), "cause \xff")
		return alert.Status{Key: rules.Key{Name: name, Target: id}, Alert: a, Delivered: delivered, Waiting: []string{"mail"}}
	}
	several := status(rules.ChecksUnknown, verdict.TargetID{})
	several.Targets = []verdict.TargetID{target("other", "a"), target("default", "b")}
	several.Annotations["targets"] = strings.Repeat("http://x/\n", 999) + "http://last/"
	several.HandedOver = []string{"manager"}
	alerts := []alert.Status{several, status(rules.CheckDown, target("default", "a"), "chat")}
	for i := range 2500 {
		alerts = append(alerts, status(rules.CheckWarning, target(fmt.Sprint("n", i), "a"), "chat"))
	}
	s := shellWithAlerter(t, fixedAlerter{alerts, working(receiver.Webhook, "default")})
	table := s.run("get", "alerts").stdout
	if rows := strings.Count(table, "\nCheck"); rows != len(alerts) || !strings.Contains(table, "; http://last/; handed over to manager\n") {
		t.Errorf("got %d rows, want %d and all targets:\n%.500s", rows, len(alerts), table)
	}
	s.shows("status", `alerts: +FIRING`)
	s.applyChecks("", "")
	s.shows("why check/a", `\)\nA notification was delivered. CheckDown has reached chat.\nCheckDown still waits for mail.*\nexit 0`)
	s.shows("why check/b", `\)\nChecksUnknown was handed over to manager.*\nChecksUnknown still waits for mail.*\nexit 0`)
	if !strings.Contains(table, " 0/1,handed-over ") {
		t.Error("the column SENT lacks the handover")
	}
}

func TestAlertOfATargetThatIsUpSaysThatItWaitsToEnd(t *testing.T) {
	t.Parallel()
	port, _ := probedServers(t)
	id := verdict.TargetID{Check: spec.ObjectName{Namespace: "default", Name: "shop"}, URL: fmt.Sprintf("http://127.0.0.1:%d/ok", port)}
	down := rules.New(rules.CheckDown, rules.Critical, time.Now(), "", "shop is Down", "")
	s := shellWithAlerter(t, fixedAlerter{alerts: []alert.Status{{Key: rules.Key{Name: rules.CheckDown, Target: id}, Alert: down}}})
	startOutposts(t, s)
	s.shows("get alerts", `  shop is Down`)
	s.shows("create check shop --period 1s "+id.URL, "exit 0")
	s.ok("wait", "--for=jsonpath={.status.verdict}=Up", "check/shop", "--timeout=30s")
	s.shows("get alerts", `Up again, and the alert ends if that lasts. It said: shop is Down`)
	s.shows("why check/shop", `CheckDown only waits to end`)
}
