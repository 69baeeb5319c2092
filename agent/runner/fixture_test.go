package runner_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/lease"
	machine "github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// fixture is a runner on a fake runtime. It also acts as the prober, lease and event recorder, and
// records their calls.
type fixture struct {
	flushShared func()
	t           *testing.T
	dir         string
	fake        *containertest.Fake
	// listTakes delays the return of Runtime.List, so that the runner receives an outdated list.
	listTakes time.Duration
	// sandboxTakes delays Runtime.EnsurePod.
	sandboxTakes time.Duration
	// failures counts the calls of Deps.Failed.
	failures atomic.Int64
	// polls counts the calls of Runtime.List and Deps.Space.
	polls atomic.Int64
	// disk is the simulated disk, or nil.
	disk   atomic.Pointer[disk]
	r      *runner.Runner
	cfg    runner.Config
	leased bool
	// unassigned makes Slot fail with lease.ErrNotAssigned.
	unassigned bool
	// slotTakes is how long each call of Slot takes.
	slotTakes time.Duration
	log       *lockedBuffer
	stop      func()

	mu      sync.Mutex
	rows    map[spec.ProbeID]prober.Target
	reports *runner.ProbeReports
	pulls   []spec.ProbeID
	events  []string
	slots   map[string]int
	adopted []string
	ips     map[string]string
	// spent is the CPU usage of each probe.
	spent map[spec.ProbeID]machine.ProbeUsage
	// published records the host ports of each pod. It is nil for a node without a pod network.
	published map[string][]spec.Port
	// notify handles httpGet hooks.
	notify func(ctx context.Context, a *spec.HTTPAction, address string) error
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

func (b *fixture) Set(row prober.Target) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.rows[row.ID] = row
}

func (b *fixture) Remove(id spec.ProbeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.rows, id)
}

func (b *fixture) Trigger(id spec.ProbeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pulls = append(b.pulls, id)
}

func (b *fixture) Record(ref spec.ObjectRef, kind, reason, message string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.events = append(b.events, strings.Join([]string{ref.Name, ref.FieldPath, kind, reason, message}, " "))
}

// probeUsage implements Deps.ProbeUsage.
func (b *fixture) probeUsage(id spec.ProbeID) (time.Duration, int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.spent[id].CPU, b.spent[id].Attempts
}

// spend adds one attempt with the given CPU time to a probe's usage.
func (b *fixture) spend(id spec.ProbeID, cpu time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.spent[id]
	b.spent[id] = machine.ProbeUsage{CPU: s.CPU + cpu, Attempts: s.Attempts + 1}
}

func (b *fixture) recordedEvents() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.events)
}

func (b *fixture) hasEvent(part string) bool {
	return slices.ContainsFunc(b.recordedEvents(), func(e string) bool { return strings.Contains(e, part) })
}

func (b *fixture) Slot(ctx context.Context, uid string, epoch int64) (int, error) {
	select {
	case <-time.After(b.slotTakes):
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	k := fmt.Sprint(uid, ".", epoch)
	if b.unassigned {
		return 0, fmt.Errorf("pod %s: %w", uid, lease.ErrNotAssigned)
	}
	if b.slots[k] == 0 {
		b.slots[k] = len(b.slots) + 1
	}
	return b.slots[k], nil
}

func (b *fixture) refuse(on bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unassigned = on
}

func (b *fixture) Adopt(uid string, epoch int64, slot int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.slots[fmt.Sprint(uid, ".", epoch)] = slot
	b.adopted = append(b.adopted, uid)
}

func (b *fixture) lease(uid string, epoch int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.slots, fmt.Sprint(uid, ".", epoch))
}

var _ runner.Lease = (*lease.Lease)(nil)

// leases implements runner.Lease. The fixture itself can't, because Deps.Addresses needs a
// different method with the name Release.
type leases struct{ *fixture }

func (l leases) Live(uid string, epoch int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots[fmt.Sprint(uid, ".", epoch)] != 0 && !l.unassigned
}
func (l leases) Release(uid string, epoch int64) { l.lease(uid, epoch) }

type addresses struct{ *fixture }

func (a addresses) Allocate(uid string) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ips[uid] == "" {
		a.ips[uid] = fmt.Sprintf("127.77.1.%d", len(a.ips)+1)
	}
	return a.ips[uid], nil
}

func (a addresses) Claim(uid, ip string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ips[uid] = ip
	return true
}

func (a addresses) Release(uid string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.ips, uid)
}

func (b *fixture) httpHook(ctx context.Context, a *spec.HTTPAction, address string, _ []spec.Port, _ attempt.DialFunc) error {
	return b.notify(ctx, a, address)
}

// Publish records a pod's host ports.
func (b *fixture) Publish(uid string, ports []spec.Port) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.published[uid] = ports
	return nil
}

// slowRuntime is a fake runtime with the delays of a fixture.
type slowRuntime struct {
	*containertest.Fake
	b *fixture
}

func (s slowRuntime) List(ctx context.Context) (container.List, error) {
	s.b.polls.Add(1)
	l, err := s.Fake.List(ctx)
	time.Sleep(s.b.listTakes)
	return l, err
}

func (s slowRuntime) EnsurePod(ctx context.Context, cfg container.PodConfig) (container.Pod, error) {
	time.Sleep(s.b.sandboxTakes)
	return s.Fake.EnsurePod(ctx, cfg)
}

func (s slowRuntime) StopPod(ctx context.Context, ref container.PodRef) error {
	time.Sleep(s.b.listTakes / 2) // a List call can begin before the pod is gone, and end after it
	return s.Fake.StopPod(ctx, ref)
}

func newFixture(t *testing.T) *fixture {
	b := &fixture{t: t, dir: t.TempDir(), fake: containertest.NewFake(), leased: true,
		rows: map[spec.ProbeID]prober.Target{}, slots: map[string]int{},
		ips: map[string]string{}, spent: map[spec.ProbeID]machine.ProbeUsage{}, log: &lockedBuffer{}}
	b.cfg = runner.Config{
		StateDir: b.dir + "/state", HostIP: "127.0.0.1",
		Node: podconfig.Node{Name: "n1", Path: "/bin", RunAsUID: -1, RunAsGID: -1, Isolation: "full"},
	}
	return b
}

func (b *fixture) space() datadir.Space {
	b.polls.Add(1)
	return b.disk.Load().space()
}

// start creates and runs a runner. Calling b.stop ends it and leaves the pods running.
func (b *fixture) start() {
	b.t.Helper()
	b.reports = runner.NewProbeReports()
	deps := runner.Deps{
		FlushShared:  b.flushShared,
		ProbeReports: b.reports, Runtime: slowRuntime{b.fake, b}, Addresses: addresses{b}, Prober: b, Events: b, ProbeUsage: b.probeUsage,
		HTTPHook: b.httpHook, Failed: func() { b.failures.Add(1) }, Log: slog.New(slog.NewTextHandler(b.log, nil)),
		Space: b.space, CollectImages: func() bool { return b.disk.Load().collect() },
	}
	if b.published != nil {
		deps.PublishPorts = b.Publish
	}
	if b.leased {
		deps.Lease = leases{b}
	}
	r, err := runner.New(b.cfg, deps)
	if err != nil {
		b.t.Fatal(err)
	}
	b.r = r
	b.mu.Lock()
	clear(b.rows)
	b.mu.Unlock()
	ctx, cancel := context.WithCancel(b.t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	b.stop = func() {
		cancel()
		if err := <-done; err != nil {
			b.t.Errorf("Run: %v", err)
		}
		b.stop = func() {}
	}
}

// withFixture runs f in a synctest bubble with a new fixture, and stops the fixture afterwards.
func withFixture(t *testing.T, f func(*testing.T, *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.start()
		defer func() { b.stop() }()
		f(t, b)
	})
}

func (b *fixture) settle(d time.Duration) {
	b.t.Helper()
	time.Sleep(d)
	synctest.Wait()
}

func pod(uid string) *spec.Pod {
	return &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "pod-" + uid, UID: uid}, Spec: &spec.PodSpec{
		RestartPolicy:    spec.RestartAlways,
		TerminationGrace: 30 * time.Second, Containers: []spec.Container{{Name: "web", Command: []string{"serve"}}}}}
}

func fast(p *spec.Pod, epoch int64) runner.Assignment {
	return runner.Assignment{Pod: p, Epoch: epoch, Class: spec.Fast}
}

func fenced(p *spec.Pod, epoch int64) runner.Assignment {
	return runner.Assignment{Pod: p, Epoch: epoch, Class: spec.Fenced}
}

func (b *fixture) fullSync(session int64, as ...runner.Assignment) {
	b.r.Assign(runner.Assignments{Session: session, Full: true, Assigned: as})
}

// status returns the pod's status from Runner.All.
func (b *fixture) status(uid string, epoch int64) (spec.ReportedStatus, bool) {
	b.t.Helper()
	all, _ := b.r.All(b.t.Context())
	for _, s := range all {
		if s.UID == uid && s.Epoch == epoch {
			return s, true
		}
	}
	return spec.ReportedStatus{}, false
}

func (b *fixture) mustStatus(uid string, epoch int64) spec.ReportedStatus {
	b.t.Helper()
	s, ok := b.status(uid, epoch)
	if !ok {
		b.t.Fatalf("pod %s of epoch %d is not on the node", uid, epoch)
	}
	return s
}

// running returns the IDs of the running containers.
func (b *fixture) running() (ids []container.ContainerID) {
	l, err := b.fake.List(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	for _, p := range l.Pods {
		for _, c := range p.Containers {
			if c.Running {
				ids = append(ids, c.ID)
			}
		}
	}
	return ids
}

func (b *fixture) calls(prefix string) (n int) {
	for _, c := range b.fake.Calls() {
		if strings.HasPrefix(c, prefix) {
			n++
		}
	}
	return n
}
