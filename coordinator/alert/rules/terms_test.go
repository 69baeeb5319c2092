package rules

import (
	"testing"
	"time"
)

func TestTermsFromAClockThatWasAheadKeepTheirDistances(t *testing.T) {
	for term, want := range map[time.Duration]bool{time.Minute: true, 290 * time.Second: false} {
		now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
		var terms Terms
		for range 2 {
			terms = terms.Begin(Coordinator{}, nil, now.Add(time.Hour))
			now = now.Add(term)
		}
		for range 2 {
			terms = terms.Begin(Coordinator{}, nil, now)
			now = now.Add(term + time.Minute)
		}
		if terms.Flapping != want || terms.Flaps(now.Add(termsHold)) {
			t.Errorf("terms of %v: got %+v, want flapping to be %t, and to end", term, terms, want)
		}
	}
}
