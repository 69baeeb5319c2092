package checks

import (
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestAnUnknownCheckHasAnOutageOnlyIfItFails(t *testing.T) {
	for reason, want := range map[musterv1.CheckReason]bool{
		musterv1.CheckReason_CHECK_REASON_UNCONFIRMED: true,
		musterv1.CheckReason_CHECK_REASON_DEPENDENCY:  true,
		musterv1.CheckReason_CHECK_REASON_NO_NODES:    false,
	} {
		if got := outageOf(&musterv1.CheckStatus{Unknown: 1, Reason: reason}); (got != "") != want {
			t.Errorf("%v: got %q", reason, got)
		}
	}
}
