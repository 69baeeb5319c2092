package apply

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[record](t, "mark.json")
}
