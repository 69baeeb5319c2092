package checks

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestWhyTellsASeriesOfOutagesFromASingleOne(t *testing.T) {
	at := func(minute int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2020, 3, 1, 10, minute, 0, 0, time.Local))
	}
	outage := func(start, end *timestamppb.Timestamp, count int32) *musterv1.Outage {
		return &musterv1.Outage{StartTime: start, EndTime: end, Count: count, Duration: durationpb.New(time.Minute), Message: "refused"}
	}
	earlier := outage(at(0), at(5), 1)
	for _, tt := range []struct {
		last *musterv1.Outage
		want string
	}{
		{outage(at(20), at(29), 1), "The last outage began at 10:20:00, and counts as 60s of downtime. refused"},
		{outage(at(30), nil, 1), "The last outage began at 10:00:00, and counts as 60s of downtime. refused"},
		{outage(at(20), at(29), 4), "From 10:20:00 to 10:29:00, the target was Down 4 times, for 60s in all. refused"},
		{outage(at(20), nil, 4), "Since 10:20:00, the target was Down 4 times, for 60s in all. refused"},
	} {
		note := outageNote(&musterv1.CheckTarget{Since: at(30)}, []*musterv1.Outage{earlier, tt.last})
		if got := strings.ReplaceAll(strings.Join(note, "\n"), "2020-03-01 ", ""); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}
