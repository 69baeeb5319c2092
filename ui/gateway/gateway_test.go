package gateway

import (
	"bufio"
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/proto/httpapi"
)

// tokenOf returns a well-formed token. The fake coordinator knows the users alice, bob and carol.
func tokenOf(user string) string {
	return identity.APITokenPrefix + user + strings.Repeat("a", 40-len(user))
}

// call is a call that the fake coordinator has received.
type call struct {
	method   string
	request  proto.Message
	metadata metadata.MD
}

// fixture is a gateway in an HTTP server, in front of a fake coordinator.
type fixture struct {
	t        *testing.T
	gateway  *Gateway
	listener *bufconn.Listener
	// respond handles all methods but GetCaller. By default it sends one empty message.
	respond func(grpc.ServerStream) error

	mu    sync.Mutex
	calls []call
}

// inBubble runs a test with a fixture and a fake clock.
func inBubble(t *testing.T, cfg Config, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, listener: bufconn.Listen(32 << 10)}
		f.respond = func(s grpc.ServerStream) error { return s.SendMsg(&emptypb.Empty{}) }
		inner, coordinator := bufconn.Listen(1<<20), grpc.NewServer(grpc.UnknownServiceHandler(f.serve))
		go coordinator.Serve(inner)
		defer coordinator.Stop()
		conn, err := grpc.NewClient("passthrough:///fake", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return inner.Dial() }))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		f.gateway = New(cfg, conn)
		server := &http.Server{Handler: f.gateway, ReadTimeout: 10 * time.Second, WriteTimeout: 30 * time.Second}
		go server.Serve(f.listener)
		defer time.Sleep(time.Second) // net/http waits before it closes a connection with unread input
		defer server.Close()
		test(t, f)
	})
}

var loopback = Config{AcceptsTokens: true}

func (f *fixture) serve(_ any, stream grpc.ServerStream) error {
	full, _ := grpc.MethodFromServerStream(stream)
	rpc, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(full[1:], "/", ".")))
	c := call{method: path.Base(full), request: newMessage(rpc.(protoreflect.MethodDescriptor).Input())}
	c.metadata, _ = metadata.FromIncomingContext(stream.Context())
	if err := stream.RecvMsg(c.request); err != nil {
		return err
	}
	f.mu.Lock()
	f.calls = append(f.calls, c)
	f.mu.Unlock()
	if c.method == "GetLeader" {
		return status.Error(codes.Unimplemented, "this is the only coordinator")
	}
	if c.method != "GetCaller" {
		return f.respond(stream)
	}
	user := regexp.MustCompile(`alice|bob|carol`).FindString(c.metadata.Get("authorization")[0])
	if user == "" {
		return newError(codes.Unauthenticated, client.ErrTokenRevoked, "revoked")
	}
	return stream.SendMsg(&musterv1.GetCallerResponse{Name: user})
}

// takeCalls returns the calls since its last use.
func (f *fixture) takeCalls() []call {
	f.mu.Lock()
	defer f.mu.Unlock()
	calls := f.calls
	f.calls = nil
	return calls
}

// open sends "METHOD PATH [BODY]" with the token of alice and with pairs of headers. It returns
// when the status line has come.
func (f *fixture) open(line string, headers ...string) *http.Response {
	f.t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	target, body, _ := strings.Cut(rest, " ")
	r, err := http.NewRequest(method, "http://localhost"+target, strings.NewReader(body))
	if err != nil {
		f.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+tokenOf("alice"))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded") // as with "curl -d"
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return f.listener.Dial() }
	response, err := (&http.Transport{DialContext: dial}).RoundTrip(r)
	if err != nil {
		f.t.Fatalf("%.80s: %v", line, err)
	}
	f.t.Cleanup(func() { response.Body.Close() })
	return response
}

// do is like open, and also reads the body.
func (f *fixture) do(line string, headers ...string) (*http.Response, string) {
	f.t.Helper()
	response := f.open(line, headers...)
	body, err := io.ReadAll(response.Body)
	if err != nil {
		f.t.Fatalf("%.80s: %v", line, err)
	}
	return response, string(body)
}

// wantError checks that a request gets an error in JSON with the status and the reason, and that
// its message begins with the text.
func (f *fixture) wantError(line string, code int, why client.Reason, text string, headers ...string) *http.Response {
	f.t.Helper()
	response, body := f.do(line, headers...)
	var got struct {
		Message string
		Details []struct{ Reason client.Reason }
	}
	isStatus := json.Unmarshal([]byte(body), &got) == nil && len(got.Details) > 0 && response.Header.Get("Content-Type") == "application/json"
	if !isStatus || response.StatusCode != code || got.Details[0].Reason != why || !strings.HasPrefix(got.Message, text) {
		f.t.Errorf("%.80s %q: got %d %s, want %d %s %q", line, headers, response.StatusCode, body, code, why, text)
	}
	return response
}

// simplestRequest returns the shortest valid request for a route.
func simplestRequest(r httpapi.Route) string {
	line := r.Method + " " + regexp.MustCompile(`{.*?}`).ReplaceAllString(r.Path, "shop")
	if r.Body != "" {
		line += " {}"
	}
	return line
}

func silence(stream grpc.ServerStream) error {
	<-stream.Context().Done()
	return nil
}

func TestEachRouteCallsItsMethodWithOnlyTheToken(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		for _, route := range httpapi.Routes() {
			response, body := f.do(simplestRequest(route), "Cookie", "a=b", "Grpc-Metadata-Muster-Caller", "admin", "Muster-Caller", "admin",
				"Grpc-Metadata-Authorization", "Bearer other", "X-Http-Method-Override", "DELETE", "X-Forwarded-For", "192.0.2.1", "Grpc-Timeout", "x")
			calls := f.takeCalls()
			if response.StatusCode != http.StatusOK || len(calls) != 2 || calls[1].method != string(route.RPC.Name()) {
				t.Fatalf("%s: status %d, %s, calls %v", route.Path, response.StatusCode, body, calls)
			}
			for _, c := range calls {
				maps.DeleteFunc(c.metadata, func(key string, _ []string) bool {
					return slices.Contains([]string{":authority", "content-type", "user-agent", "grpc-accept-encoding"}, key)
				})
				if len(c.metadata) != 1 || !slices.Equal(c.metadata["authorization"], []string{"Bearer " + tokenOf("alice")}) {
					t.Errorf("%s has the metadata %v", c.method, c.metadata)
				}
			}
			if strings.Contains(fmt.Sprint(response.Header), "Grpc") {
				t.Errorf("%s responds with the headers %v", route.Path, response.Header)
			}
		}
	})
}

func TestOnlyANamedTokenInAuthorizationReachesTheCluster(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		lines := []string{"GET /api/v1/openapi.json", "GET /api/v1/nothing", "GET /api/v1/probes?token=" + tokenOf("alice")}
		for _, route := range httpapi.Routes() {
			lines = append(lines, simplestRequest(route))
		}
		for _, line := range lines {
			response := f.wantError(line, 401, client.ErrNoCredentials, "the API needs", "Authorization", "", "Cookie", "token="+tokenOf("alice"))
			if response.Header.Get("WWW-Authenticate") != "Bearer" {
				t.Errorf("%s: headers %v", line, response.Header)
			}
		}
		for _, header := range []string{"Bearer", "Bearer 0123456789abcdef", "Basic " + tokenOf("alice"), "Bearer " + tokenOf("alice") + "é"} {
			f.wantError("GET /api/v1/probes", 401, client.ErrNoCredentials, "the API needs", "Authorization", header)
		}
		if calls := f.takeCalls(); len(calls) > 0 {
			t.Errorf("the cluster got %v", calls)
		}
		for _, line := range lines {
			f.wantError(line, 401, client.ErrTokenRevoked, "revoked", "Authorization", "bearer "+tokenOf("mallory"))
		}
	})
}

func TestTokensAreRefusedWithoutEncryption(t *testing.T) {
	inBubble(t, Config{}, func(t *testing.T, f *fixture) {
		f.wantError("GET /api/v1/probes", 403, client.ErrDenied, "this server accepts no tokens")
		f.wantError("GET /api/v1/probes", 401, client.ErrNoCredentials, "the API needs a named token, and this server", "Authorization", "")
		if calls := f.takeCalls(); len(calls) > 0 {
			t.Errorf("the cluster got %v", calls)
		}
	})
}

// With its defaults, grpc-gateway 2.31.0 responds with 404 to %2F in a path. With
// UnescapingModeAllExceptReserved, it unescapes %25 twice (runtime/mux.go, ServeHTTP).
func TestPathQueryAndBodyBecomeTheRequest(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		for line, want := range map[string]string{
			"GET /api/v1/checks/a%3Ab%2Fc?namespace=n":                    `name: "a:b/c" namespace: "n"`,
			"GET /api/v1/checks/a%2541":                                   `name: "a%41"`,
			"GET /api/v1/checks/a/history?target=https%3A%2F%2Fa%2F%25":   `name: "a" target: "https://a/%"`,
			"GET /api/v1/targets?verdict=Down&since=1h":                   `filter {verdict: CHECK_VERDICT_DOWN since {seconds: 3600}}`,
			"GET /api/v1/targets?includeDays=1":                           `include_days: true`,
			"GET /api/v1/targets?filter.verdict=CHECK_VERDICT_UP":         `filter {verdict: CHECK_VERDICT_UP}`,
			"GET /api/v1/pods?labelSelector=a%3Db&page_size=2":            `filter {label_selector: "a=b"} page_size: 2`,
			"GET /api/v1/watch/pods?filter.label_selector=a&revision=7":   `filter {label_selector: "a"} revision: 7`,
			"GET /api/v1/failovers?pod=a&pageSize=2":                      `pod: "a" page_size: 2`,
			"GET /api/v1/events?kind=Pod&name=a":                          `filter {kind: "Pod" name: "a"}`,
			"GET /api/v1/pods/a/results?kind=readiness":                   `pod: "a" kind: PROBE_KIND_READINESS`,
			`POST /api/v1/checks?validateOnly=true {"meta":{"name":"a"}}`: `check {meta {name: "a"}} validate_only: true`,
			`PUT /api/v1/checks/a {"spec":{"no_alert":true}}`:             `check {meta {name: "a"} spec {no_alert: true}}`,
			`PUT /api/v1/notices/a {"meta":{"name":"a","namespace":"n"}}`: `notice {meta {name: "a" namespace: "n"}}`,
			`POST /api/v1/checks:run {"name":"a","allNodes":true}`:        `name: "a" all_nodes: true`,
		} {
			_, body := f.do(line)
			calls := f.takeCalls()
			got := calls[len(calls)-1].request
			wanted := got.ProtoReflect().New().Interface()
			if err := prototext.Unmarshal([]byte(want), wanted); err != nil || !proto.Equal(got, wanted) {
				t.Errorf("%s: got %v (%s), want %s", line, got, body, want)
			}
		}
	})
}

// grpc-gateway 2.31.0 ignores most of this input: unknown fields, a query field that the path or
// the body sets, a body that the route lacks, and text after the body's first value
// (runtime/query.go, runtime/marshal_jsonpb.go and the generated handlers).
func TestBadInputIsRefusedWithTheNameOfItsField(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		for line, want := range map[string]string{
			"GET /api/v1/targets?check=a":                   "check: unknown field in the query: want one of namespace, name, labelSelector,",
			"GET /api/v1/targets?filter.pageSize=1":         "filter.pageSize: unknown field",
			"GET /api/v1/targets?labels[a]=b":               "labels[a]: unknown field",
			"GET /api/v1/targets?name[a]=b":                 "name[a]: unknown field",
			"GET /api/v1/targets?%ff=1":                     "\ufffd: unknown field",
			"GET /api/v1/targets?name=%ff":                  `name: "\xff": want UTF-8`,
			"GET /api/v1/targets?name=a&filter.name=b":      "name: the query has it more than once",
			"GET /api/v1/targets?verdict=failing":           `verdict: "failing": want one of up, warning, down, unknown`,
			"GET /api/v1/targets?since=7d":                  `since: "7d": want a duration`,
			"GET /api/v1/targets?pageSize=x":                `pageSize: "x": want an integer`,
			"GET /api/v1/targets?name=a;node=b":             "query: ",
			"GET /api/v1/probes?watch=true":                 "watch: unknown field in the query: a watch has its own path",
			"GET /api/v1/checks/a?name=b":                   "name: unknown field",
			"GET /api/v1/checks/%ff":                        "name: want UTF-8",
			`DELETE /api/v1/checks/a {"uid":"1"}`:           "body: this request has no body",
			"POST /api/v1/checks":                           "body: want one Check",
			"POST /api/v1/checks {}{}":                      "body: want one Check",
			"POST /api/v1/checks kind: Check":               "body: want one Check",
			"POST /api/v1/checks?check.meta.name=a {}":      "check.meta.name: unknown field",
			"POST /api/v1/checks:run?name=a {}":             "name: unknown field",
			`POST /api/v1/checks {"metadata":{}}`:           "metadata: unknown field: want one of meta, spec,",
			`POST /api/v1/checks {"spec":{"targets":"a"}}`:  "spec.targets: want a list in which each item is a string",
			`POST /api/v1/checks {"spec":{"alertAfter":6}}`: "spec.alertAfter: want a duration in seconds",
			`POST /api/v1/checks {"spec":{"probe":1}}`:      "spec.probe: want a valid CheckProbe object",
			`POST /api/v1/checks {"meta":{"labels":[]}}`:    "meta.labels: want an object in which each value is a string",
			`PUT /api/v1/checks/a {"meta":{"name":"b"}}`:    `meta.name: the body has "b", but the path has "a"`,

			`POST /api/v1/alerts:acknowledge {"matchers":[{},{"nmae":"a"}]}`: "matchers[1].nmae: unknown field",
		} {
			f.wantError(line, 400, client.ErrInvalid, want)
		}
		for _, route := range httpapi.Routes() {
			line := strings.TrimSuffix(simplestRequest(route), " {}")
			f.wantError(line+"?misspelt=1 {}", 400, client.ErrInvalid, "misspelt: unknown field")
			if route.Body != "" {
				f.wantError(line+` {"misspelt":1}`, 400, client.ErrInvalid, "misspelt: unknown field")
			}
		}
		f.wantError("POST /api/v1/checks {}"+strings.Repeat(" ", maxBodyBytes), 413, client.ErrTooLarge, "the body has more than 2 MiB")
		if calls := slices.DeleteFunc(f.takeCalls(), func(c call) bool { return c.method == "GetCaller" }); len(calls) > 0 {
			t.Errorf("the cluster got %v", calls)
		}
	})
}

// grpc-gateway 2.31.0 responds to a wrong method with 501, and treats the POST of a form as a GET
// (runtime/mux.go).
func TestWrongMethodGets405WithTheAllowedMethods(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		for line, want := range map[string]string{
			"PUT /api/v1/probes": "GET", "POST /api/v1/probes": "GET", "HEAD /api/v1/probes": "GET", "DELETE /api/v1/pods/a": "GET",
			"PATCH /api/v1/checks/a": "GET, PUT, DELETE", "GET /api/v1/checks:run": "POST", "POST /api/v1/openapi.json": "GET",
		} {
			if response, _ := f.do(line); response.StatusCode != http.StatusMethodNotAllowed || response.Header.Get("Allow") != want {
				t.Errorf("%s: status %d, headers %v", line, response.StatusCode, response.Header)
			}
		}
		f.wantError("PUT /api/v1/probes", 405, client.ErrInvalid, "this path takes GET, not PUT")
		f.wantError("GET /api/v1/secrets", 404, client.ErrNotFound, "the API has no such path")
		f.wantError("DELETE /api/v1/checks/", 404, client.ErrNotFound, "the API has no such path")
	})
}

func TestErrorsOfCallsAndWatchesKeepTheirStatusAndDetails(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		for _, c := range []struct {
			err  error
			code int
			why  client.Reason
		}{
			{denied("no"), 403, client.ErrDenied}, {notFound("no"), 404, client.ErrNotFound}, {tooLarge("no"), 413, client.ErrTooLarge},
			{invalid("no", "bad"), 400, client.ErrInvalid}, {unauthenticated("no"), 401, client.ErrNoCredentials},
		} {
			f.respond = func(grpc.ServerStream) error { return c.err }
			f.wantError("GET /api/v1/probes", c.code, c.why, "no")
			f.wantError("GET /api/v1/watch/probes", c.code, c.why, "no")
		}
	})
}

func TestEmptyListIsAnEmptyArray(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		if _, body := f.do("GET /api/v1/alerts"); body != `{"alerts":[],"nextPageToken":""}`+"\n" {
			t.Errorf("got %q", body)
		}
	})
}

// A gRPC client refuses a message above 4 MiB by default, and grpc-gateway reports that as 429.
// Package client raises the limit.
func TestLargeResponsePassesWithTheRealClient(t *testing.T) {
	f := &fixture{respond: func(s grpc.ServerStream) error {
		return s.SendMsg(&musterv1.ListProbesResponse{NextPageToken: strings.Repeat("x", 5<<20)})
	}}
	listener, coordinator := bufconn.Listen(1<<20), grpc.NewServer(grpc.UnknownServiceHandler(f.serve))
	go coordinator.Serve(listener)
	defer coordinator.Stop()
	unused := httptest.NewTLSServer(nil) // has a certificate
	defer unused.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: unused.Certificate().Raw})
	c, err := client.New(client.Config{Server: "127.0.0.1:1", CA: ca}, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r, w := httptest.NewRequest(http.MethodGet, "/api/v1/probes", nil), httptest.NewRecorder()
	r.Header.Set("Authorization", "Bearer "+tokenOf("alice"))
	New(loopback, c).ServeHTTP(w, r)
	if w.Code != http.StatusOK || w.Body.Len() < 5<<20 {
		t.Errorf("status %d: %.200s", w.Code, w.Body)
	}
}

func TestCallMayTakeLongerThanTheServersTimeoutsButNotForever(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		f.respond = func(s grpc.ServerStream) error {
			time.Sleep(2 * time.Minute)
			return s.SendMsg(&emptypb.Empty{})
		}
		if response, body := f.do("POST /api/v1/checks:run {}"); response.StatusCode != http.StatusOK {
			t.Errorf("a slow call: %d %s", response.StatusCode, body)
		}
		f.respond = silence
		if response, body := f.do("POST /api/v1/checks:run {}"); response.StatusCode < 500 {
			t.Errorf("an endless call: %d %s", response.StatusCode, body)
		}
	})
}

// grpc-gateway 2.31.0 sends no status line before a stream's first message. It wraps each message
// in "result", and a later error in "error" (runtime/handler.go).
func TestQuietWatchGetsItsStatusAtOnceAndThenLines(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		f.respond = func(s grpc.ServerStream) error {
			time.Sleep(time.Hour)
			s.SendMsg(&musterv1.WatchProbesResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED})
			time.Sleep(time.Second)
			return status.Error(codes.Unauthenticated, "expired")
		}
		start := time.Now()
		response := f.open("GET /api/v1/watch/probes")
		if response.StatusCode != http.StatusOK || time.Since(start) > time.Second || response.Header.Get("X-Accel-Buffering") != "no" {
			t.Fatalf("status %d after %v, headers %v", response.StatusCode, time.Since(start), response.Header)
		}
		lines := bufio.NewReader(response.Body)
		if _, err := lines.Peek(1); err != nil || time.Since(start) >= time.Minute {
			t.Errorf("a proxy would close the watch: it was silent for %v, error %v", time.Since(start), err)
		}
		for _, want := range []string{`{"result":{"type":"CHANGE_TYPE_SYNCED"}}`, `{"error":{"code":16,"message":"expired","details":[]}}`, ""} {
			if line, err := lines.ReadString('\n'); strings.TrimSpace(line) != want {
				t.Errorf("got %q, %v, want %s", line, err, want)
			}
		}
	})
}

func TestClientThatDoesNotReadLosesItsCallOrWatch(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		f.respond = func(s grpc.ServerStream) error {
			return s.SendMsg(&musterv1.ListProbeResultsResponse{Results: []*musterv1.ProbeAttempt{{Output: strings.Repeat("x", 200<<10)}}})
		}
		for line, q := range map[string]*quota{
			"GET /api/v1/pods/a/results": &f.gateway.calls, "GET /api/v1/watch/pods/a/results": &f.gateway.watches,
		} {
			running := func() int {
				q.mu.Lock()
				defer q.mu.Unlock()
				return q.total
			}
			response := f.open(line)
			time.Sleep(writeTimeout - time.Second)
			before := running()
			time.Sleep(2 * time.Second)
			after := running()
			if _, err := io.ReadAll(response.Body); before != 1 || after != 0 || err == nil {
				t.Errorf("%s: %d run before the timeout and %d after it, and the body ends with %v", line, before, after, err)
			}
		}
	})
}

func TestWatchesAreLimitedForEachUserAndInTotal(t *testing.T) {
	inBubble(t, loopback, func(t *testing.T, f *fixture) {
		f.respond = func(s grpc.ServerStream) error {
			s.SendMsg(&emptypb.Empty{})
			if method, _ := grpc.MethodFromServerStream(s); strings.Contains(method, "List") {
				return nil
			}
			return silence(s)
		}
		const watch = "GET /api/v1/watch/probes"
		as := func(user string) []string { return []string{"Authorization", "Bearer " + tokenOf(user)} }
		var last *http.Response
		for _, user := range []string{"alice", "bob"} {
			for range maxRunningPerUser {
				last = f.open(watch, as(user)...)
			}
			f.wantError(watch, 429, client.ErrTooManyRequests, "the user "+user+" has 100 running watches", as(user)...)
		}
		f.wantError(watch, 429, client.ErrTooManyRequests, "this server has 200 running watches", as("carol")...)
		if response, body := f.do("GET /api/v1/probes"); response.StatusCode != http.StatusOK {
			t.Errorf("a call during the watches: %s", body)
		}
		last.Body.Close()
		time.Sleep(time.Second)
		if response := f.open(watch, as("carol")...); response.StatusCode != http.StatusOK {
			t.Errorf("after the end of a watch: status %d", response.StatusCode)
		}
	})
}

func TestOpenAPIFileLeadsToEachRouteAlsoBelowAPrefix(t *testing.T) {
	for _, prefix := range []string{"", "/", "/ops tools/muster/", "/api/"} {
		inBubble(t, Config{AcceptsTokens: true, Prefix: prefix}, func(t *testing.T, f *fixture) {
			var file struct {
				OpenAPI    string
				Servers    []struct{ URL string }
				Security   []map[string]any
				Components struct {
					SecuritySchemes map[string]struct{ In, Name string }
				}
				Paths map[string]map[string]struct{ OperationID string }
			}
			_, body := f.do("GET /api/v1/openapi.json")
			if err := json.Unmarshal([]byte(body), &file); err != nil {
				t.Fatal(err)
			}
			if !strings.HasPrefix(file.OpenAPI, "3.") {
				t.Errorf("the version is %q", file.OpenAPI)
			}
			base := ""
			if len(file.Servers) > 0 {
				base = file.Servers[0].URL
			}
			if want := strings.ReplaceAll(strings.TrimSuffix(prefix, "/"), " ", "%20"); base != want {
				t.Errorf("the base path is %q, want %q", base, want)
			}
			if len(file.Security) != 1 || file.Components.SecuritySchemes["bearer"].Name != "Authorization" {
				t.Errorf("the security is %v with %v", file.Security, file.Components.SecuritySchemes)
			}
			for _, route := range httpapi.Routes() {
				template := regexp.MustCompile(`{\w+\.meta\.name}`).ReplaceAllString(route.Path, "{name}")
				if got := file.Paths[template][strings.ToLower(route.Method)].OperationID; got != string(route.RPC.Name()) {
					t.Errorf("%s %s is %q in the file", route.Method, template, got)
				}
			}
			if response, body := f.do("GET " + base + "/api/v1/checks/a%2Fb"); response.StatusCode != http.StatusOK {
				t.Errorf("below %q: %s", base, body)
			}
			for path, want := range map[string]bool{base + "/api/v1/x": true, "/api/v1/x": true, "/x/api/v1/x": false, "/pods": false} {
				if got := f.gateway.Serves(httptest.NewRequest(http.MethodGet, path, nil)); got != want {
					t.Errorf("with the prefix %q, Serves(%s) is %v", prefix, path, got)
				}
			}
		})
	}
}

// openAPITypeScript is where "make ci STAGE=tools" installs openapi-typescript. Its version 7
// refuses OpenAPI 2.0.
const openAPITypeScript = "/usr/local/lib/openapi-typescript/node_modules/.bin/openapi-typescript"

func TestOpenAPITypeScriptReadsTheServedFile(t *testing.T) {
	testenv.Slow(t, "runs Node for some seconds")
	t.Parallel()
	generate := exec.CommandContext(t.Context(), testenv.Program(t, openAPITypeScript))
	generate.Stderr = t.Output()
	inBubble(t, Config{AcceptsTokens: true, Prefix: "/muster/"}, func(_ *testing.T, f *fixture) {
		_, body := f.do("GET /api/v1/openapi.json")
		generate.Stdin = strings.NewReader(body)
	})
	types, err := generate.Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, route := range httpapi.Routes() {
		response := `components["schemas"]["` + string(route.RPC.Output().Name()) + `"]`
		if !strings.Contains(string(types), response) {
			t.Errorf("%s %s has no typed response", route.Method, route.Path)
		}
	}
}

// The code for queries relies on these properties. A new field or route may need more code.
func TestEveryQueryFieldHasASimpleTypeAndAUniqueName(t *testing.T) {
	for _, r := range newRoutes() {
		for i, p := range r.parameters {
			if first := slices.IndexFunc(r.parameters, func(other parameter) bool { return other.hasName(p.field.JSONName()) }); first != i {
				t.Errorf("%s: two fields have the name %s", r.Path, p.field.JSONName())
			}
			if m := p.field.Message(); m != nil && m.ParentFile().Package() != "google.protobuf" {
				t.Errorf("%s: a query can't set %s", r.Path, p.field.FullName())
			}
			if e := p.field.Enum(); e != nil && !strings.HasSuffix(string(e.Values().Get(0).Name()), "_UNSPECIFIED") {
				t.Errorf("%s: the first value of %s does not give its prefix", r.Path, e.FullName())
			}
		}
	}
}
