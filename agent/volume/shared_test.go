package volume

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const someClaim = "01234567-0123-0123-0123-0123456789ab"

func mustRun(t *testing.T, script string, args ...string) {
	t.Helper()
	if out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func TestOnlyTheSameDirectoryHasTheSameID(t *testing.T) {
	dir, copied := t.TempDir(), t.TempDir()
	node := func(dir string) *Shared { return NewShared(dir, filepath.Join(t.TempDir(), "seen"), func() {}) }
	first := node(dir)
	id, err := first.identify()
	if err != nil {
		t.Fatal(err)
	}
	mustOpen := func(s *Shared, problem string) {
		t.Helper()
		if _, err := s.Open(id); (err == nil) != (problem == "") || err != nil && !strings.Contains(err.Error(), problem) {
			t.Errorf("Open: %v, want %q", err, problem)
		}
	}
	mustOpen(node(dir), "")
	mustOpen(node(t.TempDir()), "is not the shared directory")
	mustRun(t, `cp -a "$1/." "$2"`, dir, copied)
	mustOpen(node(copied), "is a copy")
	mustRun(t, `sed -i 2d "$1/muster-id"; rm -r "$2"/*`, copied, dir)
	mustOpen(node(copied), "")
	mustOpen(first, "mount the shared file system")
}

func TestNoNodeReplacesTheMissingDataOfASharedClaim(t *testing.T) {
	dir, v := t.TempDir(), spec.AssignedVolume{Claim: "data", UID: someClaim, Create: true}
	path, err := NewShared(dir, "", nil).store.Prepare("default", v, Owner{Root: -1, FSGroup: -1})
	if err = errors.Join(err, os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	if _, err := NewShared(dir, "", nil).store.Prepare("default", v, Owner{Root: -1, FSGroup: -1}); err == nil {
		t.Error("a second node has created an empty directory")
	}
}

func TestANewSharedClaimDoesNotHideEarlierDataWithItsName(t *testing.T) {
	s := &NewShared(t.TempDir(), "", nil).store
	for i, uid := range []string{someClaim, "f" + someClaim[1:]} {
		_, err := s.Prepare("default", spec.AssignedVolume{Claim: "data", UID: uid, Create: true}, Owner{Root: -1, FSGroup: -1})
		if (err == nil) != (i == 0) {
			t.Errorf("claim %d: %v", i+1, err)
		}
	}
}

// "make soak SUITE=guest-amd64" runs this test on a kernel that certainly has quotas.
func TestAProjectQuotaEnforcesAClaimsSize(t *testing.T) {
	testenv.Slow(t, "makes a file system")
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "needs root and a loop device")
	}
	mustEnforceSize(t, "mkfs.ext4 -q -I 256 -O quota,project")
	if _, err := exec.LookPath("mkfs.xfs"); err == nil {
		mustEnforceSize(t, "mkfs.xfs -q")
	}
}

func mustEnforceSize(t *testing.T, mkfs string) {
	dir, image := t.TempDir(), filepath.Join(t.TempDir(), "disk")
	mustRun(t, `truncate -s 300M "$1"; `+mkfs+` "$1"`, image)
	if out, err := exec.Command("mount", "-o", "loop,prjquota", image, dir).CombinedOutput(); err != nil {
		t.Skipf("this kernel has no project quotas: %s", out)
	}
	defer syscall.Unmount(dir, syscall.MNT_DETACH)
	s, v := &Store{Dir: dir, Ledger: t.TempDir(), Changed: func() {}}, spec.AssignedVolume{UID: someClaim, Create: true, StorageBytes: 1 << 20}
	path, err := s.Prepare("default", v, Owner{Root: -1, FSGroup: -1})
	if err != nil {
		t.Fatal(err)
	}
	// Like a container, the writer lacks the capability that overrides quotas.
	const write = `setpriv --bounding-set -sys_resource dd if=/dev/zero of="$1/file" bs=1M count=2 conv=fsync`
	mustRun(t, write+" 2>&1 | grep -E 'quota exceeded|No space left'", path)
	v.StorageBytes = 4 << 20
	if err := s.Resize(v); err != nil {
		t.Fatal(err)
	}
	mustRun(t, write, path)
}
