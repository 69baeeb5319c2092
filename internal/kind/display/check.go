package display

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wire"
)

// CheckVerdict returns "Up", "Warning", "Down" or "Unknown".
func CheckVerdict(v musterv1.CheckVerdict) string { return cmp.Or(wire.Text(v), "Unknown") }

// CheckReason returns a text such as "Status: got 503, want 2xx". Without a reason, it returns only the message.
func CheckReason(reason musterv1.CheckReason, message string) string {
	if reason == musterv1.CheckReason_CHECK_REASON_UNSPECIFIED {
		return OneLine(message)
	}
	return wire.Text(reason) + ": " + OneLine(message)
}

// CountVotes returns how many of a target's nodes have one of the votes.
func CountVotes(t *musterv1.CheckTarget, votes ...musterv1.Vote) (n int) {
	for _, v := range t.GetVotes() {
		if slices.Contains(votes, v.GetVote()) {
			n++
		}
	}
	return n
}

// Latency formats d as "0.4ms", "41ms" or "1.25s". It returns "-" if d is unset or zero.
func Latency(d *durationpb.Duration) string {
	switch ms := d.AsDuration().Seconds() * 1000; {
	case ms <= 0:
		return "-"
	case ms < 10:
		return fmt.Sprintf("%.1fms", ms)
	case ms < 1000:
		return fmt.Sprintf("%.0fms", ms)
	}
	return ShortDuration(d.AsDuration()).String()
}

// Uptime formats a share as a percentage, or returns "-" for nil. It rounds down, so that 100% means no outage.
func Uptime(share *float64) string {
	if share == nil {
		return "-"
	}
	return fmt.Sprint(math.Floor(*share*1e4)/100, "%")
}

// DaysLeft returns the whole days until a certificate expires, such as "63d". It returns "-" for nil.
func DaysLeft(expiry *timestamppb.Timestamp) string {
	if expiry == nil {
		return "-"
	}
	return fmt.Sprint(math.Floor(time.Until(expiry.AsTime()).Hours()/24), "d")
}
