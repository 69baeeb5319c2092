package coordinator

import "testing"

func TestScheduledSnapshotsLeaveSpaceForTheStore(t *testing.T) {
	dir := t.TempDir()
	if err := checkSnapshotSpace(dir, dir, 1); err != nil {
		t.Errorf("a small snapshot: %v", err)
	}
	if checkSnapshotSpace(dir, dir, 1<<60) == nil {
		t.Error("a snapshot may fill the store's disk")
	}
	if err := checkSnapshotSpace(dir, "/proc", 1<<60); err != nil {
		t.Errorf("with the store on another file system: %v", err)
	}
}
