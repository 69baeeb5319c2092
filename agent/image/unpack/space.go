package unpack

import (
	"archive/tar"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/datadir"
)

// Images must leave 10% of the disk free for logs, volumes and the agent's state. On a large disk,
// it is enough to leave maxReserveBytes bytes and maxReserveInodes inodes free.
const (
	maxReserveBytes  = 2 << 30
	maxReserveInodes = 50_000
)

// CheckSpace returns syscall.ENOSPC if writing the given number of bytes in dir would leave too
// little free space. At least 10% of the disk's bytes and inodes must stay free. On a large disk,
// maxReserveBytes and maxReserveInodes are enough.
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
	bytesFit := s.Bytes == 0 || bytes <= Usable(s)
	return bytesFit && s.FreeInodes >= min(s.Inodes/10, maxReserveInodes)
}

// Usable returns the free bytes that images may use. It subtracts the reserve, which is the space
// that must stay free (see CheckSpace).
// The result is negative if a part of the reserve is already in use.
func Usable(s datadir.Space) int64 { return s.FreeBytes - min(s.Bytes/10, maxReserveBytes) }

// Simulate is a dry run of Apply, and writes nothing. It reduces the free bytes and inodes in
// *space by the amounts that the layer would need. It returns syscall.ENOSPC at the first file that
// does not fit.
func Simulate(blob io.Reader, space *datadir.Space) error {
	plain, err := Decompress(blob)
	if err != nil {
		return err
	}
	defer plain.Close()
	archive := tar.NewReader(plain)
	for fits(*space, 0) {
		h, err := archive.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if h.Typeflag == tar.TypeDir {
			h.Size = blockBytes
		}
		space.FreeBytes -= inodeBytes + wholeBlocks(h.Size)
		// A file system without an inode limit reports 0 free inodes, so this unsigned subtraction
		// wraps around to a huge number. That is harmless, because inodes can't run out there. On
		// other file systems, the loop ends before the count goes below 0.
		space.FreeInodes--
	}
	return unix.ENOSPC
}

func wholeBlocks(bytes int64) int64 { return (bytes + blockBytes - 1) / blockBytes * blockBytes }

// SpaceGuard counts the bytes that are written in Dir, and calls CheckSpace once per MiB.
type SpaceGuard struct {
	Dir string

	total, nextCheck int64
}

// Write counts the bytes in p without storing them. In an io.MultiWriter, list the SpaceGuard
// before the file, so that the free space is checked before the data is written.
func (g *SpaceGuard) Write(p []byte) (int, error) { return len(p), g.add(int64(len(p))) }

func (g *SpaceGuard) add(bytes int64) error {
	g.total += bytes
	if g.total < g.nextCheck {
		return nil
	}
	g.nextCheck = g.total + 1<<20
	return CheckSpace(g.Dir, bytes)
}
