package cluster

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
)

func TestMistypedOrForgottenReceiverIsFoundBeforeAnyOutage(t *testing.T) {
	Binary(t)
	t.Parallel()
	var message atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); len(body) > 0 {
			message.Store(string(body))
		}
	}))
	defer server.Close()
	home := newShell(t, "")
	// dev runs the cluster until the test ends.
	dev := func(t *testing.T, flags string) (s *shell, log func() string) {
		s = &shell{t, home.dir, home.env, home.port}
		log = s.start("muster dev --nodes 1 --ports free " + flags)
		s.eventually("muster dev", func() bool { return strings.Contains(log(), "?token=") })
		return s, log
	}
	prints := func(s *shell, command, pattern string) {
		s.t.Helper()
		if out := s.run(command + " 2>&1; echo exit $?"); !regexp.MustCompile(pattern).MatchString(out) || strings.Contains(out, "s3cret") {
			s.t.Errorf("%s: want %s, and no secret", command, pattern)
		}
	}

	t.Run("mistyped port", func(t *testing.T) {
		s, log := dev(t, "--webhook good="+server.URL+"/s3cret --notify 'ntfy://:s3cret@127.0.0.1:1/s3cret?scheme=http'")
		s.run("muster create check shop " + server.URL)
		prints(s, "muster status", `default .*Untested: run "muster notify test"`)
		const cause = `default .*127\.0\.0\.1:1\b.*Failing.*connection refused(?s:.*)`
		prints(s, "muster notify test", cause+"exit 1")
		prints(s, "muster get receivers", cause+"exit 0")
		prints(s, "muster status", cause+"exit 0")
		prints(s, "muster get receivers -o json", "connection refused")
		prints(s, "muster notify test good", `^good .*OK\nexit 0`)
		prints(s, "muster get receivers", `good .* coordinator\b`)
		prints(s, "muster delete receiver good", `(?s)\(coordinator\).*restart.*exit 1`)

		link := regexp.MustCompile(`its page is at (\S+)/\?token=(\S+)`).FindStringSubmatch(log())
		if got := fmt.Sprint(message.Load()); !strings.Contains(got, link[1]) || strings.Contains(got, link[2]) {
			t.Errorf("want a link to %s without the token, got %s", link[1], got)
		}
		s.run("muster config export --role viewer viewer")
		prints(s, "muster get alerts,receivers --config viewer/client.yaml", "exit 0")
		prints(s, "muster notify test --config viewer/client.yaml", "(?s)denied.*exit 1")
	})
	t.Run("restart without the flags", func(t *testing.T) {
		s, log := dev(t, "")
		for _, pattern := range []string{`WARN.*--notify --webhook`, `warning: .*no receiver`} {
			s.eventually(pattern, func() bool { return regexp.MustCompile(pattern).MatchString(log()) })
		}
		prints(s, "muster status", `receiver: none\n(?s:.*)warning: .*no receiver`)
	})
}
