package supervisor

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"
)

// Supervisors keep running across upgrades, so the encoding of existing fields must never change.
func TestMessagesKeepTheirEncoding(t *testing.T) {
	start := StartConfig{
		Name: "main", Instance: "3-abcd", Attempt: 3, Argv: []string{"sh", "", "-c"}, Env: []string{"A=1"}, WorkingDir: "/w", UID: 0, GID: 7,
		Mounts: []Mount{{Source: "/a/s", Target: "/t", Within: "/a", SubPath: "p", ReadOnly: true}, {HostPath: true}, {}},
		Groups: []int64{0, 9}, ReadOnlyRoot: true, DropCapabilities: ^uint64(4), AmbientCapabilities: 4, Seccomp: []byte{1, 2},
		Cgroups: []string{"/c"}, OOMCount: "/o", Hidden: []string{"/h"}, StopSignal: 3, TerminationLog: "/l",
		Image: &Image{ID: "id", LayerDir: "/d", Layers: []string{"2", "1"}, Volumes: []string{"/v"}, PodDir: "/p", Users: IDRange{100, 10}},
	}
	init := initConfig{
		StartConfig: StartConfig{UID: -1, GID: -1, NoNewPrivileges: true, FallbackToLogs: true},
		isolation:   IsolationFull, pids: pidsOfNode, hostname: "h", workDir: "/w", temp: "/t", timerSlack: 50,
	}
	state := State{Fence: "kernel", Fenced: true, Changes: 5, Containers: []ContainerRecord{
		{Name: "a", Instance: "0-1", Running: true, Started: time.Unix(5, 7), PID: 4711, Change: 3, Image: "id"},
		{Attempt: 8, Finished: time.Unix(9, 1), ExitCode: 137, Signal: 9, Reason: "Error", DroppedLines: 4, FallbackToLogs: true},
	}}
	request := ExecRequest{Argv: []string{"x", ""}, Env: []string{"A=b"}, Timeout: time.Second, OutputLimit: 7, TTY: true}
	reply := ExecReply{ExitCode: -1, Stdout: []byte("o"), Stderr: []byte{0, 1}, Duration: 3, CPU: 4}
	for _, tc := range []struct {
		in, out message
		hex     string
	}{
		{&start, &StartConfig{}, "01046d61696e0206332d6162636403010604027368040004022d630503413d3106022f77070102080110091401042f612f73" +
			"02022f7403010204017005022f61090306010209000a01000a01120b01020d022f630e022f6f0f0109100108110201021202" +
			"2f68131d0102696402022f6403013203013104022f7605022f700602c80107011414010615022f6c"},
		{&state, &State{}, "01066b65726e656c020102031d0101610203302d3104010205058ec8afa0250b02ce490c01060d026964031e030110060582" +
			"e88887430702920208011209054572726f720a01080e010204010a"},
		{&request, &ExecRequest{}, "01017801000203413d62030580a8d6b90704010e050102"},
		{&reply, &ExecReply{}, "01010102016f03020001040106050108"},
		{&init, &initConfig{}, "01060c0102160102020466756c6c03016804022f7705022f74060164070104"},
		{&instanceRequest{"main", "3-a", time.Second}, &instanceRequest{}, "01046d61696e0203332d61030580a8d6b907"},
		{newError(CodeFenced, "late"), &Error{}, "01010c02046c617465"},
	} {
		b := marshal(tc.in)
		if got := hex.EncodeToString(b); got != tc.hex {
			t.Errorf("%T is encoded as %s, want %s", tc.in, got, tc.hex)
		}
		if err := unmarshal(b, tc.out); err != nil || !reflect.DeepEqual(tc.in, tc.out) {
			t.Errorf("got %+v, %v; want %+v", tc.out, err, tc.in)
		}
	}
}

func TestUnknownFieldsAreSkipped(t *testing.T) {
	b := slices.Concat(appendBytes(nil, 200, "from a later version"), appendInt(nil, 0, 1), marshal(&ExecReply{ExitCode: 7}))
	var r ExecReply
	if err := unmarshal(b, &r); err != nil || r.ExitCode != 7 {
		t.Errorf("got %+v, %v", r, err)
	}
}

func TestSupervisorOfAnUnsupportedVersionIsRefused(t *testing.T) {
	for _, version := range []byte{2, Version + 3} {
		c := Client{Dir: t.TempDir()}
		dir, err := os.Open(c.Dir)
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("unix", fdPath(int(dir.Fd()))+"/"+SocketFile)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				readFrame(conn)
				conn.Write([]byte{0, 0, 0, 0, version, msgChanged})
				conn.Close()
			}
		}()
		if _, err := c.State(t.Context()); !errors.Is(err, ErrVersion) {
			t.Errorf("State of version %d: %v", version, err)
		}
		if err := c.Watch(t.Context(), func(State) { t.Errorf("a state of version %d was read", version) }); !errors.Is(err, ErrVersion) {
			t.Errorf("Watch of version %d: %v", version, err)
		}
		l.Close()
		dir.Close()
	}
}

func TestOverlongFrameIsRefusedUnread(t *testing.T) {
	h := binary.LittleEndian.AppendUint32(nil, MaxFrame+1)
	r := io.MultiReader(bytes.NewReader(append(h, Version, reqState)), neverRead{t})
	if _, err := readFrame(r); !errors.Is(err, errFrame) {
		t.Errorf("got %v", err)
	}
}

type neverRead struct{ t *testing.T }

func (n neverRead) Read([]byte) (int, error) {
	n.t.Error("the body was read")
	return 0, io.EOF
}

func TestReadFrameDoesNotReadAhead(t *testing.T) {
	b := appendFrame(nil, reqAttach, []byte("body"))
	b = append(b, "next"...)
	r := bytes.NewReader(b)
	f, err := readFrame(r)
	if err != nil || string(f.body) != "body" || f.kind != reqAttach || f.version != Version || r.Len() != 4 {
		t.Errorf("got %+v, %v, %d bytes left", f, err, r.Len())
	}
}

func TestErrorsKeepTheirCode(t *testing.T) {
	var e *Error
	if err := decodeError(errorBody(newError(CodeFenced, "too late"))); !errors.As(err, &e) || e.Code != CodeFenced || e.Text != "too late" {
		t.Errorf("got %v", err)
	}
	if err := decodeError(errorBody(io.EOF)); !errors.As(err, &e) || e.Code != CodeOther || e.Text != "EOF" {
		t.Errorf("got %v", err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(marshal(&StartConfig{Name: "a", Argv: []string{"b"}, Mounts: []Mount{{Source: "c"}}}))
	f.Add([]byte{3, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, m := range []message{&instanceRequest{}, &StartConfig{}, &State{}, &ExecRequest{}, &ExecReply{}, &initConfig{}} {
			unmarshal(b, m)
		}
		decodeError(b)
		readFrame(bytes.NewReader(b))
	})
}
