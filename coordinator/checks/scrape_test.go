package checks

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

// stalledClient blocks each write until done is closed.
type stalledClient struct {
	http.ResponseWriter
	done <-chan struct{}
}

func (c stalledClient) Write([]byte) (int, error) {
	<-c.done
	return 0, http.ErrAbortHandler
}

func TestClientThatDoesNotReadDelaysNoOtherScrape(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		go f.ServeHTTP(stalledClient{httptest.NewRecorder(), t.Context().Done()}, httptest.NewRequest("GET", "/", nil))
		synctest.Wait()
		response := httptest.NewRecorder()
		go f.ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
		synctest.Wait()
		if !strings.Contains(response.Body.String(), "probe_success{") {
			t.Errorf("got %q", response.Body)
		}
	})
}
