package registry

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
)

// writeFiles creates files in a new directory and returns the directory. The arguments are pairs of
// file name and content.
func writeFiles(t *testing.T, pairs ...string) string {
	dir := t.TempDir()
	for i := 0; i < len(pairs); i += 2 {
		name := filepath.Join(dir, pairs[i])
		os.MkdirAll(filepath.Dir(name), 0o700)
		if err := os.WriteFile(name, []byte(pairs[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// serve starts a server, with TLS if config is set.
func serve(t *testing.T, config *tls.Config, handler http.HandlerFunc) (host string, server *httptest.Server) {
	server = httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = config
	if config != nil {
		server.StartTLS()
	} else {
		server.Start()
	}
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(), server
}

func certificate(server *httptest.Server) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

func echo(w http.ResponseWriter, r *http.Request) {
	fmt.Fprintf(w, "served %s auth=%q key=%q", r.URL.RequestURI(), r.Header.Get("Authorization"), r.Header.Get("X-Key"))
}

func demandPassword(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		next(w, r)
	}
}

func secret(host, password string) container.DockerConfig {
	return imagetest.DockerConfig(host, "ann", password)
}

// expect fetches the manifest of the image app:1 twice, using the same registry Session. It checks
// that the manifest contains the wanted text. If fetching fails, it checks the error message
// instead.
func expect(t *testing.T, cfg Config, host, want string, secrets ...container.DockerConfig) {
	t.Helper()
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var got string
	err = c.Try(t.Context(), Reference{Host: host, Path: "app", Tag: "1"}, secrets, func(s *Session, version string) error {
		for range 2 {
			body, err := s.Manifest(t.Context(), version)
			if err != nil {
				return err
			}
			data, err := io.ReadAll(body)
			body.Close()
			if err != nil {
				return err
			}
			got = fmt.Sprintf("%s secret=%v", data, s.SecretID != "")
		}
		return nil
	})
	if err != nil {
		got = err.Error()
	}
	if !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}

func TestCredentialsAreTriedInOrder(t *testing.T) {
	host, _ := serve(t, nil, demandPassword(echo))
	file := fmt.Sprintf(`{"psFormat": "x", "credsStore": "", "auths": {%q: {"username": "node", "password": "right", "email": ""}}}`, host)
	node := Config{AuthFile: writeFiles(t, "config.json", file) + "/config.json"}
	expect(t, node, host, "secret=true", []byte("?"), secret(host, "wrong"), secret(host, "right"))
	expect(t, node, host, "secret=false", secret(host, "wrong"))
	expect(t, Config{}, host, "refused the credentials", secret(host, "wrong"))
	expect(t, Config{}, host, "needs a credential in imagePullSecrets", secret("registry.example.com", "right"))
	expect(t, Config{}, host, "pull secret 1 is invalid", []byte("?"))
	host, _ = serve(t, nil, demandPassword(http.NotFound))
	expect(t, Config{}, host, "not found", secret(host, "wrong"), secret(host, "right"))
}

func TestTokensAreFetchedAndRenewed(t *testing.T) {
	var valid atomic.Int32
	tokens, _ := serve(t, nil, func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		if password == "wrong" || r.FormValue("scope") != "repository:app:pull" || r.FormValue("service") != "a,b" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprintf(w, `{"token": "%d"}`, valid.Load())
	})
	host, _ := serve(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != fmt.Sprint("Bearer ", valid.Load()) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+tokens+`/token", service="a,b"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		valid.Add(1) // each token expires after one request
	})
	expect(t, Config{}, host, "secret=false")
	expect(t, Config{}, host, "secret=true", secret(host, "right"))
	expect(t, Config{}, host, "secret=false", secret(host, "wrong"))
}

func TestRedirectsKeepCredentialsAndTLS(t *testing.T) {
	open, server := serve(t, &tls.Config{}, echo)
	locked, _ := serve(t, &tls.Config{}, demandPassword(echo))
	plain, _ := serve(t, nil, echo)
	cfg := Config{HostsDir: writeFiles(t, "_default/ca", certificate(server), "_default/hosts.toml", "ca = 'ca'\nheader.x-key = 'k'")}
	for target, want := range map[string]string{
		"https://" + open:   `served / auth="" key=""`,
		"https://" + locked: "unauthorized",
		"http://" + plain:   "redirect from HTTPS to HTTP",
		"/loop":             "10 redirects",
	} {
		host, _ := serve(t, &tls.Config{}, demandPassword(http.RedirectHandler(target, http.StatusTemporaryRedirect).ServeHTTP))
		expect(t, cfg, host, want, secret(host, "right"))
	}
}

// proxyTo sets a proxy that sends all requests to one server.
func proxyTo(t *testing.T, target *httptest.Server) {
	_, proxy := serve(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect {
			target.Config.Handler.ServeHTTP(w, r)
			return
		}
		server, err := net.Dial("tcp", target.Listener.Addr().String())
		if err != nil {
			return
		}
		defer server.Close()
		client, _, _ := http.NewResponseController(w).Hijack()
		defer client.Close()
		io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go io.Copy(server, client)
		io.Copy(client, server)
	})
	for name, value := range map[string]string{"https_proxy": proxy.URL, "http_proxy": proxy.URL, "no_proxy": ""} {
		t.Setenv(name, value)
		t.Setenv(strings.ToUpper(name), value)
	}
}

func TestTokenServiceAtAPrivateAddressNeedsAPrivateRegistry(t *testing.T) {
	const host = "registry.example.com"
	var realm string
	_, server := serve(t, &tls.Config{}, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/token":
			io.WriteString(w, `{"token": "t"}`)
		case r.Header.Get("Authorization") == "":
			w.Header().Set("WWW-Authenticate", `Bearer realm="https://`+realm+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			echo(w, r)
		}
	})
	proxyTo(t, server)
	for _, c := range []struct{ registry, realm, flag, want string }{
		{"10.0.0.5", "10.0.0.5", host, "served"},
		{"10.0.0.5", "192.168.0.1:5001", host, "served"},
		{"fd00::5", "[fd00::5]", host, "served"},
		{"fd00::5", "[fd00::6]:5001", host, "served"},
		{"100.64.0.5", "100.64.0.5", host, "served"},
		{"no address", "10.0.0.5:443", host, "--insecure-registry 10.0.0.5:443"}, // only the proxy can resolve the name
		{"no address", "10.0.0.5:443", "10.0.0.5:443", "served"},
		{"192.0.2.1", "[fd00::5]", host, "--insecure-registry [fd00::5]"},
		{"192.0.2.1", "[fd00::5]", "[fd00::5]", "served"},
		{"10.0.0.5", "169.254.0.1", host, "--insecure-registry 169.254.0.1"},
		{"127.0.0.1", "169.254.0.1", host, "--insecure-registry 169.254.0.1"},
		{"192.0.2.1", "10.0.0.5", host, "--insecure-registry 10.0.0.5"},
		{"192.0.2.1", "10.0.0.5", "10.0.0.5", "served"},
	} {
		realm = c.realm
		lookupIP := func(context.Context, string, string) ([]net.IP, error) { return []net.IP{net.ParseIP(c.registry)}, nil }
		expect(t, Config{Insecure: []string{host, c.flag}, lookupIP: lookupIP}, host, c.want)
	}
}

func TestPlainHTTPNeedsTheFlag(t *testing.T) {
	_, server := serve(t, nil, echo)
	proxyTo(t, server)
	for _, host := range []string{"registry.example.com", "10.0.0.1:5000"} {
		expect(t, Config{Insecure: []string{"10.0.0.1:5001"}}, host, "--insecure-registry "+host)
		expect(t, Config{Insecure: []string{host}}, host, "served")
	}
	local, _ := serve(t, nil, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", `Bearer realm="http://tokens.example.com"`)
		w.WriteHeader(http.StatusUnauthorized)
	})
	expect(t, Config{}, local, "--insecure-registry tokens.example.com")
}

func TestCertificatesAreVerifiedThroughAProxy(t *testing.T) {
	const host = "registry.example.com"
	_, server := serve(t, &tls.Config{}, echo)
	proxyTo(t, server)
	expect(t, Config{}, host, "add the registry's CA with --registry-config")
	expect(t, Config{HostsDir: writeFiles(t, host+"/ca.crt", certificate(server))}, host, "served")
	expect(t, Config{HostsDir: writeFiles(t, host+"_5000_/hosts.toml", "skip_verify = true")}, host+":5000", "served")
	expect(t, Config{Insecure: []string{host}}, host, "served")
	expect(t, Config{}, "docker.io", "connect to registry-1.docker.io")
}

func TestClientCertificateIsSent(t *testing.T) {
	host, server := serve(t, &tls.Config{ClientAuth: tls.RequireAnyClientCert}, echo)
	der, _ := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	cert, key := certificate(server), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	for _, dir := range []string{
		writeFiles(t, host+"/ca.crt", cert, host+"/me.cert", cert, host+"/me.key", key),
		writeFiles(t, host+"/c", cert, host+"/k", key, host+"/hosts.toml", "ca = 'c'\nclient = [['c', 'k']]"),
		writeFiles(t, host+"/both", cert+key, host+"/hosts.toml", "ca = 'both'\nclient = 'both'"),
	} {
		expect(t, Config{HostsDir: dir}, host, "served")
	}
}

func TestMirrorsAreTriedInOrderBeforeTheRegistry(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	host, _ := serve(t, nil, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Docker-Content-Digest", digest)
		io.WriteString(w, "origin")
	})
	good, _ := serve(t, nil, echo)
	empty, _ := serve(t, nil, http.NotFound)
	locked, _ := serve(t, nil, demandPassword(echo))
	hosts := strings.NewReplacer("GOOD", "http://"+good, "EMPTY", "http://"+empty, "LOCKED", "http://"+locked)
	for text, want := range map[string]string{
		"[host.'EMPTY']\n[host.'GOOD/z']\n[host.'GOOD/a']": "served /z/v2/app/manifests/1?ns=127.0.0.1",
		"[host.'GOOD/v2/hub']\noverride_path = true":       "served /v2/hub/app/manifests/1",
		"[host.'GOOD']\ncapabilities = ['pull']":           "served /v2/app/manifests/" + digest,
		"[host.'GOOD'.header]\nx-key = ['k']":              `key="k"`,
		"[host.'EMPTY']\n[host.'http://127.0.0.1:1']":      "origin",
		"[host.'LOCKED']":                   "origin", // the registry's password must not be sent to a mirror
		"server = 'EMPTY'\n[host.'LOCKED']": "(404 Not Found); mirror " + locked + ": unauthorized",
	} {
		expect(t, Config{HostsDir: writeFiles(t, host+"/hosts.toml", hosts.Replace(text))}, host, want, secret(host, "right"))
	}
}

func TestSilentServerTimesOut(t *testing.T) {
	for _, sendHeader := range []bool{false, true} {
		host, _ := serve(t, nil, func(w http.ResponseWriter, r *http.Request) {
			if sendHeader {
				http.NewResponseController(w).Flush()
			}
			<-r.Context().Done()
		})
		expect(t, Config{StallTimeout: 100 * time.Millisecond}, host, "sent no data for 100ms")
	}
}
