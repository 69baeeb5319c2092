package history

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	probe := spec.ProbeID{PodUID: "uid", Container: "main", Kind: spec.Startup}
	attempt := spec.Attempt{
		Start: time.Unix(1772600000, 5), Outcome: spec.OutcomeErrored, Result: spec.ResultFailure, HTTPStatus: 503,
		Duration: time.Second, CPU: 2 * time.Millisecond, Lag: 3 * time.Millisecond, Instance: "instance", Output: "output",
	}
	f := openTestFile(t, filepath.Join(t.TempDir(), "history"), nil)
	f.Add(probe, &attempt)
	storedtest.Equal(t, "history.bin", f.data[:pageBytes+blockHead+f.used])

	attempt.Answer = "answer"
	storedtest.Complete(t, []any{probe, attempt})
	before := f.used
	f.Add(probe, &attempt)
	storedtest.Equal(t, "answer.bin", f.block(0)[blockHead+before:blockHead+f.used])
}
