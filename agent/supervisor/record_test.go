package supervisor

import (
	"os"
	"testing"
	"time"
)

func TestNewestInstanceIgnoresClockChanges(t *testing.T) {
	t.Chdir(t.TempDir())
	now := time.Now()
	for _, c := range []ContainerRecord{
		{Name: "web", Instance: "0-a", Started: now.Add(2 * time.Hour)}, // started before the clock was set back
		{Name: "web", Instance: "9-b", Attempt: 9, Started: now},
		{Name: "web", Instance: "10-c", Attempt: 10, Running: true, Started: now.Add(time.Minute)},
		{Name: "web-2", Instance: "0-d", Started: now},
	} {
		if err := os.MkdirAll(InstanceDir(c.Name, c.Instance), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := c.Write("."); err != nil {
			t.Fatal(err)
		}
	}
	all, err := ReadContainerRecords(".")
	if err != nil || len(all) != 2 || all[0].Name != "web-2" || all[1].Instance != "10-c" {
		t.Errorf("records %+v, %v", all, err)
	}
}
