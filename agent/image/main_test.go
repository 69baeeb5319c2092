package image

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// roleVariable is the environment variable that selects what a re-executed test binary does.
const roleVariable = "IMAGE_TEST_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case "tree":
		printTree(os.Args[1], os.Args[2])
	case "churn":
		churn(os.Args[1], os.Args[2])
	default:
		os.Exit(m.Run())
	}
	unix.Exit(0)
}

func self(t testing.TB, role string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", args...)
	cmd.Env, cmd.Dir = []string{roleVariable + "=" + role, "GOCOVERDIR=/tmp", "GORACE=atexit_sleep_ms=0"}, "/"
	return cmd
}

// mayMount returns process attributes that let a child process mount file systems in a private
// mount namespace. The child keeps its user ID.
func mayMount() *syscall.SysProcAttr {
	if os.Geteuid() == 0 {
		return &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	}
	return &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWNS | unix.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Geteuid(), HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getegid(), HostID: os.Getegid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_DAC_OVERRIDE},
	}
}

// rerun runs a test in a new process.
func rerun(t *testing.T, test string, attr *syscall.SysProcAttr) {
	t.Helper()
	cmd := self(t, "rerun", "-test.v", "-test.run=^"+test+"$")
	cmd.SysProcAttr = attr
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+test) {
		t.Errorf("%v\n%s", err, out)
	}
}

// tree maps each path to a description of the file: "dir MODE", "fifo MODE", "-> TARGET" or "MODE
// CONTENT". The owner ("uid=N") and extended attributes may follow.
type tree map[string]string

// treeOf mounts an image as a container would, and returns its files.
func treeOf(t testing.TB, s *Store, id string) (files tree) {
	t.Helper()
	layers, release, err := s.Acquire(id)
	check(t, err)
	defer release()
	cmd := self(t, "tree", strings.Join(layers.Names, ":"), t.TempDir())
	cmd.Dir, cmd.SysProcAttr, cmd.Stderr = layers.Dir, mayMount(), t.Output()
	out, err := cmd.Output()
	check(t, err)
	check(t, json.Unmarshal(out, &files))
	return files
}

func printTree(lower, empty string) {
	options := "lowerdir=" + lower + ":" + empty
	if os.Geteuid() != 0 {
		options += ",userxattr"
	}
	must(0, unix.Mount("overlay", empty, "overlay", 0, options))
	must(0, os.Chdir(empty))
	files := tree{}
	filepath.Walk(".", func(name string, info fs.FileInfo, err error) error {
		stat := must(info, err).Sys().(*syscall.Stat_t)
		text := fmt.Sprintf("%o", stat.Mode&0o7777)
		switch info.Mode().Type() {
		case fs.ModeDir:
			text = "dir " + text
		case fs.ModeNamedPipe:
			text = "fifo " + text
		case fs.ModeSymlink:
			text = "-> " + must(os.Readlink(name))
		case 0:
			text = strings.TrimSpace(text + " " + string(must(os.ReadFile(name))))
		default:
			text = "device"
		}
		if int(stat.Uid) != os.Geteuid() {
			text += fmt.Sprint(" uid=", stat.Uid)
		}
		names := make([]byte, 1024)
		for attr := range strings.SplitSeq(string(names[:must(unix.Llistxattr(name, names))]), "\x00") {
			if attr != "" && attr != "security.selinux" {
				text += " " + attr
			}
		}
		files[name] = text
		return nil
	})
	json.NewEncoder(os.Stdout).Encode(files)
}

// churn pulls and removes an image in a loop, until the process is killed.
func churn(dir, ref string) {
	s := must(New(Config{Dir: dir}))
	fmt.Println("started")
	for {
		must(s.Pull(context.Background(), ref, nil, nil))
		must(0, s.Remove(context.Background(), ref))
	}
}
