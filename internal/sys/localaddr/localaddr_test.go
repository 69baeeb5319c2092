package localaddr

import (
	"errors"
	"net/netip"
	"testing"
)

func TestChoosesUniqueGlobalAddress(t *testing.T) {
	for name, tc := range map[string]struct {
		all  []string
		want string
	}{
		"one besides loopback": {[]string{"127.0.0.1", "::1", "192.0.2.7", "fe80::1"}, "192.0.2.7"},
		"IPv4 before IPv6":     {[]string{"192.0.2.7", "2001:db8::7"}, "192.0.2.7"},
		"IPv6 alone":           {[]string{"127.0.0.1", "2001:db8::7", "fe80::1"}, "2001:db8::7"},
		"several":              {[]string{"192.0.2.7", "198.51.100.7"}, ""},
		"loopback alone":       {[]string{"127.0.0.1", "127.0.0.2", "::1"}, ""},
		"link-local alone":     {[]string{"169.254.3.4"}, ""},
		"none":                 {nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var all []netip.Addr
			for _, a := range tc.all {
				all = append(all, netip.MustParseAddr(a))
			}
			switch got, err := uniqueAddress(all); {
			case tc.want == "" && !errors.Is(err, ErrNoUniqueAddress):
				t.Errorf("got %v, %v, want ErrNoUniqueAddress", got, err)
			case tc.want != "" && (err != nil || got.String() != tc.want):
				t.Errorf("got %v, %v, want %s", got, err, tc.want)
			}
		})
	}
}

func TestFindsAddressesOfThisMachine(t *testing.T) {
	if assigned, connected := State(netip.MustParseAddr("127.0.0.1")); !assigned || !connected {
		t.Errorf("127.0.0.1: assigned %v, connected %v", assigned, connected)
	}
	if assigned, connected := State(netip.MustParseAddr("192.0.2.7")); assigned || connected {
		t.Errorf("192.0.2.7: assigned %v, connected %v", assigned, connected)
	}
}
