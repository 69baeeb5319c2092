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

// Location identifies a data directory by what a copy of it does not share.
type Location struct {
	// Directory identifies it among all directories of this boot: device, inode and time of creation.
	Directory string
	// Machine identifies the directory and its machine across boots. A copied disk has the same inodes, so the machine's hardware counts, too.
	// Empty where the hardware has no id.
	Machine string
}

// LocationOf returns where a data directory is.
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

// hardwareID identifies the machine whose file system is at root by its mainboard and its network cards, together with its installation. It is
// empty where neither has an id of its own: virtual machines made of one image may look alike then.
func hardwareID(root string) string {
	read := func(path string) string {
		b, _ := os.ReadFile(path) // what cannot be read identifies nothing
		return strings.TrimSpace(string(b))
	}
	var ids []string
	if id := read(filepath.Join(root, "sys/class/dmi/id/product_uuid")); id != "" { // root alone may read it
		ids = append(ids, id)
	}
	cards, _ := filepath.Glob(filepath.Join(root, "sys/class/net/*/device")) // fails for a bad pattern only
	for _, card := range cards {
		mac, err := net.ParseMAC(read(filepath.Join(filepath.Dir(card), "address")))
		// Assign type 0 means that the card came with the address. One with the local bit set is unique in its own network at most.
		if err == nil && mac[0]&2 == 0 && read(filepath.Join(filepath.Dir(card), "addr_assign_type")) == "0" {
			ids = append(ids, mac.String())
		}
	}
	if len(ids) == 0 {
		return ""
	}
	slices.Sort(ids)
	ids = slices.Compact(ids) // a virtual card and the physical one behind it have one address, and the second may come and go
	return strings.Join(append(ids, read(filepath.Join(root, "etc/machine-id"))), " ")
}
