package ui

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestAFailedJobIsAProblemUntilItsCronJobSucceeds(t *testing.T) {
	jobs := map[string]*musterv1.Job{}
	add := func(name, cronJob, end string, second int64) {
		at := &timestamppb.Timestamp{Seconds: second}
		ended := &musterv1.Condition{Type: end, Status: musterv1.ConditionStatus_CONDITION_STATUS_TRUE, TransitionTime: at}
		jobs[name] = &musterv1.Job{
			Meta:   &musterv1.ObjectMeta{Namespace: "default", Name: name, Owner: &musterv1.OwnerReference{Uid: cronJob}},
			Status: &musterv1.JobStatus{Conditions: []*musterv1.Condition{ended}},
		}
		if end == "Complete" {
			jobs[name].Status.CompletionTime = at
		}
	}
	add("backup-1", "backup", "Failed", 1)
	add("backup-2", "backup", "Complete", 2)
	add("migrate", "", "Failed", 1)
	add("other", "", "Complete", 2)
	if got := newSnapshot(&copied{objects: objects{jobs: jobs}}, false, time.Now()).Problems; len(got) != 1 || got[0].Title != "migrate" {
		t.Errorf("problems %+v, want only the Job migrate", got)
	}
}
