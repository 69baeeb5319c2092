package failover

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestADistantNodeIsPolledButStaysReadyWhileTCPRepeatsItsRenewal(t *testing.T) {
	f := newFleet(4, 1)
	f.node("n1").RoundTrip = spec.MaxAgentRoundTrip
	f.runFor(time.Minute)
	writes := f.writes
	f.silent["n1"] = true
	if plan := f.runFor(MaxRenewalAge + 100*ms); plan.Poll["n1"] == 0 {
		t.Error("the node is polled later than a near one")
	}
	f.runFor(sec)
	if f.writes != writes {
		t.Errorf("the node is %s after two lost packets", f.node("n1").Stored)
	}
	if left := f.plan.Recheck - f.now; left > 100*ms {
		t.Errorf("the node has 100 ms left, and is judged again in %v", left)
	}
	f.runFor(200 * ms)
	f.wantState(t, "after four more round trips", spec.VerdictUnreachable, false)
}
