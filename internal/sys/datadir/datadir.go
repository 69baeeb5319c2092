// Package datadir manages a server's data directory. [Lock] gives one process exclusive use of it
// and checks that it belongs to this server. [Machine] finds the data directories on this machine,
// and [Location] distinguishes a directory from its copies.
//
// The package owns these files:
//
//	DIR/lock            locked while the server runs; the kernel releases the lock when the process exits
//	DIR/pid             the server's process ID
//	DIR/addresses.json  the server's listen addresses
//	DIR/muster.json     the kind of server, the node name and the format version
//	DIR/reserve/        disk space for the next start
//
// # Copies of a directory
//
// A copy of an agent's data directory contains the same agent ID. So two agents could run the
// node's fenced pods, which are pods that must never run twice. To detect a copy, [Location] has
// two values that differ between a directory and its copy. If the values have changed at startup,
// the agent creates a new ID, and must wait until the old lease has expired. The coordinator
// compares the values too. An empty value does not count as a difference.
//
// An agent may connect with the same agent ID and the same Location.Machine as before, but with a
// new boot ID. This proves a reboot, so the node may join before its lease expires. Hardware IDs
// are not always unique, so the last renewal of the lease must also be at least 3 s old.
//
// Three other ways to detect a copy were rejected. A lock file proves nothing about another
// machine. The guard could be queried at the old address, but its response is not authenticated,
// and its silence proves nothing. A token that changes with each lease renewal needs a disk write
// every second.
//
// # Finding the directories of other servers
//
// A pod that runs as the user of a local coordinator could read the cluster's keys. So the agent
// hides the data directories of all muster servers on its machine from containers, at every mount
// that exposes them. A host program (a pod's process without an image) may not run as the owner of
// such a directory while its server runs. [Machine.Dirs] combines three sources:
//   - /var/lib/muster as a whole, which also covers servers that are installed later.
//   - Sibling directories with a muster.json, which covers stopped servers.
//   - The lock files of running servers, which covers any other location.
//
// Two simpler designs were rejected. A setting that lists the directories would go out of date.
// Limiting the user IDs that host programs may use is not enough either, because a server may run
// as one of the allowed users.
package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/version"
)

// Kind is the type of server that owns a data directory.
type Kind string

// The kinds of data directories.
const (
	Coordinator Kind = "coordinator"
	Agent       Kind = "agent"
	Dev         Kind = "dev"
)

// Format is the format of data directories that this build reads and writes. It covers all files in
// them, including the embedded store.
const Format = 2

// markerFile is the file that marks a directory as a data directory, and names the server that owns
// it.
const markerFile = "muster.json"

// AliveFile shows when a coordinator last had contact with a leader. If the file is empty, its
// modification time counts.
const AliveFile = "alive"

// ErrInUse means that a running process has locked the directory.
var ErrInUse = errors.New("in use")

// Dir is a data directory that this process has locked.
type Dir struct {
	path string
	lock *os.File
}

// Addresses are a server's listen addresses, as HOST:PORT. Unused ones are empty.
type Addresses struct {
	// Listen is the address of a coordinator's gRPC API.
	Listen string `json:"listen,omitempty"`
	HTTP   string `json:"http,omitempty"`
	Gossip string `json:"gossip,omitempty"`
	Guard  string `json:"guard,omitempty"`
	// Ping is where a coordinator receives the pings of push checks.
	Ping string `json:"ping,omitempty"`
}

// marker is the content of markerFile.
type marker struct {
	Format int  `json:"format"`
	Kind   Kind `json:"kind"`
	// Name is the node name. It is only set for agents.
	Name string `json:"name,omitempty"`
}

// Lock creates the directory if necessary, locks it and writes DIR/pid. An agent passes its node
// name as the last argument, and other servers pass "".
//
// Lock returns ErrInUse if another process has the lock. It also fails if the directory is full or
// not writable, belongs to a different server, or has another Format. If the server or the Format
// differs, Lock changes no file. Errors are single lines suitable for users.
func Lock(dir string, kind Kind, name string) (*Dir, error) {
	if dir == "" {
		return nil, errors.New("no data directory: pass --data-dir DIR")
	}
	path, err := filepath.Abs(dir)
	if err != nil {
		return nil, explain(dir, err)
	}
	// Other users need execute permission on an agent's directory, because pods may run as those
	// users. A coordinator's directory is private, because it contains keys.
	perm := os.FileMode(0o711)
	if kind == Coordinator {
		perm = 0o700
	}
	if err := os.MkdirAll(path, perm); err != nil {
		return nil, explain(path, err)
	}
	lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, explain(path, err)
	}
	d := &Dir{path: path, lock: lock}
	if err := d.acquire(kind, name); err != nil {
		lock.Close()
		return nil, err
	}
	return d, nil
}

func (d *Dir) acquire(kind Kind, name string) error {
	if err := unix.FcntlFlock(d.lock.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		if !errors.Is(err, syscall.EAGAIN) {
			return explain(d.path, err)
		}
		who := "another process"
		if pid := readPid(d.path); pid != 0 {
			who = fmt.Sprintf("process %d", pid)
		}
		return fmt.Errorf("data directory %s is %w by %s: stop it first, or choose another directory with --data-dir", d.path, ErrInUse, who)
	}
	if err := d.checkMarker(kind, name); err != nil {
		return err
	}
	// Free the disk space that the previous process has reserved for this start (see KeepReserve).
	// Also remove the file with that process's listen addresses.
	reserveErr := os.RemoveAll(filepath.Join(d.path, reserveDir))
	addressesErr := atomicfile.Remove(filepath.Join(d.path, "addresses.json"))
	if reserveErr != nil {
		return explain(d.path, reserveErr)
	}
	if addressesErr != nil {
		return explain(d.path, addressesErr)
	}
	if err := d.testWrite(); err != nil {
		return explain(d.path, err)
	}
	return explain(d.path, d.write("pid", []byte(strconv.Itoa(os.Getpid())+"\n")))
}

// checkMarker verifies that DIR/muster.json matches this server. It creates the file if it is
// missing.
func (d *Dir) checkMarker(kind Kind, name string) error {
	file := filepath.Join(d.path, markerFile)
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		b, err := json.Marshal(marker{Format: Format, Kind: kind, Name: name})
		if err != nil {
			return err
		}
		return explain(d.path, d.write(markerFile, append(b, '\n')))
	}
	if err != nil {
		return explain(d.path, err)
	}
	var m marker
	if err := json.Unmarshal(b, &m); err != nil {
		return fmt.Errorf("%s is damaged (%w): choose another directory with --data-dir", file, err)
	}
	if err := version.CheckFormat("data directory "+d.path, m.Format, Format); err != nil {
		return fmt.Errorf("%w: use that version", err)
	}
	switch {
	case m.Kind != kind:
		return fmt.Errorf("data directory %s belongs to muster %s, not %s: choose another with --data-dir", d.path, m.Kind, kind)
	case m.Name != name:
		return fmt.Errorf("data directory %s belongs to node %s, not %s: use a separate --data-dir for each node", d.path, m.Name, name)
	}
	return nil
}

// RenameAgent gives an agent's directory to the node with this name. The caller must know that no
// node has ever used the directory.
// RenameAgent does nothing unless the directory is an agent's. Lock reports any problem with such a
// directory.
func RenameAgent(dir, name string) error {
	file := filepath.Join(dir, markerFile)
	b, _ := os.ReadFile(file)
	var m marker
	isAgents := json.Unmarshal(b, &m) == nil && m.Kind == Agent
	if !isAgents || m.Name == name {
		return nil
	}
	m.Name = name
	b, _ = json.Marshal(m) // never fails
	return explain(dir, atomicfile.Write(file, append(b, '\n'), 0o644))
}

// testWrite writes a temporary file to detect a full disk at startup.
func (d *Dir) testWrite() error {
	f, err := os.CreateTemp(d.path, ".room-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if _, err := f.Write(bytes.Repeat([]byte{1}, 256<<10)); err != nil {
		return err
	}
	return f.Sync()
}

// CheckSpace checks that at least the given number of bytes is free. Otherwise, it returns an error
// that wraps ENOSPC.
func (d *Dir) CheckSpace(need int64) error {
	free, err := d.Free()
	if err != nil {
		return err
	}
	if free < need {
		return explain(d.path, fmt.Errorf("%d MiB are free, %d MiB are needed: %w", free>>20, need>>20, syscall.ENOSPC))
	}
	return nil
}

// Free returns the number of bytes that can still be written in the directory.
func (d *Dir) Free() (int64, error) {
	space, err := SpaceOf(d.path)
	if err != nil {
		return 0, explain(d.path, err)
	}
	return space.FreeBytes, nil
}

// Space is the capacity of a file system. If Bytes or Inodes is 0, the file system does not limit
// that resource.
type Space struct {
	// Bytes is the total size.
	Bytes int64
	// FreeBytes is the free space, without the part that is reserved for the root user.
	FreeBytes          int64
	Inodes, FreeInodes uint64
}

// SpaceOf returns the capacity of the file system that contains path. On error, all values are 0.
func SpaceOf(path string) (Space, error) {
	var fs unix.Statfs_t
	err := unix.Statfs(path, &fs)
	return Space{int64(fs.Blocks) * fs.Frsize, int64(fs.Bavail) * fs.Frsize, fs.Files, fs.Ffree}, err
}

// Path returns the directory's absolute path.
func (d *Dir) Path() string { return d.path }

// WriteAddresses publishes this process's listen addresses in DIR/addresses.json.
func (d *Dir) WriteAddresses(a Addresses) error {
	b, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return explain(d.path, d.write("addresses.json", append(b, '\n')))
}

// ReadAddresses returns the listen addresses of the server in dir, or os.ErrNotExist if it has not
// published them yet.
func ReadAddresses(dir string) (Addresses, error) {
	var a Addresses
	b, err := os.ReadFile(filepath.Join(dir, "addresses.json"))
	if err != nil {
		return a, err
	}
	if err := json.Unmarshal(b, &a); err != nil {
		return a, fmt.Errorf("read %s: %w", filepath.Join(dir, "addresses.json"), err)
	}
	return a, nil
}

// Close removes the pid and address files and releases the lock.
func (d *Dir) Close() error {
	err := errors.Join(os.Remove(filepath.Join(d.path, "pid")), atomicfile.Remove(filepath.Join(d.path, "addresses.json")))
	return errors.Join(err, d.lock.Close())
}

// Holder returns the ID of the process that has locked dir, or 0 if dir is unlocked. It does not
// block or take the lock.
func Holder(dir string) (pid int, err error) {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	held := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &held); err != nil {
		return 0, fmt.Errorf("lock of %s: %w", dir, err)
	}
	if held.Type == unix.F_UNLCK {
		return 0, nil
	}
	pid = readPid(dir)
	if pid == 0 {
		return 0, fmt.Errorf("data directory %s is %w by an unknown process", dir, ErrInUse)
	}
	return pid, nil
}

func readPid(dir string) int {
	b, err := os.ReadFile(filepath.Join(dir, "pid"))
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0
	}
	return pid
}

func (d *Dir) write(name string, b []byte) error {
	return atomicfile.Write(filepath.Join(d.path, name), b, 0o644)
}

// MoveAway returns the advice for a user who needs an empty data directory. Messages must never
// advise deleting a data directory, because it may contain volumes and snapshots.
func MoveAway(dir string) string {
	return "move " + dir + " away (keep the files, which include any volumes and snapshots)"
}

// explain wraps a file system error with advice for the user. It returns nil if err is nil.
func explain(dir string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("data directory %s: the disk is full: free some space, or choose another with --data-dir (%w)", dir, err)
	case errors.Is(err, os.ErrPermission), errors.Is(err, syscall.EROFS):
		return fmt.Errorf("data directory %s is not writable: change its owner or mode, or choose another with --data-dir (%w)", dir, err)
	case errors.Is(err, syscall.ENOTDIR), errors.Is(err, os.ErrExist):
		return fmt.Errorf("data directory %s is not a directory: choose another with --data-dir (%w)", dir, err)
	}
	return fmt.Errorf("data directory %s: %w", dir, err)
}
