package api

import (
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestReportsAreListedByNameInPagesOfAnySize(t *testing.T) {
	w := serve(t)
	for _, name := range []string{"b", "a-1", "a"} {
		w.putOutages(name, time.Time{})
	}
	for size := range int32(4) {
		req := &musterv1.ListCheckReportsRequest{PageSize: size}
		got := ""
		for more := true; more; more = req.GetPageToken() != "" {
			resp, err := musterv1.NewCheckServiceClient(w.conn).ListCheckReports(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			for _, report := range resp.GetReports() {
				got += report.GetName() + " "
			}
			req.PageToken = resp.GetNextPageToken()
		}
		if got != "a a-1 b " {
			t.Errorf("pages of %d: got %q", size, got)
		}
	}
}
