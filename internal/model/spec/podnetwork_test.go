package spec

import (
	"net/netip"
	"strings"
	"testing"
)

func TestOnlyATunnelWithAPublicEndGetsAWarning(t *testing.T) {
	for addresses, want := range map[string]bool{
		"":                                  false,
		"203.0.113.1":                       false,
		"203.0.113.1 203.0.113.1":           false,
		"10.0.0.1 172.16.0.1 192.168.0.1":   false,
		"100.64.0.1 169.254.0.1 198.18.0.1": false,
		"203.0.113.1 203.0.113.2":           true,
		"10.0.0.1 100.128.0.1":              true,
	} {
		var nodes []netip.Addr
		for text := range strings.FieldsSeq(addresses) {
			nodes = append(nodes, netip.MustParseAddr(text))
		}
		if got := PublicTunnelWarning(nodes); (got != "") != want {
			t.Errorf("%s: got %q", addresses, got)
		}
	}
}
