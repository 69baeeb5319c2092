package servicenet

import (
	"net/netip"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
)

func TestCheckRefusesUnusableNetworks(t *testing.T) {
	for cidr, ok := range map[string]bool{
		Default: true, "10.96.0.0/12": true, ChooseCIDR("c1", true, &store.View{}).String(): true,
		"10.64.0.0/12": false, "10.77.3.0/24": false, "10.96.0.1/16": false, "10.96.0.0/31": false, "127.77.0.0/16": false, "fd00::/16": false,
	} {
		if err := Check(netip.MustParsePrefix(cidr), netip.MustParsePrefix("10.77.0.0/16")); (err == nil) != ok {
			t.Errorf("%s: %v", cidr, err)
		}
	}
}
