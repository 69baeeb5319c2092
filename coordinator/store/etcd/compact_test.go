package etcd

import (
	"fmt"
	"testing"
)

func TestOnlyALargeOrChangedStoreIsCompacted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		writes, bytes int
		want          bool
	}{
		"an hour of latencies": {13, 200, false},
		"many writes":          {minCompactRevisions, 200, true},
		"large writes":         {3, 500_000, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t, t.TempDir(), minQuota)
			for i := range c.writes {
				putBlob(t, s, fmt.Sprint(i), c.bytes)
			}
			settleSize(s)
			records := s.server.Server.KV()
			if err := s.compactIfWorthwhile(t.Context(), records.Rev()); err != nil {
				t.Fatal(err)
			}
			if got := records.FirstRev() == records.Rev(); got != c.want {
				t.Errorf("compacted: got %v, want %v", got, c.want)
			}
		})
	}
}
