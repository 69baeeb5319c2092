package object

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"

	api "github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// Watches lets a command wait for many objects with one watch for each kind. A watch starts with
// the first wait for its kind. Its filter has what the included objects have in common, so a watch
// for one object fetches no others.
//
// Include all objects before the first wait. The waits may run concurrently.
type Watches struct {
	ctx     context.Context
	cancel  context.CancelFunc
	conn    grpc.ClientConnInterface
	filters map[*kind.Kind]*watchFilter
	running sync.WaitGroup

	mu sync.Mutex
	// open has the running watches. A watch that fails is removed, so the next wait starts another.
	open map[*kind.Kind]*kindWatch
}

// NewWatches returns watches that end with ctx. The caller must call Close.
func NewWatches(ctx context.Context, conn grpc.ClientConnInterface) *Watches {
	ctx, cancel := context.WithCancel(ctx)
	return &Watches{ctx: ctx, cancel: cancel, conn: conn, filters: map[*kind.Kind]*watchFilter{}, open: map[*kind.Kind]*kindWatch{}}
}

// Close ends the watches, and waits for their goroutines.
func (w *Watches) Close() {
	w.cancel()
	w.running.Wait()
}

// Include allows waits for an object. fixedLabels are labels that the object keeps for the rest of
// its life, or nil.
func (w *Watches) Include(t Ref, fixedLabels map[string]string) {
	f := w.filters[t.Kind]
	if f == nil {
		w.filters[t.Kind] = &watchFilter{namespace: t.Namespace, name: t.Name, labels: maps.Clone(fixedLabels)}
		return
	}
	if f.namespace != t.Namespace {
		f.namespace = ""
	}
	if f.name != t.Name {
		f.name = ""
	}
	maps.DeleteFunc(f.labels, func(key, common string) bool {
		value, ok := fixedLabels[key]
		return !ok || value != common
	})
}

// Until calls handle with the latest known version of an included object, and then with each new
// one. The version is nil while the object does not exist. Until returns when handle returns true
// or an error, or when the watch fails as [Follow] describes.
func (w *Watches) Until(t Ref, handle func(kind.Message) (done bool, err error)) error {
	watch := w.watchOf(t.Kind)
	if err := watch.waitFor(watch.synced); err != nil {
		return err
	}
	for v := watch.latest(t); ; v = v.next {
		if done, err := handle(v.object); done || err != nil {
			return err
		}
		if err := watch.waitFor(v.replaced); err != nil {
			return err
		}
	}
}

// UntilGone blocks until an included object no longer exists, or another one has taken its name.
// deleted is the metadata in the response to its deletion, or nil if the response has none.
//
// Only an object with a delete time outlives that call. Any other object needs no watch.
func (w *Watches) UntilGone(k *kind.Kind, deleted *musterv1.ObjectMeta) error {
	if deleted.GetDeleteTime() == nil {
		return nil
	}
	return w.Until(Ref{k, deleted.GetNamespace(), deleted.GetName()}, func(m kind.Message) (bool, error) {
		return m == nil || m.GetMeta().GetUid() != deleted.GetUid(), nil
	})
}

// watchOf returns the running watch of a kind, or starts one.
func (w *Watches) watchOf(k *kind.Kind) *kindWatch {
	w.mu.Lock()
	defer w.mu.Unlock()
	if watch := w.open[k]; watch != nil {
		return watch
	}
	watch := &kindWatch{synced: make(chan struct{}), ended: make(chan struct{}), versions: map[Ref]*version{}}
	w.open[k] = watch
	w.running.Go(func() {
		watch.err = Follow(w.ctx, w.conn, k, w.filters[k].query(), func(ch Change) (bool, error) {
			watch.record(ch)
			return false, nil
		})
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.open, k)
		close(watch.ended)
	})
	return watch
}

// watchFilter has what some objects have in common. An empty field matches all objects.
type watchFilter struct {
	namespace, name string
	labels          map[string]string
}

// maxFilterLabels keeps a selector below the API's limit of 4 KiB, even with the longest labels.
const maxFilterLabels = 10

func (f *watchFilter) query() Query {
	var terms []string
	for _, key := range slices.Sorted(maps.Keys(f.labels)) {
		// The API has not validated the labels that the leader adds, so a selector may refuse them.
		term := key + "=" + f.labels[key]
		if _, err := spec.ParseSelector(term); err == nil && len(terms) < maxFilterLabels {
			terms = append(terms, term)
		}
	}
	return Query{Request: kind.Request{Namespace: f.namespace, Name: f.name, LabelSelector: strings.Join(terms, ",")}}
}

// kindWatch is the state of one watch.
type kindWatch struct {
	// synced is closed at the end of the initial list.
	synced chan struct{}
	// ended is closed when err is set.
	ended chan struct{}
	err   error

	mu       sync.Mutex
	versions map[Ref]*version
}

// version is one state of an object. It links to the following one, so that a wait misses no change
// and never blocks the watch.
type version struct {
	object kind.Message
	// replaced is closed when next is set.
	replaced chan struct{}
	next     *version
}

// waitFor blocks until event is closed. It fails if the watch ends.
func (w *kindWatch) waitFor(event <-chan struct{}) error {
	select {
	case <-event:
		return nil
	case <-w.ended:
		return w.err
	}
}

func (w *kindWatch) latest(t Ref) *version {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.versions[t] == nil {
		w.versions[t] = &version{replaced: make(chan struct{})}
	}
	return w.versions[t]
}

func (w *kindWatch) record(ch Change) {
	if ch.Type == api.Synced {
		close(w.synced)
		return
	}
	next := &version{replaced: make(chan struct{})}
	if ch.Type != api.Deleted {
		next.object = ch.Item.Object
	}
	t := Ref{ch.Item.Kind, ch.Item.Namespace, ch.Item.Name}
	w.mu.Lock()
	defer w.mu.Unlock()
	if old := w.versions[t]; old != nil {
		old.next = next
		close(old.replaced)
	}
	w.versions[t] = next
}
