package imagetest

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// Registry is an in-memory registry that serves plain HTTP on loopback until the test ends. It is
// safe for concurrent use.
type Registry struct {
	// Host is "127.0.0.1:PORT".
	Host string
	// Backend serves the registry's content directly. It needs no password, ignores SetHook, and is
	// not counted by Requests.
	Backend http.Handler

	mu             sync.Mutex
	user, password string
	hook           Hook
	requests       []string
}

// Hook intercepts each request to the registry, and reports whether it has sent a response. It may
// block until the request's context ends.
type Hook func(http.ResponseWriter, *http.Request) (handled bool)

// NewRegistry starts an empty registry that needs no password.
func NewRegistry(t testing.TB) *Registry {
	r := &Registry{Backend: registry.New(registry.Logger(log.New(io.Discard, "", 0)))}
	server := httptest.NewServer(r)
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	r.Host = server.Listener.Addr().String()
	return r
}

// Push stores an image or a multi-platform index under a name such as "team/app:1", and returns the
// full reference.
func (r *Registry) Push(t testing.TB, repoTag string, img remote.Taggable) string {
	t.Helper()
	server := httptest.NewServer(r.Backend)
	defer server.Close()
	ref, err := name.ParseReference(server.Listener.Addr().String() + "/" + repoTag)
	check(t, err)
	check(t, remote.Push(ref, img))
	return r.Host + "/" + repoTag
}

// RequirePassword turns on basic authentication for pulls, and returns a matching Docker
// config.json.
func (r *Registry) RequirePassword(user, password string) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.user, r.password = user, password
	return DockerConfig(r.Host, user, password)
}

// DockerConfig returns a Docker config.json with one credential.
func DockerConfig(host, user, password string) []byte {
	return fmt.Appendf(nil, `{"auths":{%q:{"username":%q,"password":%q}}}`, host, user, password)
}

// SetHook sets the function that intercepts requests to the registry. Pass nil to remove it.
func (r *Registry) SetHook(hook Hook) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hook = hook
}

// Requests counts the requests whose "METHOD /path" contains substr. Pushes are not counted.
func (r *Registry) Requests(substr string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := 0
	for _, line := range r.requests {
		if strings.Contains(line, substr) {
			n++
		}
	}
	return n
}

// ServeHTTP lets a test serve the registry on another listener, for example with TLS.
func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.mu.Lock()
	r.requests = append(r.requests, req.Method+" "+req.URL.Path)
	hook, wantUser, wantPassword := r.hook, r.user, r.password
	r.mu.Unlock()
	if hook != nil && hook(w, req) {
		return
	}
	if user, password, _ := req.BasicAuth(); wantUser != "" && (user != wantUser || password != wantPassword) {
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		http.Error(w, `{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}`, http.StatusUnauthorized)
		return
	}
	r.Backend.ServeHTTP(w, req)
}
