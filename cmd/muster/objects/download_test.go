package objects

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/manifest"
)

// download reads the manifests at a URL through the given transport. It replaces
// http.DefaultTransport during the call, so the test must not be parallel.
func download(t *testing.T, transport http.RoundTripper, url string) ([]object.Manifest, error) {
	original := http.DefaultTransport
	http.DefaultTransport = transport
	defer func() { http.DefaultTransport = original }()
	o := &command.Options{Env: cli.Env{Stderr: t.Output()}}
	objects, _, err := o.ReadManifests(t.Context(), []string{url}, manifest.Options{})
	return objects, err
}

func TestDownloadNeedsHTTPSAndHidesCredentials(t *testing.T) {
	const pod = `{apiVersion: v1, kind: Pod, metadata: {name: downloaded}, spec: {containers: [{name: c, command: [x]}]}}`
	mux := http.NewServeMux()
	mux.HandleFunc("/app.yaml", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, pod) })
	mux.Handle("/latest", http.RedirectHandler("/app.yaml", http.StatusFound))
	mux.Handle("/plain", http.RedirectHandler("http://127.0.0.1:1/app.yaml", http.StatusFound))
	server := httptest.NewTLSServer(mux)
	defer server.Close()
	for path, want := range map[string]string{"/latest": "downloaded", "/missing": "404", "/plain": "redirects to http://"} {
		objects, err := download(t, server.Client().Transport, server.URL+path+"?token=secret")
		got := fmt.Sprint(err)
		for _, o := range objects {
			got += " " + o.Source + " " + o.Name
		}
		if !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

type stalledTransport struct{}

func (stalledTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	<-req.Context().Done()
	return nil, req.Context().Err()
}

func TestStalledDownloadDoesNotSuggestALongerTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := download(t, stalledTransport{}, "https://example.com/app.yaml")
		if got := apicall.Explain(err); !strings.Contains(got, "app.yaml: the download timed out") || strings.Contains(got, "--timeout") {
			t.Error(got)
		}
	})
}
