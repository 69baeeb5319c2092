package unpack

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestReserveIsATenthOfTheDiskWithACap(t *testing.T) {
	for name, c := range map[string]struct {
		fs   unix.Statfs_t
		want bool
	}{
		"small disk with space":     {unix.Statfs_t{Blocks: 1000, Bavail: 200}, true},
		"small disk at its reserve": {unix.Statfs_t{Blocks: 1000, Bavail: 199}, false},
		"large disk, 99% full":      {unix.Statfs_t{Blocks: 1e6, Bavail: 1e4}, true},
		"large disk at its reserve": {unix.Statfs_t{Blocks: 1e6, Bavail: 2100}, false},
		"few inodes":                {unix.Statfs_t{Blocks: 1000, Bavail: 900, Files: 1000, Ffree: 99}, false},
		"no limit":                  {unix.Statfs_t{}, true},
	} {
		c.fs.Bsize = 1 << 20
		if got := fits(&c.fs, 100<<20); got != c.want {
			t.Errorf("%s: 100 MiB fit: got %v, want %v", name, got, c.want)
		}
	}
}
