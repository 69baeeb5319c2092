package facts

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// oneSilence implements rules.Silences for a silence that is older than all alerts.
type oneSilence struct{ silence.Filter }

func (s oneSilence) Matching(labels map[string]string) []string {
	if s.Matches(labels) {
		return []string{"work"}
	}
	return nil
}

func (s oneSilence) Withholds(_ rules.Key, alert *rules.Alert, _ verdict.TargetID) bool {
	return s.Matches(alert.Labels)
}

func (oneSilence) TakeAffected() map[rules.Key]bool { return nil }

func (f *fixture) silence(matchers ...silence.Matcher) {
	filter, err := silence.Compile(matchers)
	if err != nil {
		f.Fatal(err)
	}
	f.e.Silences = oneSilence{filter}
}

func TestAnAlertThatWasNeverDeliveredCoversNoOther(t *testing.T) {
	for _, row := range []struct {
		silenced, uncovered string
		fault               func(*fixture)
	}{
		{rules.NodeLost, "+CoordinatorUnreachable +FailoverWaiting +NodeLost", (*fixture).loseMachine},
		{rules.NodePartitioned, "+NodeLost +NodePartitioned", func(f *fixture) { f.setPartitioned("n2", true) }},
		{rules.NodePartitioned, "+NodeNetworkBlocked +NodePartitioned", func(f *fixture) {
			f.control.Store(&split)
			f.setBlocked("n2", spec.VerdictReady, true)
		}},
		{rules.PodCrashLooping, "+PodCrashLooping +WorkloadUnavailable", func(f *fixture) { f.setPod("web-1", "n1", crashing) }},
		{rules.ProbeErrored, "+ProbeErrored +WorkloadUnavailable", func(f *fixture) { f.setPod("web-1", "n1", badReadiness) }},
		{rules.WorkloadUnavailable, "+DaemonSetPodNotReady +WorkloadUnavailable", func(f *fixture) {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &unready})
		}},
		{rules.RolloutStuck, "+PodCrashLooping +RolloutStuck", func(f *fixture) {
			f.setNewPod(crashing)
			f.exceedDeadline(1)
		}},
	} {
		inCluster(t, row.silenced, func(f *fixture) {
			f.silence(silence.Matcher{Name: "alertname", MatchType: silence.Equal, Value: row.silenced})
			row.fault(f)
			f.expect(2*someMinutes, row.uncovered)
		})
	}
	inCluster(t, "a store that accepts no writes", func(f *fixture) {
		f.silence(silence.Matcher{Name: "severity", MatchType: silence.Equal, Value: rules.Critical})
		problemFault(almostFull, readOnly)(f, true)
		f.expect(someMinutes, "+StoreAlmostFull +StoreAlmostFull")
	})
}

func TestTheSilencesForNodesAndWorkloadsMatchTheirAlerts(t *testing.T) {
	inCluster(t, "a lost machine", func(f *fixture) {
		f.silence(silence.ForNode("n1")...)
		f.loseMachine()
		f.run(someMinutes)
		node := f.e.Silences
		f.silence(silence.ForWorkload(spec.KindDeployment, spec.ObjectName{Namespace: "default", Name: "web"})...)
		for key, alert := range f.e.Firing {
			isOfNode := len(node.Matching(alert.Labels)) > 0 || len(alert.Nodes) == 1
			if isOfNode == (len(f.e.Silences.Matching(alert.Labels)) > 0) {
				f.Errorf("%s must belong to either the node or the workload: %+v", key.Name, alert)
			}
		}
	})
	inCluster(t, "several blocked nodes", func(f *fixture) {
		f.silence(silence.ForNode("n1")...)
		f.setBlocked("n1", spec.VerdictReady, true)
		f.expect(2*time.Minute, "+NodeNetworkBlocked", "blocked for node n1")
		f.setBlocked("n2", spec.VerdictReady, true)
		f.expect(2*time.Minute, "+NodeNetworkBlocked", "blocked for node n2")
	})
}
