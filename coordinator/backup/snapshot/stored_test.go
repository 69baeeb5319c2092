package snapshot

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[Header](t, "header.json")
	storedtest.JSON[footer](t, "footer.json")
}
