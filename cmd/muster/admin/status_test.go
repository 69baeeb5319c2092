package admin

import (
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestStatusSaysThatAChangeOfThePodNetworkWaitsForAnOldLeader(t *testing.T) {
	for _, c := range []struct {
		leader, follower, mode string
		waits                  bool
	}{
		{"0.1.0", "0.2.0", "", true},
		{"0.1.0+a", "0.1.0+b", "", true},
		{"0.1.0+b", "0.1.0+a", "direct", false},
		{"0.1.0", "0.1.0", "", false},
		{"0.1.0", "", "", false},
		{"0.2.0", "0.1.0", "", false},
	} {
		var out strings.Builder
		s := &musterv1.GetStatusResponse{Version: c.leader, PodNetwork: c.mode, Coordinators: []*musterv1.Coordinator{{Version: c.follower}}}
		if err := printStatus(&out, "", s, false, silenceCounts{}); err != nil || strings.Contains(out.String(), "waits") != c.waits {
			t.Errorf("%+v: error %v, output:\n%s", c, err, &out)
		}
	}
}
