package unpack

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/datadir"
)

// Images may not use the last 10% of the disk, which is reserved for logs, volumes and the agent's state. These constants cap
// that reserve on large disks.
const (
	maxReserveBytes  = 2 << 30
	maxReserveInodes = 50_000
)

// CheckSpace fails with syscall.ENOSPC if writing that many bytes in dir would use the disk's reserve.
func CheckSpace(dir string, bytes int64) error {
	space, err := datadir.SpaceOf(dir)
	if err != nil {
		return fmt.Errorf("read free space of %s: %w", dir, err)
	}
	if !fits(space, bytes) {
		return unix.ENOSPC
	}
	return nil
}

func fits(s datadir.Space, bytes int64) bool {
	return (s.Bytes == 0 || bytes <= s.FreeBytes-min(s.Bytes/10, maxReserveBytes)) && s.FreeInodes >= min(s.Inodes/10, maxReserveInodes)
}

// SpaceGuard counts the bytes that are written in Dir, and calls CheckSpace once per MiB.
type SpaceGuard struct {
	Dir string

	total, nextCheck int64
}

// Write counts p without storing it. In an io.MultiWriter, list the SpaceGuard before the file.
func (g *SpaceGuard) Write(p []byte) (int, error) { return len(p), g.add(int64(len(p))) }

func (g *SpaceGuard) add(bytes int64) error {
	if g.total += bytes; g.total < g.nextCheck {
		return nil
	}
	g.nextCheck = g.total + 1<<20
	return CheckSpace(g.Dir, bytes)
}
