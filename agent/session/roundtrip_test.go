package session

import (
	"testing"
	"time"
)

func TestRenewalsReportTheirRoundTrip(t *testing.T) {
	withSession(t, nil, func(w *world) {
		time.Sleep(5 * renewEvery)
		w.mu.Lock()
		defer w.mu.Unlock()
		if got := w.renewals[0].GetRoundTrip(); got != nil {
			t.Errorf("the first renewal reports %v", got)
		}
		if got := w.renewals[len(w.renewals)-1].GetRoundTrip(); got == nil || got.AsDuration() >= renewEvery/2 {
			t.Errorf("a later renewal reports %v", got)
		}
	})
}
