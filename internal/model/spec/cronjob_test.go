package spec

import (
	"testing"
	"time"
)

func TestACronJobThatCanNeverSucceedGetsAWarningAboutTheField(t *testing.T) {
	const job = "spec.jobTemplate.spec."
	for field, edit := range map[string]func(*CronJobSpec){
		"spec.schedule":                func(s *CronJobSpec) { s.Schedule = "0 0 31 4,6 *" },
		"spec.startingDeadlineSeconds": func(s *CronJobSpec) { s.StartingDeadline = new(time.Duration) },
		job + "activeDeadlineSeconds":  func(s *CronJobSpec) { s.JobTemplate.Spec.ActiveDeadline = new(time.Duration) },
		job + "parallelism":            func(s *CronJobSpec) { s.JobTemplate.Spec.Parallelism = new(int32) },
		job + "suspend":                func(s *CronJobSpec) { s.JobTemplate.Spec.Suspend = true },
	} {
		j := &CronJob{Meta: Meta{Name: "backup"}, Spec: CronJobSpec{Schedule: "0 0 29 2 *", StartingDeadline: new(time.Second)}}
		j.Template().Spec = PodSpec{RestartPolicy: RestartNever, Containers: []Container{{Name: "main", Command: []string{"true"}}}}
		DefaultCronJob(j)
		edit(&j.Spec)
		if got := ValidateCronJob(j, Options{}); len(got) != 1 || !got[0].Warning || got[0].Path != field {
			t.Errorf("%s: %v", field, got)
		}
	}
}
