package handler

import (
	"fmt"
	"io"
	"net/http"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

// grpc-go 1.85.1 converts the status of a plain HTTP response to a gRPC code, such as 404 to
// Unimplemented, and has the status only in the text of its error (operateHeaders in
// internal/transport/http2_client.go).
func TestFailedGRPCCallNamesTheHTTPStatus(t *testing.T) {
	t.Parallel()
	for _, code := range []int{200, 302, 401, 404, 502} {
		for _, body := range []string{"", "an error page"} {
			c := testCheck{target: "grpcs://" + serveHTTP(t, offering("h2"), func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusEarlyHints)
				w.WriteHeader(code)
				io.WriteString(w, body)
			})}
			want := fmt.Sprintf("Status: got the HTTP status %d instead of a gRPC response", code)
			if r := c.want(t, want+": …"+body+"…"); r.StatusCode != int32(code) || r.HTTPVersion != 2 {
				t.Errorf("got %+v, want the status %d and the version 2", r, code)
			}
			c.withTLS(check.TLS{}, "ca.crt", testCA.certPEM()).want(t, want)
		}
	}
	const refusal, want = "HTTP/1.1 400 Bad Request\r\n\r\n", "Status: got the HTTP status 400 over HTTP/1, but gRPC needs HTTP/2"
	testCheck{target: "grpc://" + serve(t, says(refusal))}.want(t, want)
	testCheck{target: "grpcs://" + serve(t, overTLS(siteTLS, says(refusal)))}.want(t, want)
}
