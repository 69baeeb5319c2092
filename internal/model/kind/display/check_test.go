package display

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
)

func TestAShortLatencyIsNotShownAsZero(t *testing.T) {
	for d, want := range map[time.Duration]string{0: "-", 1: "<0.1ms", 49_999: "<0.1ms", 50_000: "0.1ms"} {
		if got := Latency(durationpb.New(d)); got != want {
			t.Errorf("%v: got %s, want %s", d, got, want)
		}
	}
}
