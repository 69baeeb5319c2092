package unpack

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Images leave a tenth of the disk to logs, volumes and the agent's state. These constants cap that reserve on large disks.
const (
	maxReserveBytes  = 2 << 30
	maxReserveInodes = 50_000
)

// CheckSpace fails with syscall.ENOSPC if writing that many bytes in dir would use the disk's reserve.
func CheckSpace(dir string, bytes int64) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("read free space of %s: %w", dir, err)
	}
	if !fits(&fs, bytes) {
		return unix.ENOSPC
	}
	return nil
}

func fits(fs *unix.Statfs_t, bytes int64) bool {
	total, free := int64(fs.Blocks)*int64(fs.Bsize), int64(fs.Bavail)*int64(fs.Bsize)
	// A file system without a limit reports a total of 0.
	return (total == 0 || bytes <= free-min(total/10, maxReserveBytes)) && fs.Ffree >= min(fs.Files/10, maxReserveInodes)
}

// SpaceGuard counts the bytes that are written in Dir, and calls CheckSpace once per MiB.
type SpaceGuard struct {
	Dir string

	total, nextCheck int64
}

// Write counts p without storing it. Put the guard before the file in an io.MultiWriter.
func (g *SpaceGuard) Write(p []byte) (int, error) { return len(p), g.add(int64(len(p))) }

func (g *SpaceGuard) add(bytes int64) error {
	if g.total += bytes; g.total < g.nextCheck {
		return nil
	}
	g.nextCheck = g.total + 1<<20
	return CheckSpace(g.Dir, bytes)
}
