package checks

import (
	"testing"

	"github.com/musterhq/muster/coordinator/checks/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[clockRecord](t, "clock.json")
	storedtest.JSON[[]uptime.Gap](t, "gaps.json")
	storedtest.JSON[[]check.Month](t, "lacking.json")
}
