package datadir

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[marker](t, "marker.json")
	storedtest.JSON[Addresses](t, "addresses.json")
}
