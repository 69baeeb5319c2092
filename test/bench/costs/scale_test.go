package costs

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

func TestOnlyPartsWithSelectedRowsRun(t *testing.T) {
	parts, err := (&Scale{Rows: []string{"alerts", "page"}}).selectedParts()
	if err != nil || len(parts) != 1 || len(parts[0].rows) != 2 || parts[0].rows[0].name != "page" {
		t.Errorf("got %v, %v, want one part with the rows page and alerts", parts, err)
	}
	for _, rows := range [][]string{nil, {"page", "pages"}} {
		if _, err := (&Scale{Rows: rows}).selectedParts(); err == nil {
			t.Errorf("the rows %q gave no error", rows)
		}
	}
}

func TestTabReceivesAnUnchangedViewOnce(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"1"`)
		if r.Header.Get("If-None-Match") == `"1"` {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		fmt.Fprint(w, `<title>first</title><main id="content">`)
	}))
	defer server.Close()
	browser := &tab{client: server.Client(), url: server.URL}
	for range 2 {
		if err := browser.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"first"}; !slices.Equal(browser.titles, want) {
		t.Errorf("got the titles %q, want %q", browser.titles, want)
	}
}

func TestOutageCountsOnlyAfterARecoveryAndAmongAllTargets(t *testing.T) {
	const down = "1 of 9 targets is down"
	titles := []string{down, down, healthyTitle, down, healthyTitle, "1 of 8 targets is down"}
	if got := countOutages(titles, 9); got != 2 {
		t.Errorf("got %d outages, want 2", got)
	}
}
