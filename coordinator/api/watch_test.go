package api

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// putObject stores an object of the given kind directly. Its annotation has the given text.
func (w *fixture) putObject(k *kind.Kind, name, text string) spec.Object {
	w.t.Helper()
	m := spec.Meta{Name: name, UID: name, Annotations: map[string]string{"text": text}}
	if k.Namespaced {
		m.Namespace = "default"
	}
	object, err := k.FromProto(k.NewMessage(m.Key()))
	if err != nil {
		w.t.Fatal(err)
	}
	*object.ObjectMeta() = m
	w.put(store.Key{Family: store.Family(k.Family), Namespace: m.Namespace, Name: name}, object)
	if k == kind.Endpoints { // they are shown differently until their table has the Service
		w.putObject(kind.Service, name, text)
		for applied := int64(0); applied < w.cache.View().Revision(); runtime.Gosched() {
			_, applied = w.endpoints.Scan(ordered.Range{}, nil)
		}
	}
	return object
}

// watchInProcess runs a watch without gRPC. The watch blocks until each response is received from
// the channel.
func (w *fixture) watchInProcess(k *kind.Kind) (responses <-chan kind.Response, ended <-chan error) {
	out, result := make(chan kind.Response), make(chan error, 1)
	ctx := w.t.Context()
	go func() {
		defer close(out)
		result <- w.api.handlers(k).Watch(ctx, kind.Request{}, func(r kind.Response) error {
			select {
			case out <- r:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
	}()
	return out, result
}

func nextObject(responses <-chan kind.Response) kind.Message {
	for timeout := time.After(time.Minute); ; {
		select {
		case r, ok := <-responses:
			if !ok || r.Object != nil {
				return r.Object
			}
		case <-timeout:
			return nil
		}
	}
}

func eventuallyAfterGC(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !cond(); time.Sleep(10 * time.Millisecond) {
		runtime.GC()
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func TestWatchesOfEveryKindShareTheirObjects(t *testing.T) {
	for _, k := range kind.All() {
		t.Run(k.Name, func(t *testing.T) {
			w := serve(t)
			w.putObject(k, "a", "1")
			first, _ := w.watchInProcess(k)
			sent := nextObject(first)
			w.put(store.Key{Family: store.Config, Name: "unrelated"}, &spec.Blob{})
			second, _ := w.watchInProcess(k)
			if sent == nil || nextObject(second) != sent {
				t.Fatalf("the second watch has its own copy of %v", sent)
			}
			if k == kind.Endpoints { // their annotations are not shown
				return
			}
			w.putObject(k, "a", "2")
			sent = nextObject(first)
			if sent.GetMeta().GetAnnotations()["text"] != "2" || nextObject(second) != sent {
				t.Errorf("after a change, the watches do not share %v", sent)
			}
		})
	}
}

func TestNewNodeWatchSeesSessionThatChangedWithoutAWrite(t *testing.T) {
	w := serve(t)
	w.putObject(kind.Node, "n1", "")
	for _, connected := range []bool{false, true} {
		w.connected["n1"] = connected
		responses, _ := w.watchInProcess(kind.Node)
		if got := nextObject(responses).(*musterv1.Node).GetSessionUp(); got != connected {
			t.Errorf("session up: %v, want %v", got, connected)
		}
	}
}

func TestBlockedWatchKeepsNoOldObjects(t *testing.T) {
	w := serve(t)
	for _, name := range []string{"a", "b", "c"} {
		w.putObject(kind.ConfigMap, name, "old")
	}
	unrelated := weak.Make(w.putObject(kind.Secret, "s", "old").(*spec.Secret))
	responses, ended := w.watchInProcess(kind.ConfigMap)
	sent := weak.Make(nextObject(responses).(*musterv1.ConfigMap)) // the watch now blocks in the middle of its list
	w.putObject(kind.Secret, "s", "new")
	w.store.Compact(w.cache.View().Revision())
	eventuallyAfterGC(t, "the replaced Secret is freed", func() bool { return unrelated.Value() == nil })

	for i := range watchBuffer + 1 {
		w.putObject(kind.ConfigMap, "a", fmt.Sprint(i))
	}
	shared := w.api.versions[kind.ConfigMap]
	eventuallyAfterGC(t, "the sent ConfigMap is freed", func() bool {
		shared.mu.Lock()
		defer shared.mu.Unlock()
		return sent.Value() == nil && len(shared.latest) == 0
	})
	var got []string
	for r := range responses {
		got = append(got, r.Type.String())
	}
	const want = "[CHANGE_TYPE_ADDED CHANGE_TYPE_ADDED CHANGE_TYPE_SYNCED]"
	if err := <-ended; !errors.Is(err, ErrWatchTooSlow) || fmt.Sprint(got) != want {
		t.Errorf("the watch sent %v and ended with %v, want %s and %v", got, err, want, ErrWatchTooSlow)
	}
}

func TestPagesOfEveryKindEndAt2MiB(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	for _, k := range kind.All() {
		t.Run(k.Name, func(t *testing.T) {
			w := serve(t)
			const objects = 9
			for i := range objects {
				w.putObject(k, fmt.Sprint("o", i), strings.Repeat("x", 600<<10))
			}
			seen := map[string]int{}
			for token, more := "", true; more; more = token != "" {
				page, err := k.Call(t.Context(), w.conn, kind.List, kind.Request{PageToken: token})
				if err != nil {
					t.Fatal(err)
				}
				size := 0
				for _, m := range page.Objects {
					seen[m.GetMeta().GetName()]++
					size += proto.Size(m)
				}
				token = page.NextPageToken
				if size > maxPageBytes {
					t.Errorf("a page has %d bytes", size)
				}
			}
			for i := range objects {
				if n := seen[fmt.Sprint("o", i)]; n != 1 {
					t.Errorf("object %d was listed %d times", i, n)
				}
			}
		})
	}
}
