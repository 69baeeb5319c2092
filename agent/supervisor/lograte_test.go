package supervisor

import (
	"testing"
	"time"
)

func TestLogRateAppliesAfterABurst(t *testing.T) {
	var b budget
	now := time.Unix(1e9, 0)
	for range 2 {
		if pause := b.charge(now, LogBurst); pause > 0 {
			t.Errorf("the burst causes a pause of %v", pause)
		}
		for range 10 {
			pause := b.charge(now, LogRate/4)
			if pause != time.Second/4 {
				t.Fatalf("pause of %v, want 250ms", pause)
			}
			now = now.Add(pause)
		}
		now = now.Add(time.Hour) // silence earns one burst, and no more
	}
}
