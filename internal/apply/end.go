package apply

import (
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
)

// EndOf returns when a silence or a notice ends. It returns the zero time if there is no fixed end,
// and also for other kinds and for nil.
func EndOf(object kind.Message) time.Time {
	switch object := object.(type) {
	case *musterv1.Silence:
		if end := object.GetSpec().GetEndTime(); end != nil {
			return end.AsTime()
		}
	case *musterv1.Notice:
		s := object.GetSpec()
		if s.GetEndTime() != nil {
			return s.GetEndTime().AsTime()
		}
		if hasEnd(s) {
			return s.GetStartTime().AsTime().Add(s.GetDuration().AsDuration()).Truncate(time.Second)
		}
	}
	return time.Time{}
}

// HasRoom reports whether the cluster has room for a new notice that has ended. Pages show past
// notices, so the coordinator keeps them. In a full namespace, it deletes the one that ended first.
func HasRoom(ended *musterv1.Notice, stored []*musterv1.Notice) bool {
	count := 0
	for _, other := range stored {
		if other.GetMeta().GetNamespace() != ended.GetMeta().GetNamespace() {
			continue
		}
		if end := EndOf(other); !end.IsZero() && end.Before(EndOf(ended)) {
			return true
		}
		count++
	}
	return count < check.MaxNotices
}
