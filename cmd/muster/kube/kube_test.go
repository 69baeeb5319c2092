package kube_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/cmd/muster/kube"
)

func serve(t *testing.T, handler http.HandlerFunc) *kube.Client {
	t.Helper()
	server := httptest.NewTLSServer(handler)
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": "%s/prefix", "insecure-skip-tls-verify": true}}],
		"users": [{"name": "u", "user": {"token": "secret"}}],
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}]}`, server.URL)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := kube.New(path)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestPatchSendsTheTokenAndAMergePatch(t *testing.T) {
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%q", fmt.Sprintln(r.URL, r.Header.Get("Authorization"), r.Header.Get("Content-Type"), string(body)))
	})
	var got string
	err := c.Do(t.Context(), http.MethodPatch, "/api/v1/namespaces/"+c.Namespace+"/secrets/a", []int{1}, &got)
	if want := "/prefix/api/v1/namespaces/shop/secrets/a Bearer secret application/merge-patch+json [1]\n"; err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestListReadsEveryPage(t *testing.T) {
	pages := map[string]string{
		"":  `{"kind": "NodeList", "metadata": {"continue": "a"}, "items": [1, 2]}`,
		"a": `{"kind": "NodeList", "metadata": {"continue": "b"}, "items": []}`,
		"b": `{"kind": "NodeList", "metadata": {}, "items": [3]}`,
	}
	c := serve(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, pages[r.FormValue("continue")]) })
	if got, err := kube.List[int](t.Context(), c, "/api/v1/nodes", ""); err != nil || !slices.Equal(got, []int{1, 2, 3}) {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestAFailedPageFailsTheList(t *testing.T) {
	if testing.Short() {
		t.Skip("moves too many bytes for the race detector")
	}
	endless := `{"kind": "NodeList", "metadata": {"continue": "a"}}` + strings.Repeat(" ", 8<<20)
	for _, tc := range []struct {
		code       int
		body, want string
	}{
		{410, `{"kind": "Status", "message": "too old"}`, "410 Gone: too old"},
		{502, `<html>`, "502 Bad Gateway"},
		{302, ``, "302 Found"},
		{200, `{}`, "not a list"},
		{200, `{"kind": "NodeList", "items": [`, "unexpected end"},
		{200, endless, "larger than 64 MiB"},
	} {
		c := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("continue") == "" {
				fmt.Fprint(w, `{"kind": "NodeList", "metadata": {"continue": "a"}, "items": [1]}`)
				return
			}
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(tc.code)
			fmt.Fprint(w, tc.body)
		})
		got, err := kube.List[int](t.Context(), c, "/api/v1/nodes", "")
		if got != nil || err == nil || !strings.Contains(err.Error(), tc.want) || tc.code != 200 && kube.Code(err) != tc.code {
			t.Errorf("got %v, %v; want an error with %q", got, err, tc.want)
		}
	}
}
