package route

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

var scriptTarget = netip.MustParseAddr("192.0.2.9")

// scriptedRoute answers packets on fake time. Its script has one letter for each hop, and the last
// letter holds for all later hops.
//
//	r  a router
//	*  a silent hop
//	2  a router that answers from its second packet on, and 3 from its third
//	!  a router that rejects the packet
//	t  a router with the target's address
//	T  the target
//	E  the socket fails
type scriptedRoute struct {
	script string
	// roundTrip is the time until a reply arrives. stall is how late the node notices a deadline.
	roundTrip, stall time.Duration

	// packets counts the packets by their TTL.
	packets [check.MaxPathHops + 1]int
	// onSharedPort is the TTL of the awaited packet with the shared port, or 0.
	onSharedPort int
	// coming has the replies that are on their way, in the order of their arrival.
	coming []comingReply
}

type comingReply struct {
	reply
	arrival time.Time
}

func (s *scriptedRoute) send(ttl int, port sourcePort) error {
	s.forget(ttl)
	if port == sharedPort {
		if s.onSharedPort != 0 {
			return errors.New("the shared port is in use")
		}
		s.onSharedPort = ttl
	}
	s.packets[ttl]++
	count := s.packets[ttl]
	answer := reply{ttl: ttl, from: routerAt(scriptTarget, ttl), roundTrip: s.roundTrip}
	letter := s.script[min(ttl, len(s.script))-1]
	answer.isFinal = letter == '!' || letter == 'T'
	switch {
	case letter == 'E':
		return errors.New("broken")
	case letter == 't', letter == 'T':
		answer.from = scriptTarget
	case letter == '*', letter == '2' && count < 2, letter == '3' && count < 3:
		return nil
	}
	s.coming = append(s.coming, comingReply{answer, time.Now().Add(s.roundTrip)})
	return nil
}

func (s *scriptedRoute) receive(ctx context.Context, deadline time.Time) ([]reply, error) {
	if len(s.coming) > 0 && !s.coming[0].arrival.After(deadline) {
		wake.Sleep(ctx, time.Until(s.coming[0].arrival))
		return []reply{s.coming[0].reply}, nil
	}
	wake.Sleep(ctx, time.Until(deadline)+s.stall)
	return nil, nil
}

func (s *scriptedRoute) forget(ttl int) {
	s.coming = slices.DeleteFunc(s.coming, func(c comingReply) bool { return c.ttl == ttl })
	if s.onSharedPort == ttl {
		s.onSharedPort = 0
	}
}

// walk returns the path, and its letters: "r" is a router, "T" the target's address, and "*" a
// silent hop.
func (s *scriptedRoute) walk(ctx context.Context) (path check.Path, letters string, err error) {
	path.Hops, path.Reached, err = walk(ctx, scriptTarget, s)
	for i, hop := range path.Hops {
		letters += map[string]string{"": "*", scriptTarget.String(): "T", routerAt(scriptTarget, i+1).String(): "r"}[hop.Address]
	}
	return path, letters, err
}

func (s *scriptedRoute) packetsFrom(ttl int) (sum int) {
	for _, count := range s.packets[ttl:] {
		sum += count
	}
	return sum
}

// withSilentEnd adds silent hops to a script, up to the highest TTL.
func withSilentEnd(script string) string {
	return script + strings.Repeat("*", check.MaxPathHops-len(script))
}

func TestWalkFindsEachHopThatAnswersWithinItsBounds(t *testing.T) {
	run := rapid.Custom(func(t *rapid.T) string {
		return strings.Repeat(rapid.SampledFrom([]string{"r", "*", "2"}).Draw(t, "letter"), rapid.IntRange(1, 29).Draw(t, "length"))
	})
	rapid.Check(t, func(t *rapid.T) {
		routers := strings.Join(rapid.SliceOfN(run, 0, 8).Draw(t, "runs"), "")
		routers = routers[:min(len(routers), check.MaxPathHops-1)]
		end := rapid.SampledFrom([]string{"T", "!", "*"}).Draw(t, "end")
		roundTrip := time.Duration(rapid.IntRange(1, 900).Draw(t, "milliseconds")) * time.Millisecond
		want := strings.NewReplacer("2", "r", "!", "r").Replace(routers + end)
		if end == "*" {
			want = withSilentEnd(want)
		}
		rapid.SyncTest(t, func(t *rapid.T) {
			s := &scriptedRoute{script: routers + end, roundTrip: roundTrip}
			path, got, err := s.walk(context.Background())
			if err != nil || got != want || path.Reached != (end == "T") || s.packetsFrom(1) > 63 {
				t.Fatalf("%s: got %s after %d packets, %+v, %v", s.script, got, s.packetsFrom(1), path, err)
			}
		})
	})
}

func TestWalkSpendsFewPacketsAndSeconds(t *testing.T) {
	for _, c := range []struct {
		script, want     string
		packets, seconds int
	}{
		{"rT", "rT", 2, 0},
		{"tT", "TT", 2, 0},
		{"r**r**T", "r**r**T", 11, 8},
		{"r***rT", "r***rT", 15, 9},
		{"r*", withSilentEnd("r"), 62, 9},
		{"*", withSilentEnd(""), 63, 9},
		{"r3*", withSilentEnd("rr"), 62, 9},
		{"r", strings.Repeat("r", 30), 30, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			s := &scriptedRoute{script: c.script, roundTrip: time.Millisecond}
			_, got, err := s.walk(t.Context())
			seconds := int(time.Since(start).Seconds())
			if err != nil || got != c.want || s.packetsFrom(1) != c.packets || seconds != c.seconds {
				t.Errorf("got %s after %d packets and %d s, %v; want %+v", got, s.packetsFrom(1), seconds, err, c)
			}
		})
	}
}

// The node stalls at the time of the second batch. The replies to the first batch then arrive, and
// their deadline passes.
func TestWalkLosesNoReplyThatArrivesDuringAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedRoute{script: "r***22T", roundTrip: 2 * lookAheadGap, stall: 2 * replyTimeout}
		if _, got, err := s.walk(t.Context()); err != nil || got != "r***rrT" {
			t.Errorf("got %s, %v", got, err)
		}
	})
}

func TestWalkThatCannotFinishHasNoHops(t *testing.T) {
	for _, script := range []string{"rE", "r***rE"} {
		synctest.Test(t, func(t *testing.T) {
			s := &scriptedRoute{script: script, roundTrip: time.Millisecond}
			if _, got, err := s.walk(t.Context()); err == nil || got != "" {
				t.Errorf("%s: got %q, %v", script, got, err)
			}
		})
	}
	// A stalled node needs longer for each packet. The time is over during the walk, or during the
	// look ahead.
	for _, timeout := range []time.Duration{30 * time.Second, 9 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			s := &scriptedRoute{script: "r***r*", roundTrip: time.Millisecond, stall: timeout - replyTimeout}
			if _, got, err := s.walk(t.Context()); !errors.Is(err, errOutOfTime) || got != "" || time.Since(start) != maxSearchTime {
				t.Errorf("with %v for a packet: got %q, %v after %v", timeout, got, err, time.Since(start))
			}
		})
	}
}
