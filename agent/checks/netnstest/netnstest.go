// Package netnstest runs a test in its own network namespace, where it may change addresses, routes
// and firewall rules.
package netnstest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// childVariable is set in a test binary that Enter has started.
const childVariable = "NETNSTEST_CHILD"

// IsInside reports whether this process runs in a namespace that Enter has created.
func IsInside() bool { return os.Getenv(childVariable) != "" }

// SetUp turns on the loopback interface of a new namespace. TestMain must call it first. Outside of
// such a namespace, it does nothing.
func SetUp() error {
	if !IsInside() {
		return nil
	}
	loopback, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	return netlink.LinkSetUp(loopback)
}

// Enter runs a top-level test again in a child process, as the root user in a new network
// namespace. In the child, Enter returns true, and the test may change the network and the state of
// the process. In the parent, Enter returns false after the child has ended, and the test must
// return.
func Enter(t *testing.T) bool {
	t.Helper()
	if IsInside() {
		return true
	}
	t.Parallel()
	short := fmt.Sprint("-test.short=", testing.Short())
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.run=^"+t.Name()+"$", short)
	cmd.Env = append(os.Environ(), childVariable+"=1", "GORACE=atexit_sleep_ms=0")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	switch out, err := cmd.CombinedOutput(); {
	case cmd.Process == nil:
		testenv.Unavailable(t, fmt.Sprint("cannot create a network namespace: ", err))
	case err == nil && strings.Contains(string(out), "--- SKIP: "+t.Name()+" "):
		t.Skipf("%s", out)
	case err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" "):
		t.Errorf("%v\n%s", err, out)
	}
	return false
}
