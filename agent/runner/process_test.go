package runner_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	code := m.Run()
	containertest.RemoveSupervisor()
	os.Exit(code)
}

// node is a Runner that starts real processes.
type node struct {
	*runner.Runner
	events *event.Recorder
	stop   func()
}

func startNode(t *testing.T, dir string) *node {
	t.Helper()
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	cfg := process.Config{DataDir: dir, SupervisorArgv: []string{containertest.BuildSupervisor(t)}, Log: log}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	runtime, err := process.New(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	addresses, err := network.Open(network.Config{Path: dir + "/state/addresses.json", Node: 9}, log)
	if err != nil {
		t.Fatal(err)
	}
	n := &node{events: event.New("agent", "n1")}
	host := podconfig.Node{Name: "n1", Path: os.Getenv("PATH"), RunAsUID: -1, RunAsGID: -1, Isolation: "full", HostPathAllow: []string{dir}}
	n.Runner, err = runner.New(runner.Config{Node: host, StateDir: dir + "/state/pods", HostIP: "127.0.0.1"}, runner.Deps{
		Space:   func() datadir.Space { return datadir.Space{} },
		Runtime: runtime, ProbeReports: runner.NewProbeReports(), Addresses: addresses,
		Prober: &fixture{rows: map[spec.ProbeID]prober.Target{}}, Events: n.events, Log: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	rctx, rcancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(rctx) }()
	n.stop = func() {
		rcancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
		if t.Failed() { // remove leftover pods
			if l, err := runtime.List(context.Background()); err == nil {
				for _, p := range l.Pods {
					if err := runtime.RemovePod(context.Background(), p.PodRef); err != nil {
						t.Log(err)
					}
				}
			}
		}
		if err := runtime.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	}
	return n
}

// until polls the pod's status until the callback returns true.
func (n *node) until(t *testing.T, what string, ok func(spec.ReportedStatus, bool) bool) spec.ReportedStatus {
	t.Helper()
	deadline := time.Now().Add(15 * time.Second)
	for {
		all, _ := n.All(t.Context())
		var s spec.ReportedStatus
		if len(all) > 0 {
			s = all[0]
		}
		if ok(s, len(all) > 0) {
			return s
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within 15 s; status %+v", what, s)
		}
		time.Sleep(2 * time.Millisecond)
	}
}

func TestRealPodLivesThroughCrashAndRestartOfTheAgent(t *testing.T) {
	testenv.Slow(t, "starts processes")
	dir := t.TempDir()
	n := startNode(t, dir)
	defer func() { n.stop() }()
	p := pod("11111111-2222-3333-4444-555555555555")
	out := filepath.Join(dir, "out")
	p.Spec.TerminationGrace = 5 * time.Second
	p.Spec.Volumes = []spec.Volume{{Name: "v", HostPath: out, HostPathType: "DirectoryOrCreate"}}
	c := &p.Spec.Containers[0]
	c.Mounts = []spec.Mount{{Volume: "v", Path: out}}
	c.Env = []spec.EnvVar{{Name: "OUT", Value: out}, {Name: "IP", FieldPath: "status.podIP"}}
	c.Command = []string{
		"/bin/sh", "-c",
		`env >>"$OUT/env"; cat "$MUSTER_POD_DIR/epoch" >>"$OUT/epoch"; trap 'exit 0' TERM; while [ ! -e "$OUT/crash" ]; do ` +
			`sleep 0.02; done; rm "$OUT/crash"; exit 3`,
	}
	set := runner.Assignments{Session: 1, Full: true, Assigned: []runner.Assignment{fast(p, 42)}}

	begin := time.Now()
	n.Assign(set)
	running := func(restarts int32) func(spec.ReportedStatus, bool) bool {
		return func(s spec.ReportedStatus, ok bool) bool {
			return ok && len(s.Status.Containers) == 1 && s.Status.Ready() && s.Status.Containers[0].Restarts == restarts
		}
	}
	n.until(t, "start", running(0))
	t.Logf("ready after %v", time.Since(begin))

	crash := func() {
		for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(2 * time.Millisecond) {
			if env, _ := os.ReadFile(out + "/epoch"); len(env) > 0 { // the shell has started
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("the container's shell does not start")
			}
		}
		if err := os.WriteFile(out+"/crash", nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	crash()
	begin = time.Now()
	s := n.until(t, "restart", running(1))
	t.Logf("restarted after %v", time.Since(begin))
	if last := s.Status.Containers[0].Last.Terminated; last == nil || last.ExitCode != 3 || last.Reason != "Error" {
		t.Errorf("last state %+v", last)
	}
	env, err := os.ReadFile(out + "/env")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"MUSTER_EPOCH=42\n", "IP=127.77.9.1\n", "MUSTER_POD_UID=" + p.UID + "\n", "PATH=" + os.Getenv("PATH") + "\n",
	} {
		if !strings.Contains(string(env), want) {
			t.Errorf("no %q in the environment:\n%s", want, env)
		}
	}
	if epoch, err := os.ReadFile(out + "/epoch"); err != nil || !strings.HasPrefix(string(epoch), "42\n") {
		t.Errorf("epoch file %q, %v", epoch, err)
	}

	n.stop()
	n = startNode(t, dir)
	after := n.until(t, "adoption", running(1))
	if !reflect.DeepEqual(s, after) {
		t.Errorf("status after the agent's restart\n%+v\nwas\n%+v", after, s)
	}
	set.Session, set.Assigned[0].Stop = 2, true
	n.Assign(set)
	n.until(t, "stop", func(s spec.ReportedStatus, ok bool) bool { return ok && s.Stopped })
	n.Assign(runner.Assignments{Session: 2, Full: true})
	n.until(t, "forget", func(_ spec.ReportedStatus, ok bool) bool { return !ok })
}

func TestRealInitContainersAndSidecarsRunInOrder(t *testing.T) {
	testenv.Slow(t, "starts processes")
	dir := t.TempDir()
	n := startNode(t, dir)
	defer func() { n.stop() }()
	p := pod("11111111-2222-3333-4444-666666666666")
	out := filepath.Join(dir, "out")
	log := filepath.Join(out, "log")
	p.Spec.Volumes = []spec.Volume{{Name: "v", HostPath: out, HostPathType: "DirectoryOrCreate"}}
	// serve returns a shell command that logs one line when it starts. On SIGTERM, the command logs
	// another line and exits.
	serve := func(name string) []string {
		return []string{
			"/bin/sh", "-c",
			fmt.Sprintf(`echo %[1]s up >>%[2]s; trap 'echo %[1]s down >>%[2]s; exit 0' TERM; while :; do sleep 0.02; done`, name, log),
		}
	}
	p.Spec.TerminationGrace = 10 * time.Second
	p.Spec.InitContainers = []spec.Container{
		{Name: "first", Command: []string{"/bin/sh", "-c", "sleep 0.1; echo first >>" + log}},
		{Name: "side", Command: serve("side"), RestartPolicy: spec.RestartAlways},
		{
			Name: "second", Command: []string{
				"/bin/sh", "-c", fmt.Sprintf("until grep -q side %[1]s; do sleep 0.02; done; echo second >>%[1]s", log),
			},
		},
	}
	p.Spec.Containers[0].Command = serve("web")
	for _, c := range p.Spec.AllContainers() {
		c.Mounts = []spec.Mount{{Volume: "v", Path: out}}
	}
	n.Assign(runner.Assignments{Session: 1, Full: true, Assigned: []runner.Assignment{fast(p, 1)}})
	s := n.until(t, "start", func(s spec.ReportedStatus, ok bool) bool {
		text, _ := os.ReadFile(log)
		return ok && s.Status.Ready() && strings.Contains(string(text), "web up")
	})
	if all := s.Status.InitContainers; len(all) != 3 || !all[0].Ready || !all[1].Ready ||
		all[1].State.Running == nil || all[2].State.Terminated == nil {
		t.Errorf("init containers %+v", all)
	}
	n.Assign(runner.Assignments{Session: 1, Full: true})
	n.until(t, "forget", func(_ spec.ReportedStatus, ok bool) bool { return !ok })
	text, err := os.ReadFile(log)
	if want := "first\nside up\nsecond\nweb up\nweb down\nside down\n"; err != nil || string(text) != want {
		t.Errorf("what happened: %v\n%swant\n%s", err, text, want)
	}
}
