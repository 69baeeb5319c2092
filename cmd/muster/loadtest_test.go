package main

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/musterhq/muster/cmd/muster/cli"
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
		"ended, and things left": {ended, left, cli.ErrReported, "12 nodes are left\n"},
		"ended":                  {ended, context.Canceled, context.Canceled, ""},
	} {
		var stderr bytes.Buffer
		if err := cli.ReportIfInterrupted(c.ctx, &stderr, c.err); !errors.Is(err, c.after) || stderr.String() != c.told {
			t.Errorf("%s: %v, and %q is told", name, err, stderr.String())
		}
	}
}

func TestLoadtestScript(t *testing.T) { testscript.Run(t, testscript.Params{Dir: "testdata"}) }
