package harness

import (
	"slices"
	"testing"
)

func TestChildGetsItsJobAndCPUsAndReportsItsFailure(t *testing.T) {
	cpus, _, err := SplitCPUs(1)
	if err != nil {
		t.Fatal(err)
	}
	const script = `read job; echo "$job"; read query; echo "{\"cpus\": $(nproc)}"; read eof; echo no luck >&2; exit 3`
	p, err := Start([]string{"/bin/sh", "-c", script}, cpus, []int{7})
	if err != nil {
		t.Fatal(err)
	}
	var job []int
	if err := p.Receive(&job); err != nil || !slices.Equal(job, []int{7}) {
		t.Errorf("the job is %v, %v", job, err)
	}
	if counts, err := p.Counts(); err != nil || counts["cpus"] != 1 {
		t.Errorf("the counts are %v, %v; want one CPU", counts, err)
	}
	p.Finish("the shell", &err)
	if err == nil || err.Error() != "the shell: exit status 3: no luck" {
		t.Errorf("%v, want the exit status and stderr", err)
	}
}

func TestChildThatExitsBeforeItsFirstLineIsNotReady(t *testing.T) {
	if _, _, err := StartReady("start it", []string{"/bin/true"}, nil, nil); err == nil || err.Error() != "start it: no error was reported" {
		t.Errorf("%v, want the prefix and a cause", err)
	}
}
