package schedule

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/excerpt"
)

// set is a set of numbers from 0 to 63.
type set uint64

// span returns the set of the numbers from first to last.
func span(first, last int) set { return 1<<(last+1) - 1<<first }

func (s set) has(n int) bool { return s&(1<<n) != 0 }

func (s set) list() []int {
	var numbers []int
	for rest := s; rest != 0; rest &= rest - 1 {
		numbers = append(numbers, bits.TrailingZeros64(uint64(rest)))
	}
	return numbers
}

// items returns the set as items of a field, such as "1-31/2", or "0" and "5-6". All cron programs
// read these items in the same way.
func (s set) items() []string {
	numbers := s.list()
	if step := commonStep(numbers); step > 1 {
		return []string{fmt.Sprintf("%d-%d/%d", numbers[0], numbers[len(numbers)-1], step)}
	}
	var items []string
	for len(numbers) > 0 {
		length := 1
		for s.has(numbers[0] + length) {
			length++
		}
		item := strconv.Itoa(numbers[0])
		if length > 1 {
			item += "-" + strconv.Itoa(numbers[length-1])
		}
		items = append(items, item)
		numbers = numbers[length:]
	}
	return items
}

// commonStep returns the distance between three or more evenly spaced numbers. For all other lists,
// it returns 0.
func commonStep(numbers []int) int {
	if len(numbers) < 3 {
		return 0
	}
	step := numbers[1] - numbers[0]
	for i, n := range numbers {
		if n != numbers[0]+i*step {
			return 0
		}
	}
	return step
}

// unit describes one of the five fields of a schedule.
type unit struct {
	name string
	// first and last are the bounds of the values.
	first, last int
	// names has the names of the values, beginning with the name of first.
	names []string
	// syntax describes the valid values, for error messages.
	syntax string
}

var (
	minuteUnit = &unit{name: "minute", last: 59, syntax: "0 to 59"}
	hourUnit   = &unit{name: "hour", last: 23, syntax: "0 to 23"}
	dateUnit   = &unit{name: "day of the month", first: 1, last: 31, syntax: "1 to 31"}
	monthUnit  = &unit{
		name: "month", first: 1, last: 12, syntax: "1 to 12, or jan to dec",
		names: strings.Fields("jan feb mar apr may jun jul aug sep oct nov dec"),
	}
	weekdayUnit = &unit{name: "weekday", last: 6, syntax: "0 to 7, or sun to sat", names: strings.Fields("sun mon tue wed thu fri sat")}
	// units has the fields in the order of a crontab line.
	units = [...]*unit{minuteUnit, hourUnit, dateUnit, monthUnit, weekdayUnit}
)

const (
	// secondSunday is the other number for the weekday 0.
	secondSunday = 7
	// maxWeeks is how often a weekday can occur in a month.
	maxWeeks = 5
	// maxQuoted limits the bytes of the user's text that a message repeats.
	maxQuoted = 40
)

// field is one parsed field of a crontab line. Its text is a list of items, separated by commas.
type field struct {
	text   string
	values set
	// lastDate is true if the day of the month has the item "L".
	lastDate bool
	// lastWeekdays has the weekdays of the items such as "5L".
	lastWeekdays set
	// nthWeekdays has the weekdays of the items such as "3#1". The index is the number after "#",
	// minus 1.
	nthWeekdays [maxWeeks]set
	// plainItems has the items of a minute, an hour or a month, written so that all cron programs
	// read them in the same way.
	plainItems []string
	// disputes describes how other cron programs differ from muster about the items.
	disputes []string
}

// parse reads the text of a field. The error names the field and the invalid item.
func (u *unit) parse(text string) (field, error) {
	f := field{text: text}
	for item := range strings.SplitSeq(strings.ToLower(text), ",") {
		if err := u.addItem(&f, item); err != nil {
			return field{}, fmt.Errorf("the %s %q is not valid: %w", u.name, excerpt.Truncate(text, maxQuoted), err)
		}
	}
	return f, nil
}

// addItem adds an item in lower case to f.
func (u *unit) addItem(f *field, item string) error {
	switch {
	case item == "":
		return errors.New("a comma must stand between two values")
	case strings.Contains(item, "?"):
		return errors.New(`cron has no "?", so write "*"`)
	case u == dateUnit && item == "l":
		f.lastDate = true
		return nil
	case u == weekdayUnit && strings.HasSuffix(item, "l"):
		weekday, err := u.value(strings.TrimSuffix(item, "l"))
		if err != nil {
			return errors.New(`"L" must follow one weekday, as in "5L" for the last Friday`)
		}
		f.lastWeekdays |= u.setOf(weekday)
		return nil
	case u == weekdayUnit && strings.Contains(item, "#"):
		name, count, _ := strings.Cut(item, "#")
		weekday, err := u.value(name)
		week, isNumber := number(count)
		if err != nil || !isNumber || week < 1 || week > maxWeeks {
			return errors.New(`"#" must stand between one weekday and a number from 1 to 5, as in "3#1" for the first Wednesday`)
		}
		f.nthWeekdays[week-1] |= u.setOf(weekday)
		return nil
	}
	r, err := u.parseRange(item)
	if err != nil {
		return err
	}
	values := u.expand(r)
	f.values |= values
	dispute := u.disputeAbout(r)
	if dispute == "" {
		f.plainItems = append(f.plainItems, item)
		return nil
	}
	f.plainItems = append(f.plainItems, values.items()...)
	if !slices.Contains(f.disputes, dispute) {
		f.disputes = append(f.disputes, dispute)
	}
	return nil
}

// valueRange is an item such as "5", "1-5", "*/2" or "5/15". If last is less than first, the range
// wraps around, as in "22-2".
type valueRange struct {
	first, last, step int
	// isStar is true if the item begins with "*".
	isStar bool
	// isOpen is true if the item has a step but no end, as in "5/15".
	isOpen bool
}

func (u *unit) parseRange(item string) (r valueRange, err error) {
	bounds, stepText, hasStep := strings.Cut(item, "/")
	r.step = 1
	if hasStep {
		step, isNumber := number(stepText)
		if !isNumber || step == 0 {
			return r, errors.New(`the step after "/" must be a number above 0`)
		}
		// All steps above the largest value have the same effect. The limit prevents an overflow in
		// expand.
		r.step = min(step, 64)
	}
	if bounds == "*" {
		r.first = u.first
		r.last = u.last
		r.isStar = true
		return r, nil
	}
	firstText, lastText, hasEnd := strings.Cut(bounds, "-")
	r.first, err = u.value(firstText)
	if err != nil {
		return r, err
	}
	switch {
	case hasEnd:
		r.last, err = u.value(lastText)
	case hasStep:
		r.last = max(r.first, u.last)
		r.isOpen = true
	default:
		r.last = r.first
	}
	return r, err
}

// value reads a number, or a name in lower case. For a weekday, the result can be secondSunday.
func (u *unit) value(text string) (int, error) {
	if i := slices.Index(u.names, text); i >= 0 {
		return u.first + i, nil
	}
	n, isNumber := number(text)
	isInBounds := u.first <= n && n <= u.last
	isSunday := u == weekdayUnit && n == secondSunday
	isValid := isInBounds || isSunday
	if !isNumber || !isValid {
		return 0, errors.New("a value must be " + u.syntax)
	}
	return n, nil
}

// number reads a decimal number without a sign.
func number(text string) (n int, ok bool) {
	parsed, err := strconv.ParseUint(text, 10, strconv.IntSize-1)
	return int(parsed), err == nil
}

// count returns how many values the field has.
func (u *unit) count() int { return u.last - u.first + 1 }

// all returns all values of the field.
func (u *unit) all() set { return span(u.first, u.last) }

// setOf returns the set with only the value n. A number above the last value wraps around, so the
// weekday 7 becomes 0.
func (u *unit) setOf(n int) set { return 1 << (u.first + (n-u.first)%u.count()) }

func (u *unit) expand(r valueRange) set {
	last := r.last
	if last < r.first {
		last += u.count()
	}
	var values set
	for n := r.first; n <= last; n += r.step {
		values |= u.setOf(n)
	}
	return values
}
