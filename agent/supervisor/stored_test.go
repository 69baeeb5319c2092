package supervisor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/storedtest"
)

// Supervisors and the guard keep running across upgrades. So a newer agent reads their files, and
// exchanges messages with them.

var storedContainer = ContainerRecord{
	Name: "main", Instance: "3-abcd", Attempt: 3, Running: true, Started: time.Unix(5, 6), Finished: time.Unix(7, 8), ExitCode: 137,
	Signal: 9, Reason: ReasonError, DroppedLines: 4, Image: "image", FallbackToLogs: true,
}

func TestStoredFilesAreUnchanged(t *testing.T) {
	pod := PodRecord{
		UID: "uid", Epoch: 1, Namespace: "shop", Name: "web", Hostname: "host", IP: "10.0.0.1", FenceSlot: 2, Grace: time.Second,
		Created: time.Unix(3, 4), Isolation: IsolationFull, WorkDir: "/work", OwnNetwork: true, HostIPC: true, HostPID: true, SharePID: true,
		UserNamespace: true, Memory: []MemoryDir{{Path: "shm", Size: 5}}, Sysctls: []string{"a.b=6"},
	}
	process := ProcessRecord{PID: 1, StartTime: 2, BootID: "boot", Fence: FenceKernel, Version: 3}
	want := []any{pod, process, []ContainerRecord{storedContainer}}
	storedtest.Complete(t, want,
		"supervisor.ContainerRecord.PID", "supervisor.ContainerRecord.LogThrottled", "supervisor.ContainerRecord.Change")

	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "c/main_3-abcd"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(pod.Write(dir), process.Write(filepath.Join(dir, SupervisorFile)), storedContainer.Write(dir)); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"pod", "supervisor", "c/main_3-abcd/state"} {
		written, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		storedtest.Equal(t, filepath.Base(file)+".txt", written)
	}

	gotPod, podErr := ReadPodRecord(dir)
	gotProcess, processErr := ReadSupervisorRecord(dir)
	gotContainers, containersErr := ReadContainerRecords(dir)
	if got := []any{gotPod, gotProcess, gotContainers}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, errors.Join(podErr, processErr, containersErr), want)
	}
}

func TestStoredMessagesAreUnchanged(t *testing.T) {
	container := storedContainer
	container.PID = 10
	container.Change = 11
	container.LogThrottled = time.Unix(12, 13)
	messages := []message{
		&StartConfig{
			Name: "main", Instance: "3-abcd", Attempt: 3, Argv: []string{"sh"}, Env: []string{"A=1"}, WorkingDir: "/w", UID: 5, GID: 7,
			Groups: []int64{9}, ReadOnlyRoot: true, DropCapabilities: 2, AmbientCapabilities: 4, Seccomp: []byte{1}, Cgroups: []string{"/c"},
			OOMCount: "/o", Hidden: []string{"/h"}, StopSignal: 15, TerminationLog: "/l", OOMScoreAdj: 900,
			Mounts: []Mount{
				{Source: "/a/s", Target: "/t", Within: "/a", SubPath: "p", ReadOnly: true}, {HostPath: true}, {NoExec: true}, {Claim: true},
			},
			Image: &Image{
				ID: "id", LayerDir: "/d", Layers: []string{"1"}, Volumes: []string{"/v"}, PodDir: "/p", Users: IDRange{100, 10}, AppArmor: "a",
			},
		},
		&StartConfig{NoNewPrivileges: true}, &StartConfig{FallbackToLogs: true}, &StartConfig{Stdin: true}, &StartConfig{TTY: true},
		&State{Fence: FenceKernel, Fenced: true, Changes: 5, Containers: []ContainerRecord{container}},
		&ExecRequest{Argv: []string{"x"}, Env: []string{"A=1"}, Timeout: time.Second, OutputLimit: 7, TTY: true},
		&ExecReply{ExitCode: 1, Stdout: []byte("o"), Stderr: []byte("e"), Duration: 3, CPU: 4},
		newError(CodeFenced, "late"),
	}
	storedtest.Complete(t, messages)
	var written []byte
	for _, m := range messages {
		written = fmt.Appendf(written, "%x\n", marshal(m))
	}
	storedtest.Equal(t, "messages.txt", written)
}

func TestStoredNamesAndNumbersAreUnchanged(t *testing.T) {
	var text strings.Builder
	line := func(values ...any) { fmt.Fprintln(&text, values...) }
	line("files:", LockFile, SocketFile, FencedFile, WorkDir, VolumesDir, LogFile, OldLogFile, TerminationFile, tmpDir, upperDir, GuardSocket)
	line("isolation:", IsolationFull, IsolationUser, IsolationNone)
	line("fence:", FenceKernel, FenceBestEffort)
	line("reasons:", ReasonCompleted, ReasonError, ReasonOOMKilled, ReasonLeaseExpired, ReasonSupervisorDied)
	line("requests:", reqState, reqStart, reqStop, reqRemove, reqAttach, reqExec, reqWatch, reqInteract)
	line("responses:", msgOK, msgError, msgChanged)
	line("errors:", CodeOther, CodeNotFound, CodeNotRunning, CodeCannotStart, CodeTimeout, CodeFenced)
	line("page:", PageName, PageBytes, slotWords, wordEpoch, wordDeadline, wordArmed)
	status := fence.GuardStatus{BootID: "3b1c8f60-aaaa-4bbb-8ccc-00000000c0de", Agent: fence.AgentRunning, Supervisors: 7}
	storedtest.Complete(t, status)
	line("guard:", status)
	storedtest.Equal(t, "constants.txt", []byte(text.String()))
}
