package telemetry

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
)

func TestHungCheckDoesNotFailOtherChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h Health
		h.Check("store", func(context.Context) error {
			<-t.Context().Done()
			return nil
		})
		want := []string{"[-]store: no answer within 2s"}
		for i := range 20 {
			name := strconv.Itoa(i)
			h.Check(name, func(context.Context) error { return nil })
			want = append(want, "[+]"+name+" ok")
		}
		if ok, got := h.Ready(t.Context()); ok || !slices.Equal(got, want) {
			t.Errorf("ready %v with %q, want false with %q", ok, got, want)
		}
	})
}
