// Package volume manages the directories of volume claims. A [Store] has the claims on the node's
// disk, and [Shared] has the claims that all nodes can use. The package never replaces a missing
// directory with an empty one. It deletes a directory only on request, and agent/runner decides
// when to request that.
package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

// Store has one directory per claim, named by the claim's UID. Its methods are safe for concurrent
// use.
type Store struct {
	// Dir is the parent of the claims' directories. An admin may mount another file system there.
	Dir string
	// Ledger is a directory that records which claims have had data in Dir. It has one file per
	// claim, which contains the claim's name. Ledger must be outside Dir. The ledger then stays
	// readable when the file system of Dir is not mounted, so the store can notice that data is
	// missing.
	Ledger string
	// Changed is called when the result of List has changed. It must not block.
	Changed func()

	// shared is true if other nodes use Dir too.
	shared bool

	mu sync.Mutex // serializes the creation of directories
	// grouped maps a claim's UID to the last Owner whose FSGroup was applied to the claim's files.
	grouped sync.Map
}

// validUID matches the UIDs that are safe to use as a file name.
var validUID = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// pathOf returns the path of a claim's directory. It fails if the UID is not safe as a file name.
func (s *Store) pathOf(uid string) (string, error) {
	if !validUID.MatchString(uid) {
		return "", fmt.Errorf("invalid UID %q", uid)
	}
	return filepath.Join(s.Dir, uid), nil
}

// deleting is the suffix of a directory that is being deleted.
const deleting = ".deleting"

// Protect creates Dir if necessary, and denies the node's other users access to it. This is
// necessary because the claims' own directories are writable for all users.
func (s *Store) Protect() error {
	return errors.Join(os.MkdirAll(s.Dir, 0o700), os.Chmod(s.Dir, 0o700))
}

// OwnDisk reports whether Dir is on another file system than its parent.
func (s *Store) OwnDisk() bool {
	var dir, parent syscall.Stat_t
	return syscall.Stat(s.Dir, &dir) == nil && syscall.Stat(filepath.Dir(s.Dir), &parent) == nil && dir.Dev != parent.Dev
}

// List maps the UID of each claim that has a directory here to the claim's name. The node reports
// the result in spec.NodeInfo.Volumes.
func (s *Store) List() map[string]string { return s.list(spec.MaxNodeVolumes) }

func (s *Store) list(limit int) map[string]string {
	entries, _ := os.ReadDir(s.Dir) // a missing directory has no volumes
	claims := map[string]string{}
	for _, e := range entries {
		if uid := strings.TrimSuffix(e.Name(), deleting); validUID.MatchString(uid) && len(claims) < limit {
			// If an admin has put the directory here, the ledger has no file for it. The claim's
			// name is then empty.
			name, _ := os.ReadFile(filepath.Join(s.Ledger, uid))
			claims[uid] = strings.TrimSpace(string(name))
		}
	}
	return claims
}

// Owner has the user and group IDs for a claim's directory, as they are stored on disk. The value
// -1 leaves an ID unchanged.
type Owner struct {
	// Root is the host ID of the pod's root user. It becomes the user and group of a new directory.
	Root int
	// FSGroup is the group that gets read and write access to all files.
	FSGroup int
	// Pod identifies the pod's instance. If it is set, FSGroup is applied to all files once for
	// each instance. If it is empty, FSGroup is applied only if the top directory has the wrong
	// group or mode.
	Pod string
}

// Prepare returns the path of a claim's directory. It creates a missing directory with the mode
// 0777, but only if v.Create is set and the directory has never existed.
func (s *Store) Prepare(namespace string, v spec.AssignedVolume, owner Owner) (string, error) {
	path, err := s.pathOf(v.UID)
	if err != nil {
		return "", err
	}
	if err := s.ensure(path, namespace+"/"+v.Claim, v, owner.Root); err != nil {
		return "", err
	}
	if err := limitSize(path, v.StorageBytes); err != nil {
		return "", fmt.Errorf("set its quota: %w", err)
	}
	if owner.FSGroup >= 0 {
		last, _ := s.grouped.Swap(v.UID, owner)
		if err := giveToGroup(path, owner.FSGroup, owner.Pod != "" && last != owner); err != nil {
			s.grouped.Delete(v.UID)
			return "", fmt.Errorf("apply fsGroup: %w", err)
		}
	}
	return path, nil
}

// ensure creates the claim's directory if it is missing and may be created (see Prepare). It then
// records the claim in the ledger.
func (s *Store) ensure(path, claim string, v spec.AssignedVolume, root int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	// An admin may have mounted another file system on Dir since the agent started, so set the mode
	// again.
	if err := s.Protect(); err != nil {
		return err
	}
	entry := filepath.Join(s.Ledger, v.UID)
	_, err := os.Stat(path)
	_, ledgerErr := os.Stat(entry)
	if errors.Is(err, fs.ErrNotExist) {
		if !v.Create || !errors.Is(ledgerErr, fs.ErrNotExist) {
			return fmt.Errorf("its data is missing: bring back %s, or delete the claim and the pod to begin without data", path)
		}
		if err = s.checkNoEarlierData(claim, v.UID); err == nil {
			err = s.create(path, root)
		}
	}
	if err != nil || ledgerErr == nil {
		return err
	}
	if err := os.MkdirAll(s.Ledger, 0o700); err != nil {
		return err
	}
	defer s.Changed()
	return errors.Join(atomicfile.SyncParent(s.Ledger), atomicfile.WriteDurable(entry, []byte(claim+"\n"), 0o600))
}

// checkNoEarlierData fails if the shared directory has the data of a claim with the same name but
// another UID. Such data can exist after the cluster was restored from an older snapshot. The
// function checks nothing for claims on the node's own disk, because the leading coordinator checks
// those claims.
func (s *Store) checkNoEarlierData(claim, uid string) error {
	if !s.shared {
		return nil
	}
	for other, name := range s.list(math.MaxInt) {
		if name == claim && other != uid {
			return fmt.Errorf("%s has data of an earlier claim with this name: unless it is being deleted, rename %s to %s or delete it",
				s.Dir, other, uid)
		}
	}
	return nil
}

// create creates a claim's directory. It prepares the directory under another name and then renames
// it, so that the directory never appears with a wrong owner or mode. In a shared store it creates
// the directory in place, because a rename could replace a directory that another node has just
// created.
func (s *Store) create(path string, root int) error {
	draft := path
	if !s.shared {
		draft = filepath.Join(s.Dir, "new")
		if len(s.List()) >= spec.MaxNodeVolumes {
			return fmt.Errorf("this node already has %d volumes", spec.MaxNodeVolumes)
		}
	}
	if err := os.MkdirAll(draft, 0o700); err != nil {
		return err
	}
	err := errors.Join(os.Chown(draft, root, root), os.Chmod(draft, 0o777), startProject(draft))
	if err == nil && draft != path {
		err = os.Rename(draft, path)
	}
	return errors.Join(err, atomicfile.SyncParent(path), atomicfile.SyncParent(s.Dir))
}

// groupDirBits gives a directory's group full access to it. The setgid bit makes new files inherit
// that group.
const groupDirBits = fs.ModeSetgid | 0o770

// maxDepth limits how deep giveTree descends, because each level needs open files.
const maxDepth = 256

// giveToGroup lets a group read and write all files below path. If the parameter always is false
// and the top directory already has the right group and mode, it does nothing. It changes the top
// directory last, so that the next call repeats an interrupted run.
func giveToGroup(path string, gid int, always bool) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	alreadyGiven := int(info.Sys().(*syscall.Stat_t).Gid) == gid && info.Mode()&groupDirBits == groupDirBits
	if alreadyGiven && !always {
		return nil
	}
	// Another pod may be using the directory, and could replace a file with a symlink. os.Root
	// keeps all changes inside the directory.
	root, err := os.OpenRoot(path)
	if err != nil {
		return err
	}
	defer root.Close()
	return giveTree(root, ".", gid, 0)
}

// giveTree sets the group of the named file in dir to gid, and lets that group read and write the
// file. For a directory, it first does the same for all files below it. Running pods may delete
// files at any time, so a missing file is no error.
func giveTree(dir *os.Root, name string, gid, depth int) error {
	info, err := dir.Lstat(name)
	bits := fs.FileMode(0o660)
	if err == nil && info.IsDir() {
		bits = groupDirBits
		err = giveContent(dir, name, gid, depth)
	}
	if err == nil {
		err = dir.Lchown(name, -1, gid)
	}
	if err == nil && info.Mode()&fs.ModeSymlink == 0 {
		err = dir.Chmod(name, info.Mode()|bits)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func giveContent(parent *os.Root, name string, gid, depth int) error {
	if depth == maxDepth {
		return fmt.Errorf("%s is more than %d directories deep", name, maxDepth)
	}
	// A pod may have replaced the directory with another kind of file. With the suffix "/.", the
	// call opens only a directory.
	dir, err := parent.OpenRoot(name + "/.")
	if err != nil {
		return err
	}
	defer dir.Close()
	list, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer list.Close()
	for {
		names, err := list.Readdirnames(256)
		if errors.Is(err, io.EOF) {
			return nil
		}
		for i := 0; i < len(names) && err == nil; i++ {
			err = giveTree(dir, names[i], gid, depth+1)
		}
		if err != nil {
			return err
		}
	}
}

// Resize raises the quota of a claim that is in use.
func (s *Store) Resize(v spec.AssignedVolume) error {
	path, err := s.pathOf(v.UID)
	if err != nil {
		return err
	}
	return limitSize(path, v.StorageBytes)
}

// Usage measures a claim's directory. The result is zero if that fails.
func (s *Store) Usage(ctx context.Context, uid string) (used dirtree.Usage) {
	if path, err := s.pathOf(uid); err == nil {
		used, _ = dirtree.DiskUsage(ctx, path, nil)
	}
	return used
}

// Remove deletes a claim's directory. It renames the directory first, so that no pod can mount
// partly deleted data.
func (s *Store) Remove(uid string) error {
	path, err := s.pathOf(uid)
	if err != nil {
		return err
	}
	if err := os.Rename(path, path+deleting); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := dirtree.RemoveAll(path + deleting); err != nil {
		return err
	}
	s.grouped.Delete(uid)
	s.Changed()
	return os.RemoveAll(filepath.Join(s.Ledger, uid))
}
