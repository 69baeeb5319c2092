package datadir

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAllocateKeepsSizeAndContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("data"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Allocate(path, 1<<20, 0); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "data" {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}
