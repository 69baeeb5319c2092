package dnscache

import (
	"net/netip"
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[map[string][]netip.Addr](t, "addresses.json")
}
