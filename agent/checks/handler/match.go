package handler

import (
	"context"
	"io"
	"regexp"
	"strings"
	"time"
)

const (
	// judgeTime is how long the assertions may run after the timeout, so that a response in the
	// last moment is still judged.
	judgeTime = 500 * time.Millisecond
	// turn is the time slice of a regular expression: after this time, it lets the expressions of
	// other attempts run. The first slice runs without the semaphore Handlers.judges, so fast
	// expressions never wait for slow ones.
	turn = 2 * time.Millisecond
)

// isAnchored reports whether a pattern begins with an anchor, which may follow flags.
func isAnchored(pattern string) bool {
	if strings.HasPrefix(pattern, "(?") {
		pattern = strings.TrimPrefix(strings.TrimLeft(pattern[2:], "imsU"), ")")
	}
	return strings.HasPrefix(pattern, "^") || strings.HasPrefix(pattern, `\A`)
}

func compilePatterns(patterns []string) (compiled []*regexp.Regexp, err error) {
	compiled = make([]*regexp.Regexp, len(patterns))
	for i := 0; i < len(patterns) && err == nil; i++ {
		compiled[i], err = regexp.Compile(patterns[i])
	}
	return compiled, err
}

// match reports whether the pattern matches the text.
func (a *attempt) match(re *regexp.Regexp, text string) bool {
	at, _ := a.find(re, text)
	return at != nil
}

// find returns the start and end of the first match, or nil. isFinal means that the search has
// stopped before the end of the text, so more text would not change the result.
//
// One pattern can take seconds for a MiB, so find takes turns with other attempts. It gives up when
// the attempt's time is over.
func (a *attempt) find(re *regexp.Regexp, text string) (at []int, isFinal bool) {
	return a.search(re, text, (*regexp.Regexp).FindReaderIndex)
}

// search is like find, with a choice of the method that searches. FindReaderSubmatchIndex also
// returns the positions of the groups.
func (a *attempt) search(re *regexp.Regexp, text string, method func(*regexp.Regexp, io.RuneReader) []int) (at []int, isFinal bool) {
	prefix, _ := re.LiteralPrefix()
	// Fast path: look for the pattern's literal prefix first. strings.Index is much faster than
	// FindReaderIndex.
	first := strings.Index(text, prefix)
	switch {
	case isAnchored(re.String()):
		first = 0
	case first < 0:
		return nil, false
	case prefix == re.String():
		return []int{first, first + len(prefix)}, false
	}
	// No match can begin before the prefix, so skip the text before it. Keep the last byte of that
	// text. Otherwise the prefix would be at the start of the input, and a ^ in the pattern would
	// wrongly match there.
	skipped := max(0, first-1)
	r := &turnReader{Reader: strings.NewReader(text[skipped:]), attempt: a, turnEnd: time.Now().Add(turn)}
	defer func() { a.judges.Release(r.places) }()
	if a.mayJudge() {
		at = method(re, r)
	}
	for i := range at {
		// A group outside of the match has the position -1.
		if at[i] >= 0 {
			at[i] += skipped
		}
	}
	return at, r.Len() > 0
}

// mayJudge reports whether there is time for more assertions. If not, it sets a.overrun, which
// gives the attempt the outcome "errored".
func (a *attempt) mayJudge() bool {
	a.overrun = time.Since(a.result.Time) > a.spec.Timeout+judgeTime || a.parent.Err() != nil
	return !a.overrun
}

// turnReader supplies the text to a running regular expression. Package regexp can't pause or stop
// a search, so the reader does that: it blocks or returns io.EOF at the end of a time slice.
type turnReader struct {
	*strings.Reader
	*attempt
	turnEnd time.Time
	// places is 1 while the reader has acquired the semaphore Handlers.judges, and otherwise 0.
	places int64
}

func (r *turnReader) ReadRune() (rune, int, error) {
	// Reading the clock costs more than matching a character, so read the clock only about every
	// 256 bytes. The test is "< 4" and not "== 0", because a character has up to 4 bytes, so
	// r.Len() may jump over a multiple of 256.
	if r.Len()%256 < 4 && time.Now().After(r.turnEnd) {
		r.judges.Release(r.places)
		// The wait needs no limit, because the semaphore serves its callers in order, and their
		// turns are short.
		_ = r.judges.Acquire(context.Background(), 1)
		r.places = 1
		r.turnEnd = time.Now().Add(turn)
		if !r.mayJudge() {
			return 0, 0, io.EOF
		}
	}
	return r.Reader.ReadRune()
}
