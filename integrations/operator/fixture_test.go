package operator

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/tools/testenv"
)

var quiet = slog.New(slog.DiscardHandler)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for start := time.Now(); !cond(); time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > 2*time.Minute {
			t.Fatal("timeout before: " + what)
		}
	}
}

// fakeAPI has the Secrets and Nodes of a Kubernetes. All Secrets exist, and share one
// resourceVersion.
type fakeAPI struct {
	client *kubeclient.Client

	mu      sync.Mutex
	secrets map[string]secretData
	version int
	// nodes is the JSON of the list's items. Without it, the list fails.
	nodes string
}

func newFakeAPI(t *testing.T) *fakeAPI {
	api := &fakeAPI{secrets: map[string]secretData{}}
	api.client = serveAPI(t, api)
	return api
}

// serveAPI returns a client for a handler that plays Kubernetes.
func serveAPI(t *testing.T, handler http.Handler) *kubeclient.Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": %q}}], "contexts": [{"name": "c", "context": {"cluster": "c"}}]}`, server.URL)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return must(kubeclient.New(file))
}

func (f *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := path.Base(r.URL.Path)
	var secret struct {
		Kind     string `json:"kind"`
		Metadata struct{ ResourceVersion string }
		Data     secretData
	}
	switch {
	case name == "nodes" && f.nodes == "", name == "missing":
		w.WriteHeader(http.StatusNotFound)
	case name == "nodes":
		fmt.Fprintf(w, `{"kind": "NodeList", "items": %s}`, f.nodes)
	case r.Method == http.MethodGet:
		secret.Metadata.ResourceVersion, secret.Data = strconv.Itoa(f.version), f.secrets[name]
		secret.Kind = "Secret"
		_ = json.NewEncoder(w).Encode(secret)
	case json.NewDecoder(r.Body).Decode(&secret) != nil || secret.Metadata.ResourceVersion != strconv.Itoa(f.version):
		w.WriteHeader(http.StatusConflict)
	default:
		merged := secretData{}
		maps.Copy(merged, f.secrets[name])
		maps.Copy(merged, secret.Data)
		maps.DeleteFunc(merged, func(_ string, value []byte) bool { return value == nil })
		f.secrets[name] = merged
		f.version++
		fmt.Fprint(w, `{"kind": "Secret"}`)
	}
}

func (f *fakeAPI) get(secret, key string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return string(f.secrets[secret][key])
}

func (f *fakeAPI) set(secret string, data secretData) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.secrets[secret] = data
}

func (f *fakeAPI) setNodes(items string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes = items
}

func (f *fakeAPI) writes() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.version
}

// freeAddress returns an address with an IP of its own, so that no other test takes its port.
func freeAddress() string {
	l := must(net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", 1+rand.N(100), rand.N(250), 1+rand.N(250))))
	defer l.Close()
	return l.Addr().String()
}

// background runs a server until the test ends, or until the result is called.
func background(t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(ctx); err != nil && ctx.Err() == nil {
			t.Error(err)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// pod is a coordinator that starts as with --kubernetes-secret.
type pod struct {
	dir, metrics string
	stop         func()
}

func startPod(t *testing.T, api *fakeAPI, all []string, i int, settings coordinator.Settings) *pod {
	testenv.Slow(t, "it starts coordinators")
	p := &pod{dir: must(os.MkdirTemp("", "muster-")), metrics: freeAddress()} // t.TempDir is too long for a socket
	t.Cleanup(func() { os.RemoveAll(p.dir) })
	p.stop = background(t, func(ctx context.Context) error {
		cfg := coordinator.Config{
			DataDir: p.dir, Listen: all[i], HTTPListen: p.metrics, GossipListen: freeAddress(), Name: fmt.Sprint("m-", i), Replace: true,
			Settings: settings, OpenMetrics: true, Log: quiet,
		}
		start := Start{HasCluster: func() bool { return coordinator.HasCluster(p.dir) }, Secret: "m-coordinator", Address: all[i], All: all}
		cfg.Token = start.AwaitToken(ctx, api.client, quiet)
		if cfg.Token != "" {
			cfg.Join = all
		}
		return must(coordinator.New(cfg)).Run(ctx)
	})
	return p
}

func dialFile(t *testing.T, file string) *object.Client {
	t.Helper()
	eventually(t, file+" exists", func() bool {
		_, err := os.Stat(file)
		return err == nil
	})
	target := must(must(clientconfig.Load(file)).Context("muster"))
	target.File = file
	c := must(object.Dial(target))
	t.Cleanup(func() { c.Close() })
	return c
}

func newOperator(t *testing.T, api *fakeAPI, p *pod) *operator {
	c := dialFile(t, filepath.Join(p.dir, "client.yaml"))
	cfg := Config{
		Name: "m", Server: c.Target.Server, Clients: map[string]string{"page": "viewer", "discovery": "editor"},
		Cluster: func() (clientconfig.Context, error) { return c.Target, nil }, Kube: api.client, Log: quiet,
	}
	return &operator{Config: cfg, muster: c, created: map[string]string{}}
}

// startOne makes the test parallel, starts one coordinator, and fills the Secrets.
func startOne(t *testing.T) (*fakeAPI, *operator) {
	t.Parallel()
	api := newFakeAPI(t)
	op := newOperator(t, api, startPod(t, api, []string{freeAddress()}, 0, coordinator.DefaultSettings()))
	eventually(t, "the Secrets are filled", func() bool { return op.renewSecrets(t.Context()) == nil })
	return api, op
}
