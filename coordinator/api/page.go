package api

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"iter"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/ordered"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// maxPageTargets limits the work for a page of checks, which could otherwise read all targets of a
// full cluster.
const maxPageTargets = 20_000

// paging has the validated paging fields of a request.
type paging struct {
	size int
	// after is the last key of the previous page, or "". A token is just that key, so it stays
	// valid after any write, and with another leader.
	after string
}

func parsePaging(size int32, token string) (paging, error) {
	if size < 0 || size > maxPage {
		return paging{}, invalid("page_size", fmt.Sprintf("%d, must be 0 to %d", size, maxPage))
	}
	key, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return paging{}, invalid("page_token", "must be the next_page_token of an earlier response")
	}
	return paging{size: cmp.Or(int(size), defaultPage), after: string(key)}, nil
}

// remaining returns the keys after the previous page that have these first parts; see
// ordered.Prefix.
func (p paging) remaining(parts ...string) ordered.Range {
	return ordered.Range{Prefix: ordered.Prefix(parts...), After: p.after}
}

// page converts the first items to messages, and returns them with the token of the next page. The
// items must be those that match the request and follow p.after, in order. If the messages exceed
// maxPageBytes or reach maxPageTargets, the page ends early, but it always has the first item.
func page[T any, M proto.Message](p paging, items iter.Seq2[string, T], convert func(T) M) (messages []M, next string) {
	last := ""
	bytes := 0
	targets := 0
	for key, item := range items {
		if len(messages) == p.size || targets >= maxPageTargets {
			return messages, tokenAfter(last)
		}
		message := convert(item)
		bytes += proto.Size(message)
		if bytes > maxPageBytes && len(messages) > 0 {
			return messages, tokenAfter(last)
		}
		messages = append(messages, message)
		targets += summedTargets(message)
		last = key
	}
	return messages, ""
}

// summedTargets returns the number of targets that were read to build a message about a check.
func summedTargets(message proto.Message) int {
	switch m := message.(type) {
	case *musterv1.Check:
		s := m.GetStatus()
		return int(s.GetUp() + s.GetWarning() + s.GetDown() + s.GetUnknown())
	case *musterv1.CheckReport:
		return int(m.GetTargets())
	}
	return 0
}

func tokenAfter(key string) string { return base64.RawURLEncoding.EncodeToString([]byte(key)) }

// timeKey returns a part of a sort key. Earlier times sort first.
func timeKey(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000000Z") }

// newestFirst returns a part of a sort key. The zero time comes before all others.
func newestFirst(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return fmt.Sprintf("%016x", math.MaxInt64-t.UnixNano())
}
