package coordinator

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

func TestARangeWarnsBeforeItIsUsedUp(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		// The ranges have room for 8 nodes and 6 Services.
		pods, services := netip.MustParsePrefix("10.77.0.0/21"), netip.MustParsePrefix("10.96.0.0/29")
		for n := 1; n <= 7; n++ {
			name := fmt.Sprint("n", n)
			network := &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix(fmt.Sprintf("10.77.%d.0/24", n))}
			_, err := c.store.Commit(c.t.Context(), store.Txn{Then: []store.Write{
				{Key: store.Key{Family: store.NodeNetworks, Name: name}, Value: network},
				{Key: store.Key{Family: store.Services, Namespace: "default", Name: name}, Value: &spec.Service{}},
			}})
			c.must(err)
			got := fmt.Sprint(rangeProblems(c.cache.View(), pods, services))
			if strings.Contains(got, "8 pod ranges") != (n >= 7) || strings.Contains(got, "6 cluster IPs") != (n >= 5) {
				c.t.Errorf("with %d of each, got %s", n, got)
			}
		}
	})
}

func TestADiskIsAlmostFullBelow512MiBAndAFifth(t *testing.T) {
	for _, disk := range []struct {
		sizeMiB, freeMiB int64
		want             int
	}{{100_000, 512, 0}, {100_000, 511, 1}, {1000, 201, 0}, {1000, 199, 1}, {1000, 0, 1}, {0, 0, 0}} {
		got := spaceProblems("m1", datadir.Space{Bytes: disk.sizeMiB << 20, FreeBytes: disk.freeMiB << 20})
		if len(got) != disk.want {
			t.Errorf("%+v: got %v", disk, got)
		}
		for _, p := range got {
			if p.Name != problems.DiskAlmostFull || p.Coordinator != "m1" || !strings.Contains(p.Summary, fmt.Sprintf(" %d MiB", disk.freeMiB)) {
				t.Errorf("%+v: got %+v", disk, p)
			}
		}
	}
}
