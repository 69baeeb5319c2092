package kubeclient_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func serve(t *testing.T, handler http.HandlerFunc) *kubeclient.Client {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": "%s/prefix", "insecure-skip-tls-verify": true}}],
		"users": [{"name": "u", "user": {"token": "secret"}}],
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}]}`, server.URL)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := kubeclient.New(path)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// item is an object of the tests' lists.
type item struct{ N int }

func TestPatchSendsTheTokenAndAMergePatch(t *testing.T) {
	requests := make(chan string, 1)
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		requests <- fmt.Sprintln(r.Method, r.URL, r.UserAgent(), r.Header.Get("Authorization"), r.Header.Get("Content-Type"), string(body))
		fmt.Fprint(w, `{"kind": "Secret"}`)
	})
	if err := c.Patch(t.Context(), kubeclient.Secrets, "a", []int{1}); err != nil {
		t.Fatal(err)
	}
	want := "PATCH /prefix/api/v1/namespaces/shop/secrets/a muster Bearer secret application/merge-patch+json [1]\n"
	if got := <-requests; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWritesToPodsCarryTheirPreconditions(t *testing.T) {
	requests := make(chan string, 1)
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		requests <- fmt.Sprintln(r.Method, r.URL.Path, r.Header.Get("Content-Type"), string(body))
		fmt.Fprint(w, `{"kind": "Pod"}`)
	}).In("other")
	want := func(err error, text string) {
		t.Helper()
		if got := <-requests; err != nil || !strings.Contains(got, text) {
			t.Errorf("got %q and %v, want %q", got, err, text)
		}
	}
	want(c.PatchStatus(t.Context(), kubeclient.Pods, "a", 1), "/namespaces/other/pods/a/status application/strategic-merge-patch+json 1")
	options := kubeclient.DeleteOptions{UID: "u", ResourceVersion: "7"}
	want(c.Delete(t.Context(), kubeclient.Pods, "a", options), `"v1","preconditions":{"uid":"u","resourceVersion":"7"}`)
	options.Force = true
	want(c.Delete(t.Context(), kubeclient.Pods, "a", options), `"gracePeriodSeconds":0,"preconditions"`)
}

// The Service "kubernetes" sends each connection to one of several API servers, and one of those
// can die.
func TestTheRequestAfterATimeoutGetsANewConnection(t *testing.T) {
	const connections = 3
	var arrived, finished sync.WaitGroup
	var dead sync.Map
	arrived.Add(connections)
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		_, isDead := dead.Load(r.RemoteAddr)
		switch {
		case filepath.Base(r.URL.Path) == "last-words":
			dead.Store(r.RemoteAddr, true)
			arrived.Done()
			arrived.Wait()
		case isDead:
			<-r.Context().Done()
			return
		}
		fmt.Fprint(w, `{"kind": "Pod"}`)
	})
	for range connections {
		finished.Go(func() { c.Get(t.Context(), kubeclient.Pods, "last-words", &item{}) })
	}
	finished.Wait()
	err := c.WithTimeout(100*time.Millisecond).Get(t.Context(), kubeclient.Pods, "a", &item{})
	if want := "GET /api/v1/namespaces/shop/pods/a: no response within 100ms"; fmt.Sprint(err) != want {
		t.Errorf("got %v, want %s", err, want)
	}
	if err := c.Get(t.Context(), kubeclient.Pods, "a", &item{}); err != nil {
		t.Error(err)
	}
}

// If a response has no kind, the error of client-go 0.37 quotes all of it
// (runtime.NewMissingKindErr in apimachinery).
func TestGetDecodesAnObjectAndNeverQuotesABadOne(t *testing.T) {
	responses := map[string]string{"good": `{"kind": "Secret", "n": 7}`, "bad": `{"n": 7}`}
	c := serve(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, responses[filepath.Base(r.URL.Path)]) })
	var got item
	if err := c.Get(t.Context(), kubeclient.Secrets, "good", &got); err != nil || got.N != 7 {
		t.Errorf("got %v, %v", got, err)
	}
	const want = "GET /api/v1/namespaces/shop/secrets/bad: the response is not an object"
	if err := c.Get(t.Context(), kubeclient.Secrets, "bad", &got); fmt.Sprint(err) != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestListReadsEveryPage(t *testing.T) {
	pages := map[string]string{
		"":  `{"kind": "NodeList", "metadata": {"continue": "a"}, "items": [{"n": 1}, {"n": 2}]}`,
		"a": `{"kind": "NodeList", "metadata": {"continue": "b"}, "items": []}`,
		"b": `{"kind": "NodeList", "metadata": {}, "items": [{"n": 3}]}`,
	}
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("limit") != "100" || r.FormValue("labelSelector") != "a=b" {
			t.Errorf("got the query %s, want a limit of 100 and the selector", r.URL.RawQuery)
		}
		fmt.Fprint(w, pages[r.FormValue("continue")])
	})
	if got, err := kubeclient.List[item](t.Context(), c, kubeclient.Nodes, "", "a=b"); err != nil ||
		!slices.Equal(got, []item{{1}, {2}, {3}}) {
		t.Errorf("got %v, %v", got, err)
	}
}

// listWithSecondPage lists Nodes from a server that has a good first page, and passes all later
// requests to the handler.
func listWithSecondPage(t *testing.T, handler http.HandlerFunc) ([]item, error) {
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "limit=100" {
			fmt.Fprint(w, `{"kind": "NodeList", "metadata": {"continue": "a"}, "items": [{"n": 1}]}`)
			return
		}
		handler(w, r)
	})
	return kubeclient.List[item](t.Context(), c, kubeclient.Nodes, "", "")
}

// By default, client-go 0.37 follows redirects with the token, and retries after Retry-After or a
// broken connection (rest/request.go).
// Its dynamic client also reads an object of any kind as an empty list (UnstructuredList in
// apimachinery).
func TestAFailedPageFailsTheList(t *testing.T) {
	const brokenConnection = 0
	for _, tc := range []struct {
		code       int
		body, want string
	}{
		{410, `{"kind": "Status", "reason": "Expired", "message": "too old"}`, "list /api/v1/nodes: 410 Gone: too old"},
		{502, `<html>`, "list /api/v1/nodes: 502 Bad Gateway"},
		{429, ``, "429 Too Many Requests"},
		{302, ``, "302 Found"},
		{200, `{}`, "not a list"},
		{200, `{"kind": "Node"}`, "not a list"},
		{200, `{"kind": "NodeList", "items": [`, "unexpected end"},
		{brokenConnection, ``, "list /api/v1/nodes: "},
	} {
		var requests atomic.Int32
		got, err := listWithSecondPage(t, func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			if tc.code == brokenConnection {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Location", "/elsewhere")
			w.Header().Set("Retry-After", "0")
			w.WriteHeader(tc.code)
			fmt.Fprint(w, tc.body)
		})
		if got != nil || err == nil || !strings.Contains(err.Error(), tc.want) || tc.code != 200 && kubeclient.Code(err) != tc.code {
			t.Errorf("got %v, %v; want an error with %q", got, err, tc.want)
		}
		// If a connection breaks when it is reused, net/http itself repeats a GET once on a new
		// connection.
		if n := requests.Load(); n > 2 || n > 1 && tc.code != brokenConnection {
			t.Errorf("status %d: the server got %d requests for the page", tc.code, n)
		}
	}
}

func TestAllPagesShareTheLimitOfBytes(t *testing.T) {
	testenv.Slow(t, "decodes 64 MiB of JSON")
	endless := `{"kind": "NodeList", "metadata": {"continue": "a"}}` + strings.Repeat(" ", 8<<20)
	got, err := listWithSecondPage(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, endless) })
	if want := "list /api/v1/nodes: the response is larger than 64 MiB"; got != nil || fmt.Sprint(err) != want {
		t.Errorf("got %v, %v; want %q", got, err, want)
	}
}
