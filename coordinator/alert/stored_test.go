package alert

import (
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[stored](t, "alert.json")
	storedtest.JSON[map[string]*spec.Blob](t, "file.json")
}
