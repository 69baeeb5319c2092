package checks

import (
	"testing"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[clockRecord](t, "clock.json")
	storedtest.JSON[[]uptime.Gap](t, "gaps.json")
	storedtest.JSON[[]uint64](t, "groups.json")
	storedtest.JSON[[]check.Month](t, "lacking.json")
}

func TestStoredKeysAreUnchanged(t *testing.T) {
	name := spec.ObjectName{Namespace: "shop", Name: "web"}
	for want, key := range map[string]store.Key{
		"checkstate/shop/web.d2aed492f79a8b68": recordKey(verdict.TargetID{Check: name, URL: "http://shop.test/"}),
		"checkstate/shop/web.10510daeba3f8132": recordKey(verdict.TargetID{Check: name, URL: "http://shop.test/", Node: "n1"}),
		"checkseries/shop/web":                 archiveKey(name),
		"checkseries/7":                        frameKey(7),
	} {
		if key.String() != want {
			t.Errorf("got %s, want %s", key, want)
		}
	}
}
