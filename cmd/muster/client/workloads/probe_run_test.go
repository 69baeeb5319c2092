package workloads

import "testing"

func TestParseProbeHost(t *testing.T) {
	for address, want := range map[string]struct {
		host string
		here bool
	}{
		"127.0.0.1": {"127.0.0.1", true}, "127.9.9.9": {"127.9.9.9", true}, "::1": {"::1", true}, "[::1]": {"::1", true},
		"localhost": {"localhost", true}, "10.0.0.1": {"10.0.0.1", false}, "Web.example.org": {"Web.example.org", false},
	} {
		host, here, err := parseProbeHost(address)
		if err != nil || host != want.host || here != want.here {
			t.Errorf("%s: %s, local %v, %v; want %+v", address, host, here, err, want)
		}
	}
}
