package checks

import (
	"testing"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/datadir/storedtest"
	"github.com/musterhq/muster/internal/model/check"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[clockRecord](t, "clock.json")
	storedtest.JSON[[]verdict.Gap](t, "gaps.json")
	storedtest.JSON[[]check.Month](t, "lacking.json")
}
