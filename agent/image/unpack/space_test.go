package unpack

import (
	"testing"

	"github.com/musterhq/muster/internal/sys/datadir"
)

func TestReserveIsATenthOfTheDiskWithACap(t *testing.T) {
	for name, c := range map[string]struct {
		fs   datadir.Space
		want bool
	}{
		"small disk with space":     {datadir.Space{Bytes: 1000 << 20, FreeBytes: 200 << 20}, true},
		"small disk at its reserve": {datadir.Space{Bytes: 1000 << 20, FreeBytes: 199 << 20}, false},
		"large disk, 99% full":      {datadir.Space{Bytes: 1e6 << 20, FreeBytes: 1e4 << 20}, true},
		"large disk at its reserve": {datadir.Space{Bytes: 1e6 << 20, FreeBytes: 2100 << 20}, false},
		"few inodes":                {datadir.Space{Bytes: 1000 << 20, FreeBytes: 900 << 20, Inodes: 1000, FreeInodes: 99}, false},
		"no limit":                  {datadir.Space{}, true},
	} {
		if got := fits(c.fs, 100<<20); got != c.want {
			t.Errorf("%s: 100 MiB fit: got %v, want %v", name, got, c.want)
		}
	}
}
