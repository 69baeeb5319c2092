package peers

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[Roster](t, "roster.json")
}
