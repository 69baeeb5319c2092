package display

import (
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// NoticeChecks says which checks a notice selects: "all checks", "check/a,check/b", or its
// selector.
func NoticeChecks(s *musterv1.NoticeSpec) string {
	switch {
	case s.GetAllChecks():
		return "all checks"
	case len(s.GetChecks()) > 0:
		return "check/" + strings.Join(s.GetChecks(), ",check/")
	}
	return Selector(s.GetSelector())
}

// NoticeText returns the newest update of a notice, or else its message.
func NoticeText(s *musterv1.NoticeSpec) string {
	if updates := s.GetUpdates(); len(updates) > 0 {
		return updates[len(updates)-1].GetMessage()
	}
	return s.GetMessage()
}
