package client

import (
	"bytes"
	"context"
	"errors"
	"testing"
)

func TestWhatALoadTestLeavesBehindIsToldAlsoAfterCtrlC(t *testing.T) {
	left := errors.New("12 nodes are left")
	ended, end := context.WithCancel(t.Context())
	end()
	for name, c := range map[string]struct {
		ctx        context.Context
		err, after error
		told       string
	}{
		"all went well":          {t.Context(), nil, nil, ""},
		"it failed by itself":    {t.Context(), left, left, ""}, // whoever called it tells
		"ended, and things left": {ended, left, errReported, "loadtest fleet: 12 nodes are left\n"},
		"ended":                  {ended, context.Canceled, context.Canceled, ""},
	} {
		var stderr bytes.Buffer
		o := &options{world: World{Stderr: &stderr}}
		if err := o.tested(c.ctx, "fleet", c.err); !errors.Is(err, c.after) || stderr.String() != c.told {
			t.Errorf("%s: %v, and %q is told", name, err, stderr.String())
		}
	}
}
