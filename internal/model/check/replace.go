package check

import (
	"slices"
	"strconv"
	"strings"
)

// likeness is one way to recognize a target after its URL has changed.
type likeness struct {
	sameHost, samePort, samePath bool
	// maySplit allows several new URLs for one old URL. The first in sorted order is then its
	// successor.
	maySplit bool
}

// likenesses are tried in this order, each on the URLs that the earlier ones have left.
var likenesses = []likeness{
	{sameHost: true, samePath: true},
	{sameHost: true, maySplit: true},
	{samePort: true, samePath: true},
	{samePath: true},
	{},
}

// group returns the URLs by the parts that must be the same.
func (l likeness) group(urls []string) map[[3]string][]string {
	groups := map[[3]string][]string{}
	for _, url := range urls {
		target, _ := ParseTarget(url) // an invalid URL has an empty host and path
		var key [3]string
		if l.sameHost {
			key[0] = strings.ToLower(target.Host)
		}
		if l.samePort {
			key[1] = strconv.Itoa(target.Port)
		}
		if l.samePath && target.URL != nil {
			key[2] = target.URL.RequestURI()
		}
		groups[key] = append(groups[key], url)
	}
	return groups
}

// Successors compares the targets of a check before and after an edit. For each removed URL, the
// result has the added URL that continues its history, or "" if there is none. No URL is the
// successor of two. The order of the arguments' items does not matter.
//
// A removed URL needs to be the only one that could have become its successor. So if an edit
// replaces two paths of a host by two other paths, both histories end. That is better than to show
// the outages of one target for another.
func Successors(before, after []string) map[string]string {
	removed := without(before, after)
	if len(removed) == 0 {
		return nil
	}
	added := without(after, before)
	successors := map[string]string{}
	for _, l := range likenesses {
		candidates := l.group(added)
		var taken []string
		for key, old := range l.group(removed) {
			next := candidates[key]
			splits := l.maySplit && len(next) > 1
			hasSuccessor := len(next) == 1 || splits
			if len(old) == 1 && hasSuccessor {
				successors[old[0]] = next[0]
				taken = append(taken, old[0], next[0])
			}
		}
		removed = without(removed, taken)
		added = without(added, taken)
	}
	for _, url := range removed {
		successors[url] = ""
	}
	return successors
}

// without returns those URLs that are not among the others, sorted.
func without(urls, others []string) []string {
	excluded := make(map[string]bool, len(others))
	for _, url := range others {
		excluded[url] = true
	}
	return slices.DeleteFunc(slices.Sorted(slices.Values(urls)), func(url string) bool { return excluded[url] })
}
