package problems

import "fmt"

// FullShare is the used share above which a store, a table or a range is almost full.
const FullShare = 0.8

// Limit describes a table or a range that refuses new entries when it is full.
type Limit struct {
	// Of names the entries, such as "cluster IPs". It is the subject of the problem.
	Of        string
	Used, Max int
	Remedy    string
}

// AlmostReached returns a problem for each limit of which more than FullShare is used.
func AlmostReached(limits ...Limit) (list []Problem) {
	for _, l := range limits {
		if float64(l.Used) > FullShare*float64(l.Max) {
			summary := fmt.Sprintf("the cluster uses %d of at most %d %s", l.Used, l.Max, l.Of)
			list = append(list, Problem{Name: LimitAlmostReached, Subject: l.Of, Summary: summary, Remedy: l.Remedy})
		}
	}
	return list
}
