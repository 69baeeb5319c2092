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

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is how often the agent looks at the shared directory.
	checkInterval = 2 * time.Second
	// checkTimeout is how long the directory may be silent before the node gets no more pods with shared claims.
	checkTimeout = 10 * time.Second
	// idFile is the name of the file that identifies a shared directory. It has the ID, and in a second line its own inode number.
	idFile = "muster-id"
)

var idContent = regexp.MustCompile(`^([A-Z2-7]{26})\n(?:(\d+)\n)?$`)

// directFileSystems have no client cache: all their users share one kernel. The last one is ZFS.
var directFileSystems = []uint32{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, 0x2fc12fc1,
}

// Shared is the directory of the storage class "shared". Its methods are safe for concurrent use. A nil *Shared is a node without one.
// Open, Sync and Remove block for as long as the file server does not answer.
type Shared struct {
	dir, seen string
	changed   func()
	store     Store

	mu    sync.Mutex
	state spec.SharedStorage
}

// NewShared returns the shared directory dir. The file seen, on the node's own disk, records that dir has had an ID. changed is called when
// the result of State has changed, and must not block.
func NewShared(dir, seen string, changed func()) *Shared {
	s := &Shared{dir: dir, seen: seen, changed: changed, state: spec.SharedStorage{Problem: dir + " has not answered yet"}}
	s.store.Dir = filepath.Join(dir, "volumes")
	s.store.Ledger = filepath.Join(dir, "claims")
	s.store.Changed = func() {}
	s.store.shared = true
	return s
}

// State returns the value for spec.NodeInfo.Shared. It never blocks.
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

// Run keeps State up to date until ctx ends. It does not wait for a check that hangs, because the kernel can't cancel one.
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
			err := unix.Statfs(s.dir, &disk) // unlike a read, this always asks the server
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

// identify returns the directory's ID. It gives the directory one only if this node has never seen one, because an empty directory may be
// a mount point without its file system.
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
	n, _ := file.Read(text) // an error leaves the text invalid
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
	_ = syscall.Fstat(int(file.Fd()), &stat) // inode 0 matches no file
	return strconv.FormatUint(stat.Ino, 10)
}

// createID writes the file with the ID, unless another node is faster.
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

// Sync returns when the kernel has no more cached writes for the directory. It has either sent them, or dropped them after an error.
func (s *Shared) Sync() {
	if state := s.State(); s == nil || state.ID != "" && !state.LateWrites {
		return
	}
	if dir, err := os.Open(s.dir); err == nil {
		_ = unix.Syncfs(int(dir.Fd())) // the pod's own fsync has reported such an error
		dir.Close()
	}
}

// Remove deletes the data of the claims with the given UIDs. State then reports these claims, and no others, as deleted.
func (s *Shared) Remove(uids []string) (err error) {
	if s == nil {
		return nil
	}
	var deleted []string
	was := s.State()
	for _, uid := range uids[:min(len(uids), spec.MaxNodeVolumes)] {
		if !slices.Contains(was.Deleted, uid) {
			if was.ID == "" { // the directory may hang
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
