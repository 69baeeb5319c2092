package volume

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is how often the agent checks that the shared directory is available.
	checkInterval = 2 * time.Second
	// checkTimeout is how long a check of the shared directory may block. After that, the node
	// reports a problem, and gets no more pods with shared claims.
	checkTimeout = 10 * time.Second
	// idFile is the name of the file that identifies a shared directory. Its first line is a random
	// ID. Its second line is the file's own inode number, which makes it possible to detect a copy
	// of the directory.
	idFile = "muster-id"
)

var idContent = regexp.MustCompile(`^([A-Z2-7]{26})\n(?:(\d+)\n)?$`)

// directFileSystems lists the types of local file systems. All processes that use such a file
// system run on one kernel. So a write is visible to all of them immediately, and can't wait in the
// cache of a network client. The last entry is ZFS.
var directFileSystems = []uint32{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, 0x2fc12fc1,
}

// Shared is the directory of the storage class "shared". Its methods are safe for concurrent use.
// On a node without such a directory, the *Shared is nil, and its methods can still be called.
// Open, Sync and Remove block for as long as the file server does not respond.
type Shared struct {
	dir, seen string
	changed   func()
	store     Store

	mu    sync.Mutex
	state spec.SharedStorage
}

// NewShared returns a Shared for the directory dir. The parameter seen is the path of a file on the
// node's own disk. That file records that the node has already found the shared directory's ID file
// in dir. The function changed is called when the result of State has changed, and must not block.
func NewShared(dir, seen string, changed func()) *Shared {
	s := &Shared{dir: dir, seen: seen, changed: changed, state: spec.SharedStorage{Problem: dir + " has not answered yet"}}
	s.store.Dir = filepath.Join(dir, "volumes")
	s.store.Ledger = filepath.Join(dir, "claims")
	s.store.Changed = func() {}
	s.store.shared = true
	return s
}

// State returns the latest known state of the shared directory, which the node reports in
// spec.NodeInfo.Shared. It never blocks.
func (s *Shared) State() spec.SharedStorage {
	if s == nil {
		return spec.SharedStorage{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

func (s *Shared) update(change func(*spec.SharedStorage)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.state
	change(&s.state)
	if !reflect.DeepEqual(was, s.state) {
		s.changed()
	}
}

// Run keeps State up to date until ctx ends. A check can hang in a system call that can't be
// cancelled. Run does not wait for such a check when ctx ends.
func (s *Shared) Run(ctx context.Context) error {
	for s != nil && ctx.Err() == nil {
		done := make(chan struct{})
		report := func(id string, late bool, problem string) {
			s.update(func(st *spec.SharedStorage) {
				st.ID = id
				st.LateWrites = late
				st.Problem = problem
			})
		}
		silent := time.AfterFunc(checkTimeout, func() { report("", false, s.dir+" does not answer") })
		go func() {
			defer close(done)
			var disk unix.Statfs_t
			// A read may be served from the client's cache. statfs(2) always contacts the file
			// server, so it detects an outage.
			err := unix.Statfs(s.dir, &disk)
			id, idErr := s.identify()
			silent.Stop()
			if err = errors.Join(idErr, err); err != nil {
				report("", false, err.Error())
			} else {
				report(id, !slices.Contains(directFileSystems, uint32(disk.Type)), "")
			}
		}()
		if wake.Wait(ctx, done) {
			wake.Sleep(ctx, checkInterval)
		}
	}
	return nil
}

// identify returns the directory's ID. If the directory has no ID, it may be new, or it may be a
// mount point whose file system is not mounted. So identify creates an ID only if this node has
// never seen one there.
func (s *Shared) identify() (string, error) {
	path := filepath.Join(s.dir, idFile)
	_, err := os.Stat(path)
	_, seenErr := os.Stat(s.seen)
	if errors.Is(err, fs.ErrNotExist) && errors.Is(seenErr, fs.ErrNotExist) {
		err = createID(path)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s is missing: mount the shared file system, or delete %s to begin with a new one", path, s.seen)
	}
	if err != nil {
		return "", err
	}
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	text := make([]byte, 100)
	// After a read error the text does not match idContent, so the error is reported below.
	n, _ := file.Read(text)
	match := idContent.FindStringSubmatch(string(text[:n]))
	switch {
	case match == nil:
		return "", fmt.Errorf("%s is damaged or unreadable", path)
	case match[2] != "" && match[2] != inodeOf(file):
		return "", fmt.Errorf("%s is a copy of the shared directory: if it replaces the original, delete the second line of %s", s.dir, idFile)
	case seenErr != nil:
		err = atomicfile.WriteDurable(s.seen, []byte(match[1]+"\n"), 0o600)
	}
	return match[1], err
}

func inodeOf(file *os.File) string {
	var stat syscall.Stat_t
	// After an error the inode number is 0, which matches no file.
	_ = syscall.Fstat(int(file.Fd()), &stat)
	return strconv.FormatUint(stat.Ino, 10)
}

// createID creates the file with a new ID. If another node has created the file first, createID
// keeps that file.
func createID(path string) error {
	draft, err := os.CreateTemp(filepath.Dir(path), idFile+"-")
	if err != nil {
		return err
	}
	defer os.Remove(draft.Name())
	_, err = fmt.Fprintf(draft, "%s\n%s\n", rand.Text(), inodeOf(draft))
	if err = errors.Join(err, draft.Sync(), draft.Close()); err != nil {
		return err
	}
	if err := os.Link(draft.Name(), path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return atomicfile.SyncParent(path)
}

// Open returns the Store of the shared claims. It fails unless the directory has the given ID now.
func (s *Shared) Open(id string) (*Store, error) {
	if s == nil {
		return nil, errors.New("this node has no --shared-volume-dir")
	}
	is, err := s.identify()
	if err == nil && is != id {
		err = fmt.Errorf("%s is not the shared directory that has its data", s.dir)
	}
	if err == nil {
		err = s.store.Protect()
	}
	return &s.store, err
}

// Sync blocks until the kernel has no more cached writes for the directory. The kernel has then
// either sent them to the file server, or dropped them after an error.
func (s *Shared) Sync() {
	state := s.State()
	isDirect := state.ID != "" && !state.LateWrites
	if s == nil || isDirect {
		return
	}
	if dir, err := os.Open(s.dir); err == nil {
		// Ignore a write error here. A pod that must know whether its data was written calls fsync,
		// which returns the error to that pod.
		_ = unix.Syncfs(int(dir.Fd()))
		dir.Close()
	}
}

// Remove deletes the data of the claims with the given UIDs. Afterwards, the list Deleted in the
// result of State has only the UIDs from this call whose data is gone.
func (s *Shared) Remove(uids []string) (err error) {
	if s == nil {
		return nil
	}
	var deleted []string
	was := s.State()
	for _, uid := range uids[:min(len(uids), spec.MaxNodeVolumes)] {
		if !slices.Contains(was.Deleted, uid) {
			// An empty ID means that the last check of the directory has failed. In that case, do
			// not access the directory, because the call could hang.
			if was.ID == "" {
				return errors.New(was.Problem)
			}
			if _, err = s.Open(was.ID); err == nil {
				err = s.store.Remove(uid)
			}
			if err != nil {
				break
			}
		}
		deleted = append(deleted, uid)
	}
	s.update(func(st *spec.SharedStorage) { st.Deleted = deleted })
	return err
}
