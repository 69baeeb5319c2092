package datadir

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Location identifies a data directory. A copy of the directory has a different Location.
type Location struct {
	// Directory consists of the directory's device number, inode number and creation time. It is
	// unique within one boot of the machine.
	Directory string
	// Machine identifies the directory on this machine, even across reboots. It is a hash of the
	// inode and the machine's hardware ID. The inode alone would be the same on a cloned disk.
	// Machine is empty if the hardware has no ID.
	Machine string
}

// LocationOf returns the Location of a data directory.
func LocationOf(dir string) (Location, error) {
	var at unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_BTIME, &at); err != nil {
		return Location{}, fmt.Errorf("identify data directory %s: %w", dir, err)
	}
	inode := fmt.Sprintf("%d@%d.%09d", at.Ino, at.Btime.Sec, at.Btime.Nsec)
	p := Location{Directory: fmt.Sprintf("%d:%d:%s", at.Dev_major, at.Dev_minor, inode)}
	if id := hardwareID("/"); id != "" {
		sum := sha256.Sum256([]byte(id + inode))
		p.Machine = hex.EncodeToString(sum[:16])
	}
	return p, nil
}

// hardwareID combines the mainboard UUID, the permanent MAC addresses and the machine-id. It reads
// them from files under the given root directory. It returns "" if only the machine-id is
// available, because cloned virtual machines may have the same machine-id.
func hardwareID(root string) string {
	read := func(path string) string {
		b, _ := os.ReadFile(path) // an unreadable ID counts as missing
		return strings.TrimSpace(string(b))
	}
	var ids []string
	// Only the root user can read this file.
	if id := read(filepath.Join(root, "sys/class/dmi/id/product_uuid")); id != "" {
		ids = append(ids, id)
	}
	cards, _ := filepath.Glob(filepath.Join(root, "sys/class/net/*/device")) // Glob fails only if the pattern is invalid
	for _, card := range cards {
		mac, err := net.ParseMAC(read(filepath.Join(filepath.Dir(card), "address")))
		// Accept only permanent MAC addresses (addr_assign_type 0). Skip addresses with the
		// "locally administered" bit, because they are not globally unique.
		if err == nil && mac[0]&2 == 0 && read(filepath.Join(filepath.Dir(card), "addr_assign_type")) == "0" {
			ids = append(ids, mac.String())
		}
	}
	if len(ids) == 0 {
		return ""
	}
	slices.Sort(ids)
	// A hot-plugged NIC may have the same MAC address as a virtual NIC. Remove duplicates, so that
	// the hardware ID is the same with and without the hot-plugged NIC.
	ids = slices.Compact(ids)
	return strings.Join(append(ids, read(filepath.Join(root, "etc/machine-id"))), " ")
}
