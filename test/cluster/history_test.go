package cluster

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

// access is one read or conditional write of a ConfigMap, with its result. Each write has its own
// value. So the condition on a revision is the same as a condition on the value that was read with
// it.
type access struct {
	kind accessKind
	// seen is the result of a read, or the value that a write expects.
	seen string
	// written is the new value of a write.
	written string
}

type accessKind string

const (
	accessRead     accessKind = "read"
	accessWritten  accessKind = "written"
	accessConflict accessKind = "conflict"
	// accessUnknown is a write that may take effect at any later time, or never.
	accessUnknown accessKind = "unknown"
)

// register is the model of one ConfigMap. Its state is the value, which is empty at first.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		a := input.(access)
		switch matches := state == a.seen; {
		case a.kind == accessConflict:
			return !matches, state
		case a.kind == accessRead || !matches:
			return matches || a.kind == accessUnknown, state
		}
		return true, a.written
	},
}

func (a access) between(clientID int, call, ret time.Duration) porcupine.Operation {
	if a.kind == accessUnknown {
		ret = math.MaxInt64
	}
	return porcupine.Operation{ClientId: clientID, Input: a, Call: int64(call), Return: int64(ret)}
}

func TestRegisterModelRejectsStaleReadsAndLostWrites(t *testing.T) {
	written, unknown := access{accessWritten, "", "a"}, access{accessUnknown, "", "a"}
	readOld, readNew := access{accessRead, "", ""}, access{accessRead, "a", ""}
	for _, tc := range []struct {
		name    string
		history []access
		want    bool
	}{
		{"a read after a write", []access{written, readNew}, true},
		{"a stale read", []access{written, readOld}, false},
		{"a read of a refused write", []access{readNew}, false},
		{"two writes with one condition", []access{written, {accessWritten, "", "b"}}, false},
		{"a conflict after a write", []access{written, {accessConflict, "", "b"}}, true},
		{"a conflict without a write", []access{{accessConflict, "", "b"}}, false},
		{"an unknown write that is lost", []access{unknown, readOld}, true},
		{"an unknown write that is late", []access{unknown, readOld, readNew}, true},
		{"an unknown write that is undone", []access{unknown, readNew, readOld}, false},
	} {
		var history []porcupine.Operation
		for i, a := range tc.history {
			history = append(history, a.between(0, time.Duration(2*i), time.Duration(2*i+1)))
		}
		if got := porcupine.CheckOperations(register, history); got != tc.want {
			t.Errorf("%s: accepted: %v, want %v", tc.name, got, tc.want)
		}
	}
}

// repeatCalls calls each function again and again in its own goroutine, with a random pause of 100
// ms on average. It ends with the test, or when stop is called.
func repeatCalls(t testing.TB, calls ...func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, call := range calls {
		running.Go(func() {
			for call(); wake.Sleep(ctx, 50*time.Millisecond+rand.N(100*time.Millisecond)); {
				call()
			}
		})
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func configMapWith(name, value string, revision int64) *musterv1.UpdateConfigMapRequest {
	return &musterv1.UpdateConfigMapRequest{AllowMissing: revision == 0, ConfigMap: &musterv1.ConfigMap{
		Meta: &musterv1.ObjectMeta{Name: name, Revision: revision}, Data: map[string]string{"value": value},
	}}
}

// accessHistory records reads and conditional writes of one ConfigMap through each of three
// coordinators.
type accessHistory struct {
	m     *machines
	name  string
	start time.Time
	stop  func()

	mu         sync.Mutex
	operations []porcupine.Operation
}

// recordHistory starts one client for each coordinator.
func (m *machines) recordHistory() *accessHistory {
	m.t.Helper()
	h := &accessHistory{m: m, name: fmt.Sprint("history-", rand.Uint32()), start: time.Now()}
	m.await("the ConfigMap of the history exists", func() bool {
		return pollCall(m.api.ConfigMaps.UpdateConfigMap, configMapWith(h.name, "", 0)) != nil
	})
	h.stop = repeatCalls(m.t, h.client(0), h.client(1), h.client(2))
	return h
}

// client returns a function that reads at one call, and writes at the next one. Other clients can
// write between the two.
func (h *accessHistory) client(machine int) func() {
	var last *musterv1.ConfigMap
	return func() {
		if last == nil {
			last = h.read(machine, h.m.direct[machine])
			return
		}
		h.write(machine, last)
		last = nil
	}
}

// read returns nil after an error. A failed read has no effect, so the history omits it.
func (h *accessHistory) read(clientID int, conn grpc.ClientConnInterface) *musterv1.ConfigMap {
	call := time.Since(h.start)
	got := pollCall(musterv1.NewConfigMapServiceClient(conn).GetConfigMap, &musterv1.GetConfigMapRequest{Name: h.name}).GetConfigMap()
	if got != nil {
		h.add(clientID, call, access{kind: accessRead, seen: got.GetData()["value"]})
	}
	return got
}

func (h *accessHistory) write(machine int, last *musterv1.ConfigMap) {
	call := time.Since(h.start)
	a := access{accessUnknown, last.GetData()["value"], fmt.Sprintf("%d/%d", machine+1, call.Microseconds())}
	_, err := callWithin(3*time.Second, musterv1.NewConfigMapServiceClient(h.m.direct[machine]).UpdateConfigMap,
		configMapWith(h.name, a.written, last.GetMeta().GetRevision()))
	switch r := client.Reason(reason.Of(err)); {
	case err == nil:
		a.kind = accessWritten
	case r == client.ErrRevisionConflict:
		a.kind = accessConflict
	case r == client.ErrNotLeader || r == client.ErrNoQuorum:
		return // these promise that nothing was done, so the model rejects any read of the value
	}
	h.add(machine, call, a)
}

func (h *accessHistory) add(clientID int, call time.Duration, a access) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.operations = append(h.operations, a.between(clientID, call, time.Since(h.start)))
}

// mustBeLinearizable waits for one more write through each coordinator, and then ends the history
// and checks it.
func (h *accessHistory) mustBeLinearizable() {
	t, now := h.m.t, int64(time.Since(h.start))
	t.Helper()
	for i := range 3 {
		h.m.await("a write through "+coordinatorName(i)+" succeeds", func() bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return slices.ContainsFunc(h.operations, func(o porcupine.Operation) bool {
				return o.ClientId == i && o.Call > now && o.Input.(access).kind == accessWritten
			})
		})
	}
	h.stop()
	h.m.await("the last value is read", func() bool { return h.read(3, h.m.api) != nil })
	counts := map[accessKind]int{}
	var text strings.Builder
	for _, o := range h.operations {
		counts[o.Input.(access).kind]++
		fmt.Fprintf(&text, "client %d, %v to %v: %v\n", o.ClientId+1, time.Duration(o.Call), time.Duration(o.Return), o.Input)
	}
	t.Logf("the history has %v", counts)
	if result := porcupine.CheckOperationsTimeout(register, h.operations, machinesPatience); result != porcupine.Ok {
		t.Errorf("the history since %s is %s:\n%s", h.start.Format(time.StampMilli), result, text.String())
	}
}
