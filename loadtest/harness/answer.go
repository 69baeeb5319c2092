package harness

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/musterhq/muster/internal/excerpt"
)

// Answer is the part of each load test's result that says how much this machine carries.
type Answer struct {
	// Summary is one sentence. It gives the size that the machine carries, or the reason why the
	// run does not show it.
	Summary string `json:"summary"`
	// Invalid is true if the run was starved of CPU time. Its figures then allow no conclusion
	// about muster.
	Invalid bool `json:"invalid"`
	// UnexpectedFailures counts the attempts that failed although no flag asked for it.
	UnexpectedFailures int64 `json:"unexpected_failures"`
	// FailureCause describes these failures. It is empty if there are none.
	FailureCause string `json:"failure_cause"`
	// Carried is true if the run shows that the machine carries the size in Summary.
	Carried bool `json:"-"`
}

// Finding is what a test concludes from its own figures. Sentence has no final period.
type Finding struct {
	Sentence string
	Carried  bool
}

// NewAnswer returns the finding, unless starvation or failed attempts make it worthless. The unit
// is what the test counts, such as "probes". The starvation is a clause such as that of
// CPUSupply.Starvation, or empty.
func NewAnswer(unit string, f Finding, starvation string, failed Failures) Answer {
	a := Answer{Invalid: starvation != "", UnexpectedFailures: failed.Count, FailureCause: failed.text()}
	question := "how many " + unit + " this machine carries"
	switch {
	case a.Invalid && failed.Count > 0:
		a.Summary = fmt.Sprintf("This run is invalid and does not show %s: %s, and %v.", question, starvation, a.Err())
	case a.Invalid:
		a.Summary = fmt.Sprintf("This run is invalid and does not show %s: %s.", question, starvation)
	case failed.Count > 0:
		a.Summary = fmt.Sprintf("This run does not show %s, because %v.", question, a.Err())
	default:
		a.Summary = f.Sentence + "."
		a.Carried = f.Carried
	}
	return a
}

// Headline returns the sentence with which a report begins.
func (a *Answer) Headline() string { return a.Summary }

// Err returns an error with the cause if attempts have failed although no flag asked for it.
func (a *Answer) Err() error {
	if a.UnexpectedFailures == 0 {
		return nil
	}
	return fmt.Errorf("%s failed: %s", Count(a.UnexpectedFailures, "attempt"), a.FailureCause)
}

const (
	// maxCauses limits the distinct causes that Failures keeps, so that they fit into a sentence.
	maxCauses = 3
	// maxCauseLength limits the text of a cause, in bytes. The text may come from a target.
	maxCauseLength = 200
)

// Failures counts failed attempts, and keeps their first causes. The zero value is empty.
type Failures struct {
	Count  int64
	Causes []Cause
}

// Cause is the message of a failed attempt. Count includes the attempts whose messages differ only
// in numbers, such as addresses.
type Cause struct {
	Message string
	Count   int64
}

// Add counts n attempts that failed with the message.
func (f *Failures) Add(message string, n int64) {
	f.Count += n
	i := slices.IndexFunc(f.Causes, func(c Cause) bool { return equalWithoutDigits(c.Message, message) })
	switch {
	case i >= 0:
		f.Causes[i].Count += n
	case len(f.Causes) < maxCauses:
		f.Causes = append(f.Causes, Cause{message, n})
	}
}

// Merge adds the failures of another run.
func (f *Failures) Merge(more Failures) {
	total := f.Count + more.Count
	for _, c := range more.Causes {
		f.Add(c.Message, c.Count)
	}
	f.Count = total
}

// equalWithoutDigits does not allocate, because it runs in the measured process.
func equalWithoutDigits(a, b string) bool {
	for {
		a = strings.TrimLeftFunc(a, unicode.IsDigit)
		b = strings.TrimLeftFunc(b, unicode.IsDigit)
		if a == "" || b == "" {
			return a == b
		}
		if a[0] != b[0] {
			return false
		}
		a, b = a[1:], b[1:]
	}
}

// text returns the causes in one line, the most frequent one first.
func (f *Failures) text() string {
	causes := slices.SortedStableFunc(slices.Values(f.Causes), func(a, b Cause) int { return cmp.Compare(b.Count, a.Count) })
	var parts []string
	others := f.Count
	for _, c := range causes {
		text := excerpt.Truncate(excerpt.OneLine(cmp.Or(c.Message, "no message")), maxCauseLength)
		if c.Count < f.Count {
			text += fmt.Sprintf(" (%s)", humanize.Comma(c.Count))
		}
		parts = append(parts, text)
		others -= c.Count
	}
	if others > 0 {
		parts = append(parts, fmt.Sprintf("other causes (%s)", humanize.Comma(others)))
	}
	return strings.Join(parts, "; ")
}

// Count formats a number and its noun, as in "1 node" and "3,000 nodes".
func Count[N int | int64 | float64](n N, noun string) string {
	whole := int(math.Round(float64(n)))
	return humanize.Comma(int64(whole)) + " " + english.PluralWord(whole, noun, "")
}

// About formats an estimate. It rounds down to two significant digits, as in "about 12,000".
func About(v float64) string {
	n := int64(v)
	scale := int64(1)
	for n >= 100 {
		n /= 10
		scale *= 10
	}
	return "about " + humanize.Comma(n*scale)
}

// Period formats a period that is given in seconds, as in "a period of 10s".
func Period(seconds float64) string {
	return "a period of " + time.Duration(math.Round(seconds*float64(time.Second))).String()
}
