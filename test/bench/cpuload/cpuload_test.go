package cpuload

import "testing"

func TestUtilizationIsAFraction(t *testing.T) {
	busy, err := Track()
	if err != nil {
		t.Fatal(err)
	}
	if used, err := busy(); err != nil || used < 0 || used > 1 {
		t.Errorf("utilization %v, %v", used, err)
	}
}
