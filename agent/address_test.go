package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

func TestNodeAddressFollowsMachineAddress(t *testing.T) {
	for name, tc := range map[string]struct {
		now, local string
		connected  bool
		want       bool
	}{
		"the machine has another address":            {"192.0.2.3", "192.0.2.33", false, true},
		"the machine has both":                       {"192.0.2.3", "198.51.100.3", true, false},
		"the coordinator is reached over loopback":   {"192.0.2.3", "127.0.0.1", false, false},
		"the coordinator is reached over IPv6":       {"192.0.2.3", "2001:db8::3", false, false},
		"an IPv6 address has changed":                {"2001:db8::3", "2001:db8::33", false, true},
		"the node is on loopback, and others aren't": {"127.0.0.1", "192.0.2.3", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got := shouldFollow(netip.MustParseAddr(tc.now), netip.MustParseAddr(tc.local), tc.connected); got != tc.want {
				t.Errorf("shouldFollow = %v, want %v", got, tc.want)
			}
		})
	}
}

func TestAddressThatWasLostBeforeTheWatchIsReported(t *testing.T) {
	t.Parallel()
	a := &address{ip: netip.MustParseAddr("203.0.113.77"), log: slog.New(slog.DiscardHandler), lost: make(chan struct{}, 1)}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), addressRecheckInterval-10*time.Second)
	defer cancel()
	running.Go(func() { a.Run(ctx) })
	if !wake.Wait(ctx, a.lost) {
		t.Error("the loss was not reported")
	}
}
