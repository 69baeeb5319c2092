package cluster

import (
	"bufio"
	"context"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestCurlExamplesPrintWhatThePageShows(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "8080")
	if !s.installed("command -v curl") {
		t.Skip("curl is not installed: run make ci STAGE=tools")
	}
	output := s.start("muster dev --nodes 1 --ports free")
	link := regexp.MustCompile(`(?s)muster is ready\n.*its page is at http://([^/]+)/\?token=(\S+)\n`)
	s.eventually("muster dev", func() bool { return link.MatchString(output()) })
	page := link.FindStringSubmatch(output())
	address, linkToken := page[1], page[2]

	examples, _ := apiExamples(t, s.port)
	curls := 0
	for _, e := range examples {
		e.command = strings.ReplaceAll(e.command, "127.0.0.1:7707", address)
		if !strings.HasPrefix(e.command, "curl") {
			s.run(e.command)
			continue
		}
		curls++
		if strings.Contains(e.command, "verdict=down") {
			s.eventually("the target is Down", func() bool { return strings.Contains(s.run(e.command), "CHECK_VERDICT_DOWN") })
		}
		// The comparison ignores words with digits. A line of JSON is one word, so split it.
		e.command += ` | sed -u 's/[",]/ & /g'`
		e.output = strings.NewReplacer(`"`, ` " `, `,`, ` , `).Replace(e.output)
		s.check(e)
	}
	if curls != 3 {
		t.Errorf("the page begins with %d curl commands, want 3", curls)
	}

	// The page of "muster dev" has an admin's certificate, which must give a visitor no rights.
	for _, flags := range []string{"", "-X DELETE", "-H 'Authorization: Bearer " + linkToken + "'"} {
		if code := s.run("curl -s -o /dev/null -w '%{http_code}' $API/checks/db " + flags); code != "401" {
			t.Errorf("curl %s: status %s, want 401", flags, code)
		}
	}
}

// The coordinator closes a stranger's connection within a minute, and the page's server has
// timeouts of 10 s and 30 s.
func TestWatchByHTTPOutlastsAllTimeoutsThroughAFollowerUntilItsTokenIsRevoked(t *testing.T) {
	onlyInSoak(t)
	g := startLocalGroup(t)
	g.growToThree()
	_, follower, _ := g.roles()
	token := strings.TrimSpace(g.Muster("token", "create", "--api", "--role", "viewer", "--name", "script"))
	g.useOnly(follower)
	page, err := url.Parse(g.startPage("page", "--config", filepath.Join(g.dataDir(g.clientAt), "client.yaml")))
	g.noError(err)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+page.Host+"/api/v1/watch/checks", nil)
	g.noError(err)
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := http.DefaultClient.Do(request)
	g.noError(err)
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	awaitLine := func(text string) {
		t.Helper()
		last := ""
		for !strings.Contains(last, text) {
			if !lines.Scan() {
				t.Fatalf("the watch has ended before %s, after the line %q: %v", text, last, lines.Err())
			}
			last = lines.Text()
		}
	}
	awaitLine("CHANGE_TYPE_SYNCED")
	time.Sleep(75 * time.Second)
	g.Apply("{apiVersion: muster.dev/v1, kind: Check, metadata: {name: late}, spec: {targets: ['tcp://127.0.0.1:1']}}")
	awaitLine(`"name":"late"`)
	g.Muster("user", "revoke", "script")
	awaitLine(`{"error":{"code":16`)
}
