package coordinator

import (
	"testing"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
)

func TestANetworkReportIsNeitherTestedNorFailedWhileAResultIsToCome(t *testing.T) {
	for name, c := range map[string]struct {
		unavailable            string
		hasWitness, podsTested bool
		wantTested, wantFailed bool
	}{
		"no pod CIDR":        {unavailable: "this node has no pod CIDR yet"},
		"no self-test":       {unavailable: "the pod network has not been tested yet"},
		"before the witness": {hasWitness: true},
		"after the witness":  {hasWitness: true, podsTested: true, wantTested: true},
		"no witness":         {wantTested: true},
		"failed self-test":   {unavailable: "packets are dropped", hasWitness: true, wantTested: true, wantFailed: true},
	} {
		report := &agentv1.GetNetworkReportResponse{Tested: true, PodsTested: c.podsTested}
		addPodNetworkState(report, c.unavailable, c.hasWitness)
		failed := len(report.GetFailures()) > 0
		if report.GetTested() != c.wantTested || failed != c.wantFailed {
			t.Errorf("%s: the report is {%v}, want %+v", name, report, c)
		}
	}
}
