package ui

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// handle replaces a method of the cluster. The function gets the request, and a function that sends
// a response.
func handle[T any](f *fakeCluster, method string, serve func(ctx context.Context, req *T, send func(any) error)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handlers[method] = func(stream grpc.ServerStream) { serve(stream.Context(), receive[T](stream), stream.SendMsg) }
}

// publish sends an event to an open watch, and waits for the next snapshot.
func (f *fakeCluster) publish(method string, event proto.Message) {
	f.mu.Lock()
	stream := f.watches[method]
	f.mu.Unlock()
	stream.SendMsg(event)
	time.Sleep(2 * buildInterval)
}

func (f *fakeCluster) publishPod(change int, fields string, args ...any) {
	f.publish("WatchPods", parse[musterv1.WatchPodsResponse]("type: %d pod {%s}", change, fmt.Sprintf(fields, args...)))
}

func wantText(t *testing.T, s *Server, view, want string) {
	t.Helper()
	if body := get(s, view).Body.String(); !strings.Contains(body, want) {
		t.Fatalf("%q lacks %q:\n%s", view, want, body)
	}
}

func TestEachViewShowsTheDetailsOfItsOwnObject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "x")
		handle(f, "ReadPodLogs", func(_ context.Context, r *musterv1.ReadPodLogsRequest, send func(any) error) {
			send(parse[musterv1.ReadPodLogsResponse](`data: "%d lines of %s %s %s"`, r.GetTail(), r.Namespace, r.Name, r.Container))
		})
		handle(f, "GetCheckHistory", func(_ context.Context, r *musterv1.GetCheckHistoryRequest, send func(any) error) {
			send(parse[musterv1.GetCheckHistoryResponse](`history {transitions {message: "change of %s %s %s"}}`, r.Namespace, r.Name, r.Target))
		})
		handle(f, "ListEvents", func(_ context.Context, r *musterv1.ListEventsRequest, send func(any) error) {
			send(parse[musterv1.ListEventsResponse](`events {message: "%s %s/%s"}`, r.Filter.Kind, r.Filter.Namespace, r.Filter.Name))
		})
		s := f.start(t, Config{})
		objects := [][]any{{"a", "a", "a"}, {"a", "a", "b"}, {"a", "b", "a"}, {"b", "a", "a"}}
		for _, names := range objects {
			f.publishPod(1, `meta {namespace: %q name: %q} spec {containers {name: "a"} containers {name: "b"}}`, names[:2]...)
			f.publish("WatchCheckTargets",
				parse[musterv1.WatchCheckTargetsResponse](`type: 1 target {namespace: %q check: %q target: %q}`, names...))
		}
		for _, names := range objects {
			pod := fmt.Sprintf("pod?namespace=%s&name=%s&container=%s", names...)
			wantText(t, s, pod, fmt.Sprintf("50 lines of %s %s %s", names...))
			wantText(t, s, pod, fmt.Sprintf("Pod %s/%s</", names[:2]...))
			wantText(t, s, fmt.Sprintf("target?namespace=%s&name=%s&target=%s", names...), fmt.Sprintf("change of %s %s %s", names...))
		}
		wantText(t, s, "pod?name=n000&container=unknown", "lines of default n000 main")
		wantText(t, s, "node?name=n000", "Node /n000")
		wantText(t, s, "node?name=n001", "Node /n001")
		f.publishPod(3, `meta {namespace: "a" name: "a"}`)
		wantText(t, s, "pod?namespace=a&name=a", "Not found")
	})
}

func TestViewShowsNewDetailsEachSecondAndWhenItsObjectChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		var reads atomic.Int32
		handle(f, "ReadPodLogs", func(_ context.Context, _ *musterv1.ReadPodLogsRequest, send func(any) error) {
			send(parse[musterv1.ReadPodLogsResponse](`data: "read %d"`, reads.Add(1)))
		})
		s := f.start(t, Config{})
		for i := range 5 {
			time.Sleep(refreshInterval)
			wantText(t, s, "pod?name=n000", fmt.Sprint("read ", i+1))
		}
		etag := get(s, "pods").Header().Get("ETag")
		f.publishPod(2, `meta {namespace: "default" name: "n000"} spec {containers {name: "main"}}`)
		wantText(t, s, "pod?name=n000", "read 6")
		if code := get(s, "pods", "If-None-Match", etag).Code; code != http.StatusOK {
			t.Errorf("a changed view has the status %d", code)
		}
		// These requests also fall between two snapshots, where a rendered view is reused.
		for range 20 {
			time.Sleep(refreshInterval * 3 / 10)
			body := get(s, "pod?name=n000").Body.String()
			if latest := fmt.Sprint("read ", reads.Load()); !strings.Contains(body, latest) {
				t.Fatalf("the view lacks %q", latest)
			}
		}
	})
}

func newDetailCache(t *testing.T) *detailCache {
	cache := &detailCache{now: time.Now, work: t.Context(), views: map[string]*cachedView{}}
	t.Cleanup(cache.running.Wait)
	return cache
}

func TestDetailsAreReplacedUnlessAllTheirCallsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := newDetailCache(t)
		for i, step := range []struct {
			logErr, eventsErr error
			want              string
		}{{io.EOF, io.EOF, "0"}, {nil, nil, "1"}, {io.EOF, io.EOF, "1"}, {nil, io.EOF, "3"}} {
			got := cache.get(t.Context(), "view", fmt.Sprint(i), parts{
				"Events": func(context.Context, *client.Client, *details) error { return step.eventsErr },
				"Log": func(_ context.Context, _ *client.Client, d *details) error {
					d.Log = fmt.Sprint(i)
					return step.logErr
				},
			})
			if got.Log != step.want {
				t.Errorf("step %d shows the details of step %q, want %s", i, got.Log, step.want)
			}
		}
	})
}

func TestHangingCallsForDetailsAreLimitedAndDelayNoPage(t *testing.T) {
	testenv.Slow(t, "renders many views")
	synctest.Test(t, func(t *testing.T) {
		cache := newDetailCache(t)
		var calls atomic.Int32
		hang := parts{"Log": func(ctx context.Context, _ *client.Client, _ *details) error {
			calls.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}}
		for round := range 2 { // the views of the first round make room for the second
			began := time.Now()
			var pages sync.WaitGroup
			for i := range 4 * maxViews {
				pages.Go(func() { cache.get(t.Context(), fmt.Sprint(round, i/2), fmt.Sprint(i), hang) })
			}
			pages.Wait()
			if n := calls.Swap(0); n != maxViews || time.Since(began) > detailWait {
				t.Errorf("round %d: %d calls, and the pages took %v", round, n, time.Since(began))
			}
			time.Sleep(detailTimeout + openTime)
		}
		time.Sleep(keepTime)
		cache.get(t.Context(), "last", "", nil)
		if len(cache.views) != 1 {
			t.Errorf("%d views are kept", len(cache.views))
		}
	})
}

func TestListOfTargetsRenewsTheUptimeButNeverOverridesTheWatch(t *testing.T) {
	const name = `namespace: "default" check: "n000" target: "x" `
	const down = name + `verdict: CHECK_VERDICT_DOWN votes {node: "secret-node" vote: VOTE_FAIL} `
	for _, c := range []struct{ listed, event, want string }{
		{down, "", "[0.25]"},
		{down, "type: 2 target {" + down + "uptime: 0.75}", "[0.75]"},
		{down, "type: 3 target {" + name + "}", "[]"},
		{down + "paused: true", "", "[0.5]"},
		{down + "reason: 1", "", "[0.5]"},
		{strings.Replace(down, "DOWN", "UP", 1), "", "[0.5]"},
		{strings.Replace(down, "FAIL", "PASS", 1), "", "[0.5]"},
		{strings.Replace(down, "secret", "other", 1), "", "[0.5]"},
		{`check: "unknown"`, "", "[0.5]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			s := f.start(t, Config{})
			listed := make(chan struct{})
			handle(f, "ListCheckTargets", func(_ context.Context, _ *musterv1.ListCheckTargetsRequest, send func(any) error) {
				defer close(listed)
				if c.event != "" {
					f.publish("WatchCheckTargets", parse[musterv1.WatchCheckTargetsResponse]("%s", c.event))
				}
				send(parse[musterv1.ListCheckTargetsResponse]("targets {%s uptime: 0.25}", c.listed))
			})
			<-listed
			time.Sleep(time.Second)
			var got []float64
			for _, target := range s.mirror.current.Load().Targets {
				got = append(got, target.GetUptime())
			}
			if fmt.Sprint(got) != c.want {
				t.Errorf("%+v: got %v", c, got)
			}
		})
	}
}

func TestPublicPageAsksOnlyForItsSelection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		filters := make(chan string)
		note := func(ctx context.Context, namespace, selector string) {
			filters <- namespace + " " + selector
			<-ctx.Done()
		}
		handle(f, "WatchChecks", func(ctx context.Context, r *musterv1.WatchChecksRequest, _ func(any) error) {
			note(ctx, r.Filter.GetNamespace(), r.Filter.GetLabelSelector())
		})
		handle(f, "WatchCheckTargets", func(ctx context.Context, r *musterv1.WatchCheckTargetsRequest, _ func(any) error) {
			note(ctx, r.Filter.GetNamespace(), r.Filter.GetLabelSelector())
		})
		handle(f, "ListCheckTargets", func(ctx context.Context, r *musterv1.ListCheckTargetsRequest, _ func(any) error) {
			note(ctx, r.Filter.GetNamespace(), r.Filter.GetLabelSelector())
		})
		handle(f, "ListOutages", func(ctx context.Context, r *musterv1.ListOutagesRequest, _ func(any) error) {
			note(ctx, r.Filter.GetNamespace(), r.Filter.GetLabelSelector())
		})
		f.start(t, Config{Public: true, Namespace: "shop", Selector: "public=true"})
		for range 4 {
			if got := <-filters; got != "shop public=true" {
				t.Errorf("a call has the filter %q", got)
			}
		}
	})
}

func TestPageIsStaleWhileAnyOfItsSourcesFails(t *testing.T) {
	testenv.Slow(t, "simulates many polls")
	for method := range strings.FieldsSeq("WatchPods WatchCheckTargets ListCheckTargets GetStatus ListFailovers ListCoordinators " +
		"ListNotices ListOutages") {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			f.handlers[method] = func(grpc.ServerStream) {} // it ends without a response
			s := f.start(t, Config{})
			time.Sleep(uptimeInterval)
			got := s.mirror.current.Load()
			if got.Stale == nil || errors.Is(got.Stale, errConnecting) || got.Unreachable != (method == "ListCoordinators") {
				t.Errorf("%s: stale %v, unreachable %t", method, got.Stale, got.Unreachable)
			}
		})
	}
}

func TestEventsFiltersAndRenderedViewsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		events := strings.Repeat(`events {message: "older event"}`, 2*maxEvents) + `events {message: "newest event"}`
		f.responses["ListEvents"] = []proto.Message{parse[musterv1.ListEventsResponse]("%s", events)}
		s := f.start(t, Config{})
		_, rest, _ := strings.Cut(get(s, "node?name=n000").Body.String(), "newest event")
		if n := strings.Count(rest, "older event"); n != maxEvents-1 {
			t.Errorf("%d events follow the newest", n)
		}
		wantText(t, s, "pods?q="+strings.Repeat("+", maxFilter)+"ignored", "name=n000")
		for i := range 2 * maxRendered {
			get(s, fmt.Sprint("pods?q=", i))
		}
		if n := s.mirror.current.Load().rendered.Len(); n > maxRendered {
			t.Errorf("%d responses are kept", n)
		}
	})
}

func TestCookieIsSecureBehindHTTPSAndNeedsTheWholeToken(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		synctest.Test(t, func(t *testing.T) {
			s := newCluster(1, "x").start(t, Config{ExternalURL: &url.URL{Scheme: scheme, Host: "ops.example", Path: "/"}})
			for _, inner := range []string{"http", "https"} {
				cookie := request(s, "GET "+inner+"://localhost/?token="+token).Result().Cookies()[0]
				if cookie.Secure != (scheme == "https" || inner == "https") || cookie.SameSite != http.SameSiteLaxMode || cookie.Name != "muster_7707" {
					t.Errorf("%s behind %s: got %v", inner, scheme, cookie)
				}
			}
			for _, wrong := range []string{"", token[:15], token + "0", strings.ToUpper(token)} {
				w := request(s, "GET http://localhost/?token="+wrong)
				if w.Code != http.StatusUnauthorized || len(w.Result().Cookies()) > 0 {
					t.Errorf("the token %q gets the status %d and the headers %v", wrong, w.Code, w.Header())
				}
			}
			header := get(s, "").Header()
			if header.Get("Referrer-Policy") != "no-referrer" || !strings.Contains(header.Get("Cache-Control"), "private") {
				t.Errorf("the token or the page can leak with the headers %v", header)
			}
		})
	}
}
