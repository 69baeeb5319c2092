package membership

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[message](t, "message.json")
	storedtest.JSON[Meta](t, "meta.json")
}
