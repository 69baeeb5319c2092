package leader

import (
	"testing"

	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[departure.Record](t, "departure.json")
	storedtest.JSON[podnet.Freed](t, "freedcidrs.json")
}
