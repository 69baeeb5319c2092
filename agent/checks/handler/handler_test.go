package handler

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const okHeader = "HTTP/1.1 200 OK\r\n"

func TestEveryHandlerOfAPIIsImplemented(t *testing.T) {
	t.Parallel()
	var inAPI []spec.CheckHandler
	for name, number := range musterv1.CheckHandler_value {
		if number != 0 {
			inAPI = append(inAPI, spec.CheckHandler(strings.ToLower(strings.TrimPrefix(name, "CHECK_HANDLER_"))))
		}
	}
	slices.Sort(inAPI)
	declared := slices.Sorted(slices.Values(check.Handlers()))
	implemented := slices.Sorted(maps.Keys(handlers))
	if !slices.Equal(inAPI, declared) || !slices.Equal(inAPI, implemented) {
		t.Errorf("the API has %v, package spec declares %v, and the table handlers has %v", inAPI, declared, implemented)
	}
}

func TestFaultsOfAgentAreErrored(t *testing.T) {
	t.Parallel()
	target := must(check.ParseTarget("tcp://site.test:1"))
	p := newNode(Config{}).Compile("newer", &check.Probe{Timeout: time.Second}, nil)
	wantResult(t, p.Attempt(t.Context(), &target), `errored: this agent does not have the handler "newer"`)
	p.run = func(*attempt) error { panic("oops") }
	wantResult(t, p.Attempt(t.Context(), &target), "errored: the handler has a bug: oops")
	for _, reason := range []check.Reason{check.ReasonTimeout, check.ReasonDNS, check.ReasonContent} { // a deadline can cause each of them
		p.run = func(a *attempt) error {
			a.result.Duration = 11 * time.Second
			return failure(reason, "late")
		}
		wantResult(t, p.Attempt(t.Context(), &target), "errored: the agent was stalled for 10s during the attempt")
	}
}

func withSecretHeader(target, value string, h check.HTTP) testCheck {
	h.Headers = []check.Header{{Name: "X-Key", Secret: &check.SecretKeyRef{Name: "api", Key: "key"}}}
	c := withHTTP(target, h)
	c.secrets = map[string][]byte{"api/key": []byte(value)}
	return c
}

func TestUnusableHeaderSecretIsErrored(t *testing.T) {
	t.Parallel()
	const want = `errored: the Secret api does not exist, or has no valid header value in its key "key"`
	c := withSecretHeader("http://"+closedPort(t), "two\r\nlines", check.HTTP{})
	c.want(t, want)
	c.secrets = nil
	c.want(t, want)
}

func TestResultHasNoSecretThatTargetRepeats(t *testing.T) {
	t.Parallel()
	const secret = "opensesame"
	names.Store(secret+".missing.test", "NXDOMAIN")
	secure := func(cert *identity, chain ...*identity) string {
		return named("", serve(t, overTLS(cert.config(chain...), drain)))
	}
	lapsed := testCA.issue(secret, -day)
	const redirect = "HTTP/1.1 302 Found\r\nLocation: "
	for _, response := range []string{
		"KEY\r\n", okHeader + "Content-Length: KEY\r\n\r\n", "HTTP/1.1 500 Error\r\n\r\nKEY",
		okHeader + "\r\nKEY", okHeader + "\r\n{KEY", okHeader + "\r\n" + `{"a": "KEY"}`,
		redirect + "KEY:\r\n\r\n", redirect + "http://KEY:0/\r\n\r\n", redirect + "http://KEY.missing.test/\r\n\r\n",
		redirect + "http://" + named("KEY.test", closedPort(t)) + "\r\n\r\n",
		redirect + "https://KEY.test" + secure(siteCert) + "\r\n\r\n",
		redirect + "https://KEY.test" + secure(testCA.issue("old", -day, "site.test")) + "\r\n\r\n",
		redirect + "https://site.test" + secure((*identity)(nil).issue(secret, day, "site.test")) + "\r\n\r\n",
		redirect + "https://site.test" + secure(lapsed.issue("site", day, "site.test"), lapsed) + "\r\n\r\n",
	} {
		target := "http://" + serve(t, func(c net.Conn) {
			if r, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
				says(strings.ReplaceAll(response, "KEY", r.Header.Get("X-Key")))(c)
			}
		})
		h := check.HTTP{FailIfBodyNotMatchesRegexp: []string{"{"}, JSON: []check.JSONAssertion{{Path: ".a", Equals: new("b")}}}
		if r := withSecretHeader(target, secret, h).run(); r.Outcome != spec.OutcomeFailure || strings.Contains(fmt.Sprint(r), secret) {
			t.Errorf("%q: got %s", response, summary(r))
		}
		h.Headers = []check.Header{{Name: "X-Key", Value: secret}}
		if r := withHTTP(target, h).run(); !strings.Contains(r.Message, secret) {
			t.Errorf("%q: without a Secret, got no evidence: %s", response, summary(r))
		}
	}
	withDialogue("tls://"+serve(t, overTLS(siteTLS, says("for your eyes\n"))), step{Expect: "^220"}).
		withTLS(check.TLS{}, "ca.crt", testCA.certPEM()).want(t, "Content: no complete line matches `^220`")
}

func TestMessageIsOneShortLine(t *testing.T) {
	t.Parallel()
	target := "tcp://" + serve(t, says("x\x1b\r\u202e\xff"+strings.Repeat("€", 1000)))
	m := withDialogue(target, step{Expect: strings.Repeat("𝄞", 1000)}).want(t, "Content: …").Message
	if len(m) > check.MaxMessage || !utf8.ValidString(m) || strings.ContainsAny(m, "\x1b\r\u202e") {
		t.Errorf("got %d bytes: %q", len(m), m)
	}
	m = withDialogue(target, step{Expect: "y"}).want(t, "Content: …€").Message
	if strings.Count(m, "€") > 256/len("€") {
		t.Errorf("got more than 256 bytes from the target: %q", m)
	}
}

func TestHostileTargetsCostBoundedMemoryAndLeakNothing(t *testing.T) {
	testenv.Slow(t, "moves many megabytes")
	if !inNamespace(t) {
		return
	}
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // finalizers would close leaked sockets
	goroutines, open := runtime.NumGoroutine(), openSockets()
	body := check.HTTP{FailIfBodyNotMatchesRegexp: []string{"end"}}
	// The race detector makes sync.Pool drop a quarter of its items, so package regexp allocates 32
	// KiB for every fourth line.
	build, _ := debug.ReadBuildInfo()
	isRaced := slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
	t.Run("attempts", func(t *testing.T) {
		web := func(server func(net.Conn)) testCheck { return withHTTP("http://"+serve(t, server), body) }
		lines := func(server func(net.Conn)) testCheck {
			return withDialogue("tcp://"+serve(t, server), step{Expect: "end"})
		}
		frames := func(server func(net.Conn)) testCheck {
			return withMessages("ws://"+serve(t, answersUpgrade(switching+"\r\n", server)), message{Expect: "end"})
		}
		const large, cut = "errored: response: the header is larger than muster's limit of 64 KiB", "errored: `end` is undecided…"
		for _, tc := range []struct {
			testCheck
			want string
		}{
			{web(repeats(okHeader, "Name: value\r\n")), large},
			{web(repeats(okHeader+"Name: ", "x")), large},
			{web(repeats("", "HTTP/1.1 100 Continue\r\n\r\n")), large},
			{web(repeats(okHeader+"\r\n", "x")), cut},
			{web(repeats(okHeader+"Transfer-Encoding: chunked\r\n\r\n", "10\r\n0123456789abcdef\r\n")), cut},
			{web(repeats("HTTP/1.1 302 Found\r\nLocation: /\r\n\r\n", "x")), "Status: more than 20 redirects (after a redirect to …)"},
			{testCheck{target: "https://" + serve(t, overTLS(siteTLS, repeats(okHeader+"\r\n", "x")))}, "ok: status 200"},
			{withMessages("ws://" + serve(t, repeats(switching, "Name: value\r\n"))), large},
			{frames(repeats("", frame(textFrame, "some text"))), cut},
			{frames(repeats(frame(firstFragment, ""), frame(0, "some text"))), cut},
			{lines(repeats("", "x")), "errored: …only the first 64 KiB"},
			{lines(repeats("", "\n")), "errored: …only the first 64 KiB"},
			{testCheck{target: "tcp://" + serve(t, repeats("", "x"))}, "ok: connected"},
			{testCheck{target: "tls://" + serve(t, repeats("", "x"))}, "TLS: handshake: the target does not speak TLS"},
			{testCheck{target: "grpc://" + serve(t, repeats("", "x"))}, "Status: got the error Unavailable…"},
		} {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			tc.testCheck.want(t, tc.want)
			runtime.ReadMemStats(&after)
			if after.TotalAlloc-before.TotalAlloc > 16*maxBody && !isRaced {
				t.Errorf("%s: allocated %d bytes", tc.want, after.TotalAlloc-before.TotalAlloc)
			}
		}

		// These targets never close a connection.
		var slow sync.WaitGroup
		silent, began := serve(t, hangs(t, "")), time.Now()
		for want, c := range map[string]testCheck{
			"ok: connected": {target: "tcp://" + silent},
			"Timeout: handshake: timed out after …":   {target: "tls://" + silent},
			"Timeout: response: timed out after …":    {target: "grpc://" + silent},
			"Timeout: response: timed out after …s":   web(hangs(t, okHeader)),
			"Timeout: body: timed out after …":        web(hangs(t, okHeader+"Content-Length: 9\r\n\r\nstart")),
			"Timeout: wait for `end`: timed out aft…": lines(hangs(t, "")),
			"Timeout: wait for `end`: timed out af…":  frames(hangs(t, "")),
			cut: web(func(c net.Conn) {
				for _, err := c.Write([]byte(okHeader + "\r\n")); err == nil; time.Sleep(10 * time.Millisecond) {
					_, err = c.Write([]byte("x"))
				}
			}),
		} {
			slow.Go(func() { c.wantAtTimeout(t, want) })
		}
		slow.Wait()
		if time.Since(began) > patience {
			t.Errorf("the slow targets took %v", time.Since(began))
		}
		client := regexp.MustCompile(`handler\.\(\*(conn|attempt)\)|google\.golang\.org/grpc`)
		waitFor(t, "the end of the attempts' goroutines", func() bool {
			stacks := make([]byte, 1<<17)
			return !client.Match(stacks[:runtime.Stack(stacks, true)])
		})
		for _, c := range append(healthyChecks(t, "127.0.0.1"), testCheck{target: "icmp://site.test"}) {
			c.want(t, "ok: …")
		}
	})
	waitFor(t, "the end of all goroutines", func() bool { return runtime.NumGoroutine() <= goroutines })
	waitFor(t, "all sockets to be closed", func() bool { return openSockets() <= open })
}

// openSockets counts the sockets of the process. Other descriptors don't count, because the dialer
// keeps epoll instances for reuse.
func openSockets() (count int) {
	for _, path := range must(filepath.Glob("/proc/self/fd/*")) {
		if target, _ := os.Readlink(path); strings.HasPrefix(target, "socket:") {
			count++
		}
	}
	return count
}

func TestCanceledAttemptEndsEarly(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "https", "ws", "tcp", "grpc", "dns"} {
		ctx, cancel := context.WithCancel(t.Context())
		c := withDialogue(scheme+"://"+serve(t, func(c net.Conn) {
			c.Read(make([]byte, 1))
			cancel()
			hangs(t, "")(c)
		}), step{Send: "a"}, step{Expect: "b"})
		if scheme == "dns" {
			c = withQuery("dns://"+serveUDP(t, "127.0.0.1", func([]byte) [][]byte {
				cancel()
				return nil
			}), check.DNS{})
		}
		began := time.Now()
		c.compile()(ctx)
		if time.Since(began) > patience/2 {
			t.Errorf("%s: the attempt took %v", scheme, time.Since(began))
		}
		cancel()
	}
}

func TestOnlyLargeBodiesWaitForMemory(t *testing.T) {
	t.Parallel()
	node := newNode(Config{})
	sized := func(n int) testCheck {
		target := "http://" + serveHTTP(t, nil, page(strings.Repeat("x", n)))
		return withHTTP(target, check.HTTP{FailIfBodyMatchesRegexp: []string{"y"}}).from(node)
	}
	node.largeBodies.TryAcquire(maxLargeBodies)
	sized(smallBody-1).want(t, "ok: status 200")
	sized(smallBody+1).wantAtTimeout(t, "errored: the node is busy with the large bodies of other targets")
	node.largeBodies.Release(1)
	for range 2 {
		sized(smallBody+1).want(t, "ok: status 200")
	}
}
