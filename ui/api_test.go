package ui

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// serveAPI runs a page with its real HTTP server, and returns its port. The API reaches only the
// cluster "visitors".
func serveAPI(t *testing.T, cfg Config, visitors *fakeCluster) *bufconn.Listener {
	port := bufconn.Listen(32 << 10)
	for _, method := range []string{"GetCaller", "ListProbes", "DeleteCheck"} {
		visitors.handlers[method] = func(stream grpc.ServerStream) { stream.SendMsg(&emptypb.Empty{}) }
	}
	runServer(t, cfg, port, newCluster(1, "x").dial(t), visitors.dial(t))
	return port
}

// askAPI sends "METHOD URL" with a bearer token. Like a browser, it accepts gzip.
func askAPI(t *testing.T, port *bufconn.Listener, line, bearer string) *http.Response {
	method, target, _ := strings.Cut(line, " ")
	r, _ := http.NewRequest(method, "http://"+target, nil)
	r.Header.Set("Authorization", "Bearer "+bearer)
	r.AddCookie(&http.Cookie{Name: "muster_7707", Value: token})
	dial := func(context.Context, string, string) (net.Conn, error) { return port.Dial() }
	response, err := (&http.Transport{DialContext: dial}).RoundTrip(r)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	t.Cleanup(func() { response.Body.Close() })
	return response
}

func TestAPIFollowsThePagesRulesForHostsPathsAndTokens(t *testing.T) {
	const local, network = "127.0.0.1:7707", "0.0.0.0:7707"
	proxy := &url.URL{Scheme: "https", Host: "ops.example", Path: "/muster/"}
	for _, c := range []struct {
		cfg          Config
		line, bearer string
		want         int
	}{
		{Config{Listen: local}, "GET localhost/api/v1/probes", ann, 200},
		{Config{Listen: local}, "DELETE localhost/api/v1/checks/a", ann, 200},
		{Config{Listen: local}, "GET localhost/api/v1/probes", "", 401},
		{Config{Listen: local}, "GET localhost/api/v1/probes?token=" + token, token, 401},
		{Config{Listen: local}, "GET foreign.example/api/v1/probes", ann, 403},
		{Config{Listen: network}, "GET localhost/api/v1/probes", ann, 403},
		{Config{Listen: network, ExternalURL: proxy}, "GET ops.example/muster/api/v1/probes", ann, 200},
		{Config{Listen: network, ExternalURL: proxy}, "GET ops.example/api/v1/probes", ann, 200},
		{Config{Listen: local, ExternalURL: &url.URL{Scheme: "http", Host: "ops.example"}}, "GET ops.example/api/v1/probes", ann, 403},
		{Config{Listen: local, ExternalURL: &url.URL{Scheme: "http", Host: "localhost:80"}}, "GET localhost/api/v1/probes", ann, 200},
		{Config{Listen: local, Public: true}, "GET localhost/api/v1/probes", ann, 404},
		{Config{Listen: local, Public: true}, "GET localhost/api/v1/openapi.json", ann, 404},
		{Config{Listen: local, Public: true}, "POST localhost/api/v1/checks", ann, 405},
	} {
		synctest.Test(t, func(t *testing.T) {
			visitors := newCluster(1, "x")
			got := askAPI(t, serveAPI(t, c.cfg, visitors), c.line, c.bearer).StatusCode
			if calls := visitors.count(); got != c.want || (calls > 0) != (c.want == 200) {
				t.Errorf("%+v: status %d after %d calls", c, got, calls)
			}
		})
	}
}

func TestWatchOutlastsTheServersTimeoutsAndAFloodOfConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		visitors := newCluster(1, "x")
		visitors.handlers["WatchProbes"] = func(stream grpc.ServerStream) {
			for range 2 {
				time.Sleep(150 * time.Second)
				stream.SendMsg(&musterv1.WatchProbesResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED})
			}
		}
		port := serveAPI(t, Config{Listen: "127.0.0.1:7707"}, visitors)
		start := time.Now()
		lines := bufio.NewReader(askAPI(t, port, "GET localhost/api/v1/watch/probes", ann).Body)
		if waited := time.Since(start); waited > time.Second {
			t.Errorf("the status came after %v", waited)
		}
		for range maxConns + 1 {
			stranger, _ := port.Dial()
			defer stranger.Close()
		}
		for _, sent := range []time.Duration{150 * time.Second, 300 * time.Second} {
			if line, err := lines.ReadString('\n'); !strings.Contains(line, "SYNCED") || time.Since(start) > sent+time.Second {
				t.Errorf("after %v: %q, %v", time.Since(start), line, err)
			}
		}
	})
}

func TestSharedLinkCannotHaveANamedToken(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte(ann+"\n"), 0o600)
	if _, err := LoadToken(file); err == nil {
		t.Error("the file was accepted")
	}
}

func TestOnlyThePublicStatusAllowsOtherOrigins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		public, private := newCluster(1, "x").start(t, Config{Public: true}), newCluster(1, "x").start(t, Config{})
		const allow = "Access-Control-Allow-Origin"
		first := get(public, "status.json")
		cached := get(public, "status.json", "If-None-Match", first.Header().Get("ETag"))
		got := fmt.Sprint(first.Header()[allow], cached.Code, cached.Header()[allow], get(private, "status.json").Header()[allow])
		if want := "[*] 304 [*] []"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
