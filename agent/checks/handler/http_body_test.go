package handler

import (
	"compress/gzip"
	"compress/zlib"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const undecidedAtBound = "errored: … is undecided: muster reads a body only up to 1 MiB, and until the timeout"

func compressed[W io.WriteCloser](newWriter func(io.Writer) W, text string) string {
	var packed strings.Builder
	w := newWriter(&packed)
	io.WriteString(w, text)
	w.Close()
	return packed.String()
}

func gzipped(text string) string { return compressed(gzip.NewWriter, text) }

func withLength(n int) string { return fmt.Sprintf("%sContent-Length: %d\r\n\r\n", okHeader, n) }

// trickles returns a server that sends a text, and then another one every 10 ms.
func trickles(first, again string) func(net.Conn) {
	return func(c net.Conn) {
		for _, err := io.WriteString(c, first); err == nil; time.Sleep(10 * time.Millisecond) {
			_, err = io.WriteString(c, again)
		}
	}
}

// idles returns a server that sends a text, and then waits for the client to close.
func idles(text string) func(net.Conn) {
	return func(c net.Conn) {
		io.WriteString(c, text)
		drain(c)
	}
}

func TestBodyThatBreaksOffFails(t *testing.T) {
	t.Parallel()
	for name, server := range map[string]func(net.Conn){
		"length":         says(withLength(100_000) + "start"),
		"nothing":        says(withLength(1)),
		"huge length":    says(withLength(1<<40) + "start"),
		"after 2 MiB":    says(withLength(3*maxBody) + "start" + strings.Repeat("x", 2*maxBody)),
		"in a chunk":     says(chunkedHeader + "\r\n9\r\nstart"),
		"between chunks": says(chunkedHeader + "\r\n" + chunk("start")),
		"events":         says(chunkedHeader + "Content-Type: text/event-stream\r\n\r\n" + chunk("start")),
		"gzip":           says(okHeader + "Content-Encoding: gzip\r\n\r\n" + gzipped("start and more")[:20]),
		"reset": func(c net.Conn) {
			c.Read(make([]byte, 1))
			io.WriteString(c, okHeader+"\r\nstart")
			c.(*net.TCPConn).SetLinger(0)
			c.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, h := range []check.HTTP{{}, requiring("start"), forbidding("error")} {
				withHTTP("http://"+serve(t, server), h).want(t, "Refused: body: …")
			}
		})
	}
}

func TestBodyThatStallsFails(t *testing.T) {
	t.Parallel()
	for _, response := range []string{withLength(9), withLength(9) + "start", chunkedHeader + "\r\n" + chunk("start"), okHeader + "\r\n"} {
		for _, h := range []check.HTTP{{}, requiring("start")} {
			withHTTP("http://"+serve(t, idles(response)), h).wantAtTimeout(t, "Timeout: body: timed out after …")
		}
	}
}

func TestDownloadThatStallsLateFails(t *testing.T) {
	testenv.Slow(t, "waits for several seconds")
	t.Parallel()
	c := testCheck{target: "http://" + serve(t, func(c net.Conn) {
		c.SetWriteDeadline(time.Now().Add(2200 * time.Millisecond))
		trickles(withLength(maxBody), "tick")(c)
		drain(c)
	})}
	c.Timeout = 4 * time.Second
	c.want(t, "Timeout: body: timed out after 4s")
}

func TestDownloadWithLongSteadyPausesPasses(t *testing.T) {
	testenv.Slow(t, "waits for several seconds")
	t.Parallel()
	c := testCheck{target: "http://" + serve(t, func(c net.Conn) {
		for _, err := io.WriteString(c, withLength(maxBody)); err == nil; time.Sleep(2200 * time.Millisecond) {
			_, err = io.WriteString(c, "tick")
		}
	})}
	c.Timeout = 4 * time.Second
	c.want(t, status200)
}

// At a period of 1 s, a wait for the close would let each vote expire before the next one.
func TestAttemptAtStreamEndsAtTimeout(t *testing.T) {
	t.Parallel()
	c := testCheck{target: "http://" + serve(t, trickles(chunkedHeader+"\r\n", chunk("tick")))}
	c.Timeout = time.Second
	r := c.want(t, status200)
	if took := time.Since(r.Time); took >= c.Timeout+closeWait {
		t.Errorf("took %v", took)
	}
}

func TestBodyThatKeepsArrivingPassesUnlessAssertionIsOpen(t *testing.T) {
	testenv.Slow(t, "moves many megabytes")
	t.Parallel()
	for name, server := range map[string]func(net.Conn){
		"fast":          repeats(chunkedHeader+"\r\n", chunk("tick and more")),
		"slow":          trickles(chunkedHeader+"\r\n", chunk("tick")),
		"slow gzip":     trickles(okHeader+"Content-Encoding: gzip\r\n\r\n", gzipped("tick")),
		"huge download": repeats(withLength(1<<40), "tick"),
		"slow download": trickles(withLength(maxBody), "tick"),
		"idle events":   idles(chunkedHeader + "Content-Type: text/event-stream\r\n\r\n" + chunk("tick")),
		"never closed":  idles(okHeader + "\r\ntick"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			target := "http://" + serve(t, server)
			testCheck{target: target}.wantAtTimeout(t, status200)
			withHTTP(target, requiring("tick")).wantAtTimeout(t, status200)
			withHTTP(target, forbidding("error")).wantAtTimeout(t, undecidedAtBound)
			withHTTP(target, forbidding("error", "tick")).wantAtTimeout(t, "Content: the body matches `tick`: tick…")
		})
	}
}

func TestOnlyBodyWithEndCountsForDuration(t *testing.T) {
	t.Parallel()
	late := testCheck{target: "http://" + serve(t, func(c net.Conn) {
		io.WriteString(c, chunkedHeader+"\r\n")
		time.Sleep(100 * time.Millisecond)
		io.WriteString(c, chunk("late")+chunk(""))
	})}
	late.WarnAfter = 90 * time.Millisecond
	late.want(t, "warning Slow: …")

	r := testCheck{target: "http://" + serve(t, idles(chunkedHeader+"Content-Type: text/event-stream\r\n\r\n"))}.want(t, status200)
	if took := time.Since(r.Time); took-r.Duration < streamWait || took > patience/2 {
		t.Errorf("listened to a stream for %v, and reported %v", took, r.Duration)
	}
}

func TestResponseWithoutBodyIsComplete(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		method       string
		code, length int32
	}{{"HEAD", 200, 9}, {"GET", 204, 9}, {"GET", 304, 9}, {"GET", 200, 0}} {
		for _, coding := range []string{"gzip", "br"} {
			response := fmt.Sprintf("HTTP/1.1 %d\r\nContent-Length: %d\r\nContent-Encoding: %s\r\n\r\n", tc.code, tc.length, coding)
			h := check.HTTP{Method: tc.method, ValidStatusCodes: []int32{tc.code}, FailIfBodyMatchesRegexp: []string{"."}}
			withHTTP("http://"+serve(t, idles(response)), h).want(t, "ok: …")
		}
	}
}

func TestOnlyOpenAssertionsAreErroredAtSizeLimit(t *testing.T) {
	testenv.Slow(t, "moves many megabytes")
	t.Parallel()
	whole := okHeader + "\r\nstart" + strings.Repeat(" ", maxBody-len("startend")) + "end"
	for _, tc := range []struct {
		check.HTTP
		rest, want string
	}{
		{forbidding("Fatal error"), "", status200},
		{requiring("end$"), "", status200},
		{requiring("more"), "", "Content: the body does not match `more`: start"},
		{forbidding("Fatal error"), strings.Repeat(" ", 300_000) + "Fatal error", undecidedAtBound},
		{requiring("more"), " more", undecidedAtBound},
		{requiring(`end\w?$`), "less", undecidedAtBound},
		{forbidding(`end\w?\b`), "less", undecidedAtBound},
		{requiring(`start\b`, "end"), "less", status200},
		{forbidding("^error", "^error$"), "less", status200},
		{requiring("^ok$"), "less", "Content: the body does not match…"},
		{check.HTTP{JSON: []check.JSONAssertion{{Path: ".a"}}}, "less", undecidedAtBound},
	} {
		answered(t, whole+tc.rest, tc.HTTP).want(t, tc.want)
	}
}

func TestHTTPUndoesCodingsOrIsErrored(t *testing.T) {
	t.Parallel()
	const found, unknown = "Content: the body matches `^error$`: error", "errored: muster can't decode the body…"
	deflated := compressed(zlib.NewWriter, "error")
	for _, tc := range []struct{ coding, body, want string }{
		{"deflate", deflated, found},
		{"deflate", deflated[2 : len(deflated)-4], found},
		{"deflate, x-gzip", gzipped(deflated), found},
		{"gzip\r\nContent-Encoding: gzip", gzipped(gzipped("error")), found},
		{"gzip", gzipped("err") + gzipped("or"), found},
		// compress/gzip of Go 1.26 reads what follows a member as the next header, and fails.
		{"gzip", gzipped("error") + "\n", found},
		{"gzip", gzipped("err") + gzipped("") + gzipped("or") + "<!-- from the cache -->", found},
		{"none", "error", found},
		{"aws-chunked", "error", found},
		{"zstd", "packed", unknown},
		{"compress, gzip", gzipped("packed"), unknown},
		{strings.Repeat("gzip,", maxCodings+1), "packed", unknown},
	} {
		response := okHeader + "Content-Encoding: " + tc.coding + "\r\n\r\n" + tc.body
		answered(t, response, forbidding("^error$")).want(t, tc.want)
		answered(t, response, check.HTTP{}).want(t, status200)
	}
}

func TestWrongStatusShowsStartOfBody(t *testing.T) {
	t.Parallel()
	for rest, want := range map[string]string{
		"\r\n\n no\ndatabase\n":                             ": no database",
		"Content-Length: 99\r\n\r\nstalls":                  ": stalls",
		"Content-Encoding: gzip\r\n\r\n" + gzipped("busy"):  ": busy",
		"Content-Type: text/x; charset=latin1\r\n\r\n\xe9!": ": é!",
		"Content-Encoding: br\r\n\r\npacked":                "",
		"\r\n\x89PNG\r\n\x1a\n\x00":                         "",
	} {
		r := testCheck{target: "http://" + serve(t, idles("HTTP/1.1 503 Busy\r\n"+rest))}.want(t, "Status: got 503, want 2xx"+want)
		if took := time.Since(r.Time); took > patience/2 {
			t.Errorf("waited %v for the body", took)
		}
	}
}
