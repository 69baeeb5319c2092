package handler

import (
	"context"
	"io"
	"regexp"
	"strings"
	"time"
)

const (
	// judgeTime is how long the assertions may run after the timeout, so that a response in the last moment is still judged.
	judgeTime = 500 * time.Millisecond
	// turn is how long a pattern runs before it lets others run. The first turn needs no place in Handlers.judges, so cheap patterns
	// never wait for expensive ones.
	turn = 2 * time.Millisecond
)

func compilePatterns(patterns []string) (compiled []*regexp.Regexp, err error) {
	compiled = make([]*regexp.Regexp, len(patterns))
	for i := 0; i < len(patterns) && err == nil; i++ {
		compiled[i], err = regexp.Compile(patterns[i])
	}
	return compiled, err
}

// match reports whether the pattern matches the text. One pattern can take seconds for a MiB, so match takes turns with other attempts.
// It gives up when the attempt's time is over.
func (a *attempt) match(re *regexp.Regexp, text string) bool {
	prefix, _ := re.LiteralPrefix()
	first := strings.Index(text, prefix) // much faster than MatchReader
	if first < 0 || prefix == re.String() {
		return first >= 0
	}
	// No match begins earlier. The byte before the prefix stays, so that ^ does not match there.
	r := &turnReader{Reader: strings.NewReader(text[max(0, first-1):]), attempt: a, turnEnd: time.Now().Add(turn)}
	defer func() { a.judges.Release(r.places) }()
	return a.mayJudge() && re.MatchReader(r)
}

// mayJudge reports whether there is time for more assertions. If not, the attempt is errored.
func (a *attempt) mayJudge() bool {
	a.overrun = time.Since(a.result.Time) > a.spec.Timeout+judgeTime || a.parent.Err() != nil
	return !a.overrun
}

// turnReader pauses a running pattern, which package regexp can't do itself.
type turnReader struct {
	*strings.Reader
	*attempt
	turnEnd time.Time
	// places is 1 while the reader has a place in Handlers.judges, and otherwise 0.
	places int64
}

func (r *turnReader) ReadRune() (rune, int, error) {
	if r.Len()%256 < 4 && time.Now().After(r.turnEnd) { // the clock costs more than a character, which has at most 4 bytes
		r.judges.Release(r.places)
		_ = r.judges.Acquire(context.Background(), 1) // it serves the callers in order, and their turns are short
		r.places = 1
		r.turnEnd = time.Now().Add(turn)
		if !r.mayJudge() {
			return 0, 0, io.EOF
		}
	}
	return r.Reader.ReadRune()
}
