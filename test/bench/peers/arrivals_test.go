package peers

import (
	"net/netip"
	"testing"
	"time"

	"github.com/musterhq/muster/loadtest/probes"
)

func TestTargetCountsTheAttemptsThatAScheduleOmits(t *testing.T) {
	for name, c := range map[string]struct {
		seconds []int64
		want    gaps
	}{
		"on time":               {[]int64{3, 13, 23, 33}, gaps{10 * time.Second, 0}},
		"late":                  {[]int64{3, 17, 23, 33}, gaps{14 * time.Second, 0}},
		"late and then skipped": {[]int64{4, 23, 33}, gaps{19 * time.Second, 1}},
		"started late":          {[]int64{19, 29, 39}, gaps{19 * time.Second, 1}},
		"stopped":               {[]int64{3, 13}, gaps{27 * time.Second, 2}},
		"never probed":          {nil, gaps{40 * time.Second, 3}},
	} {
		a := &arrivals{targets: 2, period: 10 * time.Second, latest: map[netip.Addr]time.Time{}}
		for second := int64(0); second < 40; second += 10 { // the other target is always on time
			a.add(probes.BaseAddress, time.Unix(second, 0))
		}
		for _, second := range c.seconds {
			a.add(probes.BaseAddress.Next(), time.Unix(second, 0))
		}
		if _, got := a.summary(time.Unix(40, 0)); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
