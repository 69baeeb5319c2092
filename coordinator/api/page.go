package api

import (
	"encoding/base64"
	"fmt"
	"sort"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
)

// page returns one page of items and the token of the next page. The items must be sorted by key.
func page[T any](items []T, key func(*T) string, size int32, token string) ([]T, string, error) {
	return pageAt(len(items), func(i int) *T { return &items[i] }, func(*T) bool { return true }, key, size, token)
}

// pageWhere is like page but skips items that do not match. It stops scanning when the page is
// full.
func pageWhere[T any](items []*T, match func(*T) bool, key func(*T) string, size int32, token string) ([]T, string, error) {
	return pageAt(len(items), func(i int) *T { return items[i] }, match, key, size, token)
}

func pageAt[T any](
	all int, at func(int) *T, match func(*T) bool, key func(*T) string, size int32, token string,
) (page []T, next string, err error) {
	n, after, err := parsePage(size, token)
	if err != nil {
		return nil, "", err
	}
	begin := 0
	if token != "" {
		begin = sort.Search(all, func(i int) bool { return key(at(i)) > after })
	}
	for i := begin; i < all && len(page) <= n; i++ {
		if item := at(i); match(item) {
			page = append(page, *item)
		}
	}
	page, next = truncatePage(page, key, n)
	return page, next, nil
}

// parsePage validates a request's paging fields. It returns the page size and the last key of the
// previous page.
func parsePage(size int32, token string) (n int, after string, err error) {
	switch {
	case size < 0 || size > maxPage:
		return 0, "", invalid("page_size", fmt.Sprintf("%d, must be 0 to %d", size, maxPage))
	case size == 0:
		size = defaultPage
	}
	key, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return 0, "", invalid("page_token", "must be the next_page_token of an earlier response")
	}
	return int(size), string(key), nil
}

// truncatePage returns the first n items, and a token for the next page if there are more.
func truncatePage[T any](items []T, key func(*T) string, n int) (page []T, next string) {
	if len(items) <= n {
		return items, ""
	}
	return items[:n], base64.RawURLEncoding.EncodeToString([]byte(key(&items[n-1])))
}

// convertPage converts a page of items to messages, and returns them with the token of the next
// page. That token is usually the parameter next. If the messages exceed maxPageBytes, the page
// ends early and gets a new token. The first item is always included. Every paged list must use
// convertPage.
func convertPage[T any, M proto.Message](items []T, key func(*T) string, next string, convert func(i int) M) ([]M, string) {
	var page []M
	size := 0
	for i := range items {
		m := convert(i)
		size += proto.Size(m)
		if size > maxPageBytes && i > 0 {
			_, next = truncatePage(items, key, i)
			break
		}
		page = append(page, m)
	}
	return page, next
}

// sortKey joins the parts into one key. Keys sort by their first part, then by their second part,
// and so on. This works because the separator is NUL, which sorts before all valid characters.
func sortKey(parts ...string) string { return strings.Join(parts, "\x00") + "\x00" }

// timeKey returns a part of a sort key. Earlier times sort first.
func timeKey(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000000Z") }
