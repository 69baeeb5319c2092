package costs

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// diskSize is the size of a host's disk. The image is sparse, so it takes only the space that is
// written.
const diskSize = "1500M"

// diskWrites counts what a block device has received, including the file system's journal and
// metadata.
type diskWrites struct{ diskBytes, flushes int64 }

func (d diskWrites) since(first diskWrites) diskWrites {
	return diskWrites{d.diskBytes - first.diskBytes, d.flushes - first.flushes}
}

// addDisk mounts a new ext4 file system as a host's home. The kernel frees the loop device when the
// host is powered off.
func (l *lab) addDisk(host string) error {
	image := l.home(host) + ".img"
	// Without lazy initialization, the kernel writes no tables in the background later.
	options := fmt.Sprintf("lazy_itable_init=0,lazy_journal_init=0,root_owner=%d:%d", unprivileged, unprivileged)
	if _, err := l.hosts.Run(host, "mkfs.ext4", "-q", "-N", "4096", "-J", "size=16", "-E", options, image, diskSize); err != nil {
		return err
	}
	_, err := l.hosts.Run(host, "mount", "-o", "loop", image, l.home(host))
	return err
}

// readDisk syncs a host's disk, and returns its totals. Because of the sync, each write counts in
// the window in which a program made it.
func (l *lab) readDisk(host string) (diskWrites, error) {
	path, err := l.hosts.Path(host, l.home(host))
	if err != nil {
		return diskWrites{}, err
	}
	root, err := os.Open(path)
	if err != nil {
		return diskWrites{}, err
	}
	defer root.Close()
	if err := unix.Syncfs(int(root.Fd())); err != nil {
		return diskWrites{}, fmt.Errorf("sync the disk of %s: %w", host, err)
	}
	var info unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &info); err != nil {
		return diskWrites{}, fmt.Errorf("find the disk of %s: %w", host, err)
	}
	stat, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(info.Dev), unix.Minor(info.Dev)))
	if err != nil {
		return diskWrites{}, err
	}
	return parseDiskStat(string(stat))
}

// parseDiskStat parses the statistics of a block device. See
// https://docs.kernel.org/block/stat.html.
func parseDiskStat(stat string) (diskWrites, error) {
	const sectorsField, flushesField, sectorSize = 6, 15, 512
	fields := strings.Fields(stat)
	if len(fields) <= flushesField {
		return diskWrites{}, fmt.Errorf("the statistics of a disk have %d fields, want more than %d", len(fields), flushesField)
	}
	sectors, err := strconv.ParseInt(fields[sectorsField], 10, 64)
	if err != nil {
		return diskWrites{}, err
	}
	flushes, err := strconv.ParseInt(fields[flushesField], 10, 64)
	return diskWrites{sectors * sectorSize, flushes}, err
}
