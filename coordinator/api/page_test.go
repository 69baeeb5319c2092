package api

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// directCalls calls the methods of an API without gRPC, so that only their own work counts.
type directCalls struct {
	unary   map[string]func(context.Context, proto.Message) (any, error)
	streams map[string]func(grpc.ServerStream) error
}

func (d directCalls) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		d.unary[m.MethodName] = func(ctx context.Context, req proto.Message) (any, error) {
			decode := func(into any) error {
				proto.Merge(into.(proto.Message), req)
				return nil
			}
			return m.Handler(service, ctx, decode, nil)
		}
	}
	for _, s := range desc.Streams {
		d.streams[s.StreamName] = func(stream grpc.ServerStream) error { return s.Handler(service, stream) }
	}
}

// pagedRequests returns an empty request for each method of the API that has pages.
func pagedRequests() map[string]protoreflect.Message {
	requests := map[string]protoreflect.Message{}
	protoregistry.GlobalFiles.RangeFilesByPackage("muster.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				if m := methods.Get(j); m.Input().Fields().ByName("page_token") != nil {
					request, _ := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
					requests[string(m.Name())] = request.New()
				}
			}
		}
		return true
	})
	return requests
}

// crowd is a fixture in which each list has many objects. It needs fake time.
type crowd struct {
	*fixture
	directCalls
}

func crowdName(i int) string { return fmt.Sprintf("o%04d", i) }

// serveCrowd returns a crowd with at least size objects in each list.
func serveCrowd(t *testing.T, size int) crowd {
	w := serve(t)
	for i := range size {
		w.putOneOfEach(i)
	}
	fire := func(e *rules.Evaluation) {
		for i := len(e.Firing); i < size; i++ {
			e.Fire(rules.Key{Name: rules.NodeLost, Subject: crowdName(i)}, rules.New(rules.NodeLost, rules.Critical, e.Now, "", "", ""))
		}
	}
	alerter := alert.New(alert.Config{ClusterAlerts: true}, alert.Deps{
		Rules: []func(*rules.Evaluation){fire}, Store: memory.New(), Cache: store.NewCache(memory.New(), w.log), Log: w.log,
	})
	w.api.deps.Alerter = alerter
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	_ = alerter.Run(ctx)
	w.api.deps.Checks.Do(func(*verdict.Table, time.Time) {})
	calls := directCalls{map[string]func(context.Context, proto.Message) (any, error){}, map[string]func(grpc.ServerStream) error{}}
	w.api.Register(calls)
	synctest.Wait()
	return crowd{w, calls}
}

func (w *fixture) putOneOfEach(i int) {
	name := spec.ObjectName{Namespace: "default", Name: crowdName(i)}
	start := time.Now().Add(-time.Hour)
	past := trouble.Record{Troubles: []trouble.Trouble{{Start: start, End: start}}, Ended: []trouble.Outage{{Start: start, End: start}}}
	writes := []store.Write{
		{Key: store.TroublesKey(spec.KindDeployment + name.Name), Value: store.EncodeJSON(past)},
		{Key: store.Key{Family: store.Failovers, Name: name.Name}, Value: &spec.Failover{ID: name.Name}},
	}
	for _, k := range kind.All() {
		object, _ := k.FromProto(k.NewMessage(name))
		meta := object.ObjectMeta()
		*meta = spec.Meta{Name: name.Name, UID: k.Name + name.Name}
		if k.Namespaced {
			meta.Namespace = name.Namespace
		}
		if k != kind.Check {
			writes = append(writes, store.Write{Key: store.Family(k.Family).Key(meta.Key()), Value: object})
		}
		if stored := fleet.WorkloadKindOf(k.Name); stored.History != "" {
			revision := &spec.ControllerRevision{Owner: k.Name + crowdName(0), Revision: int64(i + 1)}
			writes = append(writes, store.Write{Key: stored.RevisionKey(name, "hash"), Value: revision})
		}
	}
	if _, err := w.store.Commit(w.t.Context(), store.Txn{Then: writes}); err != nil {
		w.t.Fatal(err)
	}
	w.putOutages(name.Name, time.Time{}, 2)
	w.probes.Declare(name.Name, name, "n1", 1, []spec.ProbeState{{ID: spec.ProbeID{PodUID: name.Name, Container: "c", Kind: spec.Liveness}}})
}

// countAll reads all pages of a list, and returns the number of its objects.
func (c crowd) countAll(method string, req protoreflect.Message, pageSize int32) (count int) {
	fields := req.Descriptor().Fields()
	req.Set(fields.ByName("page_size"), protoreflect.ValueOfInt32(pageSize))
	if strings.HasSuffix(method, "Revisions") {
		req.Set(fields.ByName("name"), protoreflect.ValueOfString(crowdName(0)))
	}
	for {
		resp, err := c.unary[method](c.t.Context(), req.Interface())
		if err != nil {
			c.t.Fatalf("%s: %v", method, err)
		}
		for field, value := range resp.(proto.Message).ProtoReflect().Range {
			if field.IsList() && field.Message() != nil {
				count += value.List().Len()
			}
		}
		token := resp.(interface{ GetNextPageToken() string }).GetNextPageToken()
		req.Set(fields.ByName("page_token"), protoreflect.ValueOfString(token))
		if token == "" {
			return count
		}
	}
}

func allocatedBy(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestAllPagesOfTenTimesTheObjectsAllocateAtMostTwelveTimesTheBytes(t *testing.T) {
	measure := func(size int) map[string]uint64 {
		bytes := map[string]uint64{}
		synctest.Test(t, func(t *testing.T) {
			c := serveCrowd(t, size)
			for method, req := range pagedRequests() {
				all := c.countAll(method, req, maxPage)
				if all < size {
					t.Errorf("%s has %d objects, want %d: add them in putOneOfEach", method, all, size)
				}
				bytes[method] = allocatedBy(func() {
					if got := c.countAll(method, req, 3); got != all {
						t.Errorf("%s has %d objects in small pages, and %d in one", method, got, all)
					}
				})
			}
		})
		return bytes
	}
	few := measure(21)
	for method, many := range measure(210) {
		if many > 12*few[method] {
			t.Errorf("%s allocates %d bytes, and %d for ten times the objects", method, few[method], many)
		}
	}
}

// directStream is a watch with an empty request.
type directStream struct {
	grpc.ServerStream
	ctx  context.Context
	send func(any)
}

func (s directStream) Context() context.Context { return s.ctx }
func (s directStream) RecvMsg(any) error        { return nil }

func (s directStream) SendMsg(m any) error {
	s.send(m)
	return nil
}

func (c crowd) startWatch(method string, send func(any)) {
	go func() { _ = c.streams[method](directStream{ctx: c.t.Context(), send: send}) }()
}

// scraper calls its function when it gets metrics.
type scraper struct {
	http.ResponseWriter
	receive func(any)
}

func (s scraper) Write(text []byte) (int, error) {
	s.receive(text)
	return len(text), nil
}

// The test hangs if a sender holds one of the locks.
func TestVotesAndRenewalsGetTheirLocksWhileAReaderReceives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveCrowd(t, 5)
		var received atomic.Int32
		takeLocks := func(any) {
			c.api.deps.Checks.Do(func(*verdict.Table, time.Time) {})
			c.api.deps.Fleet.Read(func(*fleet.Index) {})
			c.probes.TotalAttempts()
			c.endpoints.Route(spec.ObjectName{})
			c.cache.Changed()
			received.Add(1)
		}
		wantMessages := func(what string) {
			synctest.Wait()
			if received.Swap(0) == 0 {
				t.Errorf("%s sent nothing", what)
			}
		}
		for list := range pagedRequests() {
			if watch := strings.Replace(list, "List", "Watch", 1); c.streams[watch] != nil {
				c.startWatch(watch, takeLocks)
				wantMessages(watch)
			}
		}
		c.putOneOfEach(5)
		wantMessages("a change")
		c.api.deps.Checks.ServeHTTP(scraper{httptest.NewRecorder(), takeLocks}, httptest.NewRequest(http.MethodGet, "/", nil))
		wantMessages("/metrics/checks")
	})
}

func TestAWatchOfOneNameCostsTheSameAmongMoreObjects(t *testing.T) {
	measure := func(size int) map[*kind.Kind]uint64 {
		bytes := map[*kind.Kind]uint64{}
		synctest.Test(t, func(t *testing.T) {
			c := serveCrowd(t, size)
			c.api.deps.Fleet.Read(func(*fleet.Index) {})
			for _, k := range kind.All() {
				req := kind.Request{Name: crowdName(0)}
				if k.Namespaced {
					req.Namespace = "default"
				}
				bytes[k] = allocatedBy(func() {
					_ = c.api.handlers(k).Watch(t.Context(), req, func(kind.Response) error { return context.Canceled })
				})
			}
		})
		return bytes
	}
	few := measure(1)
	for k, many := range measure(100) {
		// The name in a filter of events is that of another object.
		if k != kind.Event && many > few[k]+8<<10 {
			t.Errorf("%s: %d bytes with one object, and %d with 100", k.Name, few[k], many)
		}
	}
}

func TestWatchesBuildAStatusOnceForEachChange(t *testing.T) {
	w := serve(t)
	name := w.putObject(kind.ConfigMap, "a", "").ObjectMeta().Key()
	var built atomic.Int32
	r := &resource{API: w.api, kind: kind.ConfigMap, statusInMemory: true}
	r.withStatus = func(*store.View, spec.Object) kind.Message {
		return &musterv1.ConfigMap{Meta: &musterv1.ObjectMeta{Uid: fmt.Sprint(built.Add(1))}}
	}
	const watches = 5
	responses := make(chan kind.Response, 3*watches)
	for range watches {
		go func() {
			_ = r.watch(t.Context(), kind.Request{}, func(resp kind.Response) error {
				responses <- resp
				return nil
			})
		}()
		nextObject(responses)
	}
	w.cache.Touch(store.ConfigMaps, slices.Values([]spec.ObjectName{name}))
	for range watches {
		if got := nextObject(responses).GetMeta().GetUid(); got != fmt.Sprint(watches+1) {
			t.Errorf("got status %q, want the first one after the change", got)
		}
	}
}

func TestWatchesShareATargetUntilItsNextChange(t *testing.T) {
	w := serve(t)
	changed := time.Now()
	w.putOutages("a", time.Time{})
	s := &checkService{API: w.api}
	id := ordered.Values(s.deps.Checks.IDs(ordered.Range{}))[0]
	first := s.targetAfter(changed, id, targetFormat{})
	if s.targetAfter(changed, id, targetFormat{}) != first {
		t.Error("the second watch has its own copy")
	}
	if s.targetAfter(changed, id, targetFormat{includeDays: true}) == first || s.targetAfter(time.Now(), id, targetFormat{}) == first {
		t.Error("another format or a later change gets the same copy")
	}
}

func TestKeptOrdersEqualNewOnesAfterWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveCrowd(t, 4)
		firstPages := func() map[string]proto.Message {
			pages := map[string]proto.Message{}
			for method, req := range pagedRequests() {
				c.countAll(method, req, maxPage)
				resp, _ := c.unary[method](t.Context(), req.Interface())
				pages[method] = resp.(proto.Message)
			}
			return pages
		}
		firstPages()
		c.putOneOfEach(4)
		for _, k := range kind.All() {
			c.put((&resource{kind: k}).key(spec.ObjectName{Namespace: "default", Name: crowdName(1)}), nil)
		}
		repeated := &spec.Event{Meta: spec.Meta{Namespace: "default", Name: crowdName(2)}, LastTime: time.Now()}
		c.put(store.Events.Key(repeated.Key()), repeated)
		time.Sleep(time.Second)
		synctest.Wait()
		kept := firstPages()
		c.api.orders = newOrders(c.cache)
		for method, want := range firstPages() {
			if !proto.Equal(kept[method], want) {
				t.Errorf("%s: got %v, want %v", method, kept[method], want)
			}
		}
	})
}

func TestPageOfLargeChecksEndsEarly(t *testing.T) {
	endless := func(yield func(string, int32) bool) {
		for yield("key", maxPageTargets/2) {
		}
	}
	checks, next := page(paging{size: defaultPage}, endless, func(targets int32) *musterv1.Check {
		return &musterv1.Check{Status: &musterv1.CheckStatus{Down: targets}}
	})
	if len(checks) != 2 || next == "" {
		t.Errorf("got %d checks and the token %q, want 2 and a token", len(checks), next)
	}
}
