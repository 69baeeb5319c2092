package netdump

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"
)

// vishvananda/netlink 1.3 does not retry when the kernel marks a listing as interrupted
// (NLM_F_DUMP_INTR).
func TestAnInterruptedListingIsRepeatedButNotForEver(t *testing.T) {
	for interruptions, want := range map[int]error{0: nil, 3: nil, 1000: netlink.ErrDumpInterrupted} {
		calls := 0
		_, err := Complete(func() (int, error) {
			calls++
			if calls <= interruptions {
				return 0, netlink.ErrDumpInterrupted
			}
			return calls, nil
		})
		if !errors.Is(err, want) {
			t.Errorf("after %d interruptions: %v, want %v", interruptions, err, want)
		}
	}
}
