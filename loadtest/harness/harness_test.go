package harness

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func TestFirstErrorCancelsLaterParallelCalls(t *testing.T) {
	failure := errors.New("no luck")
	var canceled []bool
	err := Parallel(t.Context(), 1, 3, func(ctx context.Context, i int) error {
		canceled = append(canceled, ctx.Err() != nil)
		if i == 1 {
			return failure
		}
		return ctx.Err()
	})
	if !errors.Is(err, failure) || !slices.Equal(canceled, []bool{false, false, true}) {
		t.Errorf("%v, canceled %v; want the failure, and only the last call canceled", err, canceled)
	}
}
