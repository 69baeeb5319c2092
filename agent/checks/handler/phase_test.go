package handler

import (
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

func TestAttemptReportsItsFailedPhaseAndRedirect(t *testing.T) {
	t.Parallel()
	closed, open := "http://"+closedPort(t), "http://"+serveHTTP(t, nil, page("hello"))
	via := func(location string) string { return "http://" + serveHTTP(t, nil, redirectTo(location)) }
	for name, test := range map[string]struct {
		check      testCheck
		phase      check.FailedPhase
		redirected bool
	}{
		"success":                    {testCheck{target: open}, "", false},
		"closed port":                {testCheck{target: closed}, check.PhaseConnect, false},
		"wrong body":                 {withHTTP(open, requiring("bye")), check.PhaseExchange, false},
		"redirect to a closed port":  {testCheck{target: via(closed)}, check.PhaseConnect, true},
		"redirect to a missing name": {testCheck{target: via("http://missing.test/")}, "", true},
	} {
		if got := test.check.run(); got.FailedPhase != test.phase || got.Redirected != test.redirected {
			t.Errorf("%s: got %+v, want the phase %q and redirected %t", name, got, test.phase, test.redirected)
		}
	}
}
