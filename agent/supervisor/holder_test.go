package supervisor

import (
	"os"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestSharedHolderHasItsNameBeforeAContainerStarts(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "a shared PID namespace needs root")
	}
	runtime.LockOSThread() // the holder dies with this thread
	defer runtime.UnlockOSThread()
	var h holder
	_, err := h.fork(nil, true, func() (int, error) {
		name, err := os.ReadFile("/proc/" + strconv.Itoa(h.pid) + "/comm")
		if string(name) != "pause\n" {
			t.Errorf("process 1 has the name %q", name)
		}
		return 0, err
	})
	if err != nil {
		t.Fatal(err)
	}
	pid := h.pid
	h.close()
	var status unix.WaitStatus
	if _, err := unix.Wait4(pid, &status, 0, nil); err != nil || status != 0 {
		t.Errorf("without its supervisor, the holder ends with %v, %v", status, err)
	}
}
