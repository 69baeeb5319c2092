package schedule

import (
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// This file supports the objects that earlier versions of muster have stored. Those versions read all schedules with Kubernetes' parser,
// and combined the day fields of a notice as Kubernetes does.

// ParseStoredCrontab is like ParseCrontab, but also accepts the spellings that only Kubernetes' parser allows, such as "?" and "+5".
func ParseStoredCrontab(expression string) (Crontab, error) {
	c, err := ParseCrontab(expression)
	if err == nil {
		return c, nil
	}
	if _, kubernetesErr := parse(expression); kubernetesErr != nil {
		return Crontab{}, err
	}
	words := strings.Fields(replaceWeekdaySeven(expression))
	for i, word := range words {
		items := slices.DeleteFunc(strings.Split(word, ","), func(item string) bool { return item == "" })
		for j, item := range items {
			items[j] = respell(item)
		}
		words[i] = strings.Join(items, ",")
	}
	return ParseCrontab(strings.Join(words, " "))
}

// respell translates an item that Kubernetes accepts into Debian's syntax. Kubernetes reads "?" as "*", ignores the end of a range that
// begins with either of them, and allows a plus sign before a number.
func respell(item string) string {
	bounds, step, hasStep := strings.Cut(strings.ReplaceAll(item, "+", ""), "/")
	if strings.HasPrefix(bounds, "*") || strings.HasPrefix(bounds, "?") {
		bounds = "*"
	}
	if hasStep {
		return bounds + "/" + step
	}
	return bounds
}

// FromKubernetes reports whether Kubernetes reads a schedule as other days than ParseStoredCrontab does. If so, it also returns a text in
// Debian's dialect that has Kubernetes' times. It reports false for a schedule that Kubernetes' parser refuses.
func FromKubernetes(expression string) (translated string, differs bool) {
	parsed, kubernetesErr := parse(expression)
	fields, hasFields := parsed.(*cron.SpecSchedule)
	debian, err := ParseStoredCrontab(expression)
	if kubernetesErr != nil || !hasFields || err != nil {
		return "", false
	}
	// The dialects agree about the values of each field, and differ only in how they combine the day fields. Kubernetes requires both
	// if one has a star without a step, at any position. Its parser records such a star in the highest bit of the field.
	const starBit = 1 << 63
	kubernetes := debian
	kubernetes.needsBothDays = (fields.Dom|fields.Dow)&starBit != 0
	if kubernetes.needsBothDays == debian.needsBothDays {
		return "", false
	}
	if !anyDay(func(date time.Time) bool { return kubernetes.matchesDay(date) != debian.matchesDay(date) }) {
		return "", false
	}
	if dates, weekdays, ok := kubernetes.withOneDayField(); ok {
		return kubernetes.lineWith(dates, weekdays), true
	}
	return kubernetes.lineWith(kubernetes.date.listDays(), kubernetes.weekday.listDays()), true
}
