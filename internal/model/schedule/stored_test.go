package schedule

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/schedule/scheduletest"
)

// Earlier versions of muster computed the windows of a notice with Timetable, so that is the reference.
func TestStoredScheduleKeepsItsTimesOrHasATranslation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		expression := drawSchedule(t, func(u *unit, item string) string {
			spellings := []string{
				item, item, item, strings.ToUpper(item), strings.ReplaceAll(item, "*", "?"), strings.ReplaceAll(item, "*", "*-x"),
				"+" + item, "0" + item, "," + item, item + ",",
			}
			spelling := rapid.SampledFrom(spellings).Draw(t, "spelling")
			if !kubernetesAccepts(u, spelling) {
				return "*"
			}
			return spelling
		})
		t.Logf("the schedule is %q", expression)
		stored, err := ParseStoredCrontab(expression)
		if err != nil {
			t.Fatal(err)
		}
		former := Timetable(expression, change.Location().String())
		translated, differs := FromKubernetes(expression)
		if !differs {
			wantSameTimes(t, change, stored.Timetable(change.Location()), former)
			return
		}
		wantSameTimes(t, change, mustParse(t, translated).Timetable(change.Location()), former)
		if _, stillDiffers := FromKubernetes(translated); stillDiffers {
			t.Errorf("the dialects also differ about the translation %q", translated)
		}
		inKubernetes, inDebian := Timetable(expression, "UTC"), stored.Timetable(time.UTC)
		if !anyDay(func(at time.Time) bool { return !inKubernetes(at).Equal(inDebian(at)) }) {
			t.Error("the times are the same in both dialects")
		}
	})
}

func TestStoredScheduleKeepsItsTimesWhenTheClocksChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		for _, expression := range []string{
			"30 2 * * *", "0,45 0-3,23 ? * ?", "*/20 2 * * *", "5,*/20 0-3 * * *", "30 * * * *", "5 ? * * *", "0/20 0-23 * * *", "@hourly", "@daily",
		} {
			t.Logf("the schedule is %q", expression)
			stored, err := ParseStoredCrontab(expression)
			if err != nil {
				t.Fatal(err)
			}
			wantSameTimes(t, change, stored.Timetable(change.Location()), Timetable(expression, change.Location().String()))
		}
	})
}

func TestOnlySchedulesWithOtherDaysAreTranslated(t *testing.T) {
	for expression, want := range map[string]string{
		"0 19 */100,1-7 * 3": "0 19 1-7 * 3", "0 0 */2 * mon": "0 0 1-31/2 * 1", "0 0 1,* * 3": "0 0 * * 3", "0 0 1-31 * */2": "0 0 * * *",
		"0 0 */2 * *": "", "0 0 1-7 * 3": "", "0 0 ? * 3": "", "0 0 */1 * 3": "", "0 0 1,* * 0-6": "", "0 0 */2 * 3#1": "", "@weekly": "", "": "",
	} {
		if got, differs := FromKubernetes(expression); got != want || differs != (want != "") {
			t.Errorf("%q: got %q, %t; want %q", expression, got, differs, want)
		}
	}
}
