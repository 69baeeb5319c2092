package command

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/cmd/muster/cli"
)

func TestDownloadNeedsHTTPSAndHidesCredentials(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/app.yaml", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "kind: Pod") })
	mux.Handle("/latest", http.RedirectHandler("/app.yaml", http.StatusFound))
	mux.Handle("/plain", http.RedirectHandler("http://127.0.0.1:1/app.yaml", http.StatusFound))
	server := httptest.NewTLSServer(mux)
	defer server.Close()
	for path, want := range map[string]string{"/latest": "kind: Pod", "/missing": "404", "/plain": "redirects to http://"} {
		s, err := download(t.Context(), server.Client().Transport, server.URL+path+"?token=secret")
		if got := fmt.Sprint(s.name, string(s.text), err); !strings.Contains(got, want) || strings.Contains(got, "secret") {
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
		_, err := download(t.Context(), stalledTransport{}, "https://example.com/app.yaml")
		if got := cli.Explain(err); !strings.Contains(got, "app.yaml: the download timed out") || strings.Contains(got, "--timeout") {
			t.Error(got)
		}
	})
}
