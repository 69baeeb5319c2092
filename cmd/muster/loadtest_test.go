package main

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestFailedCleanupIsReportedAfterInterrupt(t *testing.T) {
	left := errors.New("12 nodes are left")
	ended, end := context.WithCancel(t.Context())
	end()
	for name, c := range map[string]struct {
		ctx        context.Context
		err, after error
		printed    string
	}{
		"success":                     {t.Context(), nil, nil, ""},
		"failure":                     {t.Context(), left, left, ""}, // cli.Run prints this error
		"interrupted, cleanup failed": {ended, left, cli.ErrReported, "12 nodes are left\n"},
		"interrupted":                 {ended, context.Canceled, context.Canceled, ""},
	} {
		var stderr bytes.Buffer
		if err := cli.ReportIfInterrupted(c.ctx, &stderr, c.err); !errors.Is(err, c.after) || stderr.String() != c.printed {
			t.Errorf("%s: %v, and %q is printed", name, err, stderr.String())
		}
	}
}

func TestLoadtestScript(t *testing.T) {
	testenv.Slow(t, "runs timed load tests")
	testscript.Run(t, testscript.Params{Dir: "testdata"})
}
