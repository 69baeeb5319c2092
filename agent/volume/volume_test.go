package volume

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

const uid = "0b0e7c5e-1111-4222-8333-444455556666"

var unchanged = Owner{Root: -1, FSGroup: -1}

func newStore(t *testing.T) *Store {
	dir := t.TempDir()
	return &Store{Dir: filepath.Join(dir, "volumes"), Ledger: filepath.Join(dir, "ledger"), Changed: func() {}}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestADirectoryIsCreatedOnlyOnceAndOnlyWithPermission(t *testing.T) {
	s := newStore(t)
	mustBeMissing := func(create bool) {
		t.Helper()
		if _, err := s.Prepare("ns", spec.AssignedVolume{UID: uid, Create: create}, unchanged); err == nil ||
			!strings.Contains(err.Error(), "its data is missing") || len(s.List()) > 0 {
			t.Fatalf("got %v and the directories %v", err, s.List())
		}
	}
	mustBeMissing(false)
	path, err := s.Prepare("ns", spec.AssignedVolume{UID: uid, Create: true}, unchanged)
	must(t, err)
	if s.List()[uid] != "ns/" {
		t.Fatalf("List: %v", s.List())
	}
	must(t, os.Rename(s.Dir, s.Dir+".unmounted"))
	mustBeMissing(true)
	must(t, os.Remove(s.Dir))
	must(t, os.Rename(s.Dir+".unmounted", s.Dir))
	if again, err := s.Prepare("ns", spec.AssignedVolume{UID: uid}, unchanged); err != nil || again != path {
		t.Fatalf("with the data back: %q, %v", again, err)
	}
	for range 2 {
		must(t, s.Remove(uid))
	}
	mustBeMissing(false)
}

func TestAnInterruptedDeletionStaysListedAndIsNotUsed(t *testing.T) {
	s := newStore(t)
	must(t, os.MkdirAll(filepath.Join(s.Dir, uid+deleting), 0o700))
	if _, err := s.Prepare("ns", spec.AssignedVolume{UID: uid}, unchanged); err == nil || len(s.List()) != 1 {
		t.Fatalf("got %v and the directories %v", err, s.List())
	}
	must(t, s.Remove(uid))
	if len(s.List()) > 0 {
		t.Errorf("List: %v", s.List())
	}
}

func TestOtherUsersCannotEnterAMountedDisk(t *testing.T) {
	s := newStore(t)
	must(t, os.Mkdir(s.Dir, 0o755))
	_, err := s.Prepare("ns", spec.AssignedVolume{UID: uid, Create: true}, unchanged)
	must(t, err)
	if info, err := os.Stat(s.Dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("got %v, %v", info, err)
	}
}

func TestOnlyAUIDNamesADirectory(t *testing.T) {
	s := newStore(t)
	for _, name := range []string{"", "..", uid + "/x"} {
		if _, err := s.Prepare("ns", spec.AssignedVolume{UID: name, Create: true}, unchanged); err == nil || s.Remove(name) == nil {
			t.Errorf("%q is accepted", name)
		}
	}
}

func TestFSGroupGetsExistingFilesOnceAndFollowsNoLink(t *testing.T) {
	s := newStore(t)
	v := spec.AssignedVolume{UID: uid, Create: true}
	gid := os.Getegid()
	if os.Geteuid() == 0 {
		gid = 4321
	}
	path, err := s.Prepare("ns", v, unchanged)
	must(t, err)
	file, outside := filepath.Join(path, "dir", "file"), filepath.Join(s.Ledger, uid)
	must(t, os.Mkdir(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, nil, 0o600))
	must(t, os.Symlink(outside, filepath.Join(path, "link")))
	mustHave := func(path string, mode fs.FileMode, gid int) {
		t.Helper()
		_, err := s.Prepare("ns", v, Owner{Root: -1, FSGroup: gid})
		must(t, err)
		info, err := os.Stat(path)
		must(t, err)
		if info.Mode() != mode || int(info.Sys().(*syscall.Stat_t).Gid) != gid {
			t.Errorf("%s has the mode %v and the group %d, want %v and %d", path, info.Mode(), info.Sys().(*syscall.Stat_t).Gid, mode, gid)
		}
	}
	mustHave(file, 0o660, gid)
	mustHave(filepath.Dir(file), fs.ModeDir|fs.ModeSetgid|0o770, gid)
	if info, err := os.Stat(outside); err != nil || info.Mode() != 0o600 {
		t.Errorf("the link's target has changed: %v, %v", info, err)
	}
	must(t, os.Chmod(file, 0o600))
	mustHave(file, 0o600, gid)
}
