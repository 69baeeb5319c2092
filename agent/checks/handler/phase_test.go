package handler

import (
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

func TestAttemptReportsItsFailedPhaseAndRedirect(t *testing.T) {
	t.Parallel()
	closed, open := "http://"+closedPort(t), "http://"+serveHTTP(t, nil, page("hello"))
	via := func(location string) string { return "http://" + serveHTTP(t, nil, redirectTo(location)) }
	for name, test := range map[string]struct {
		check      testCheck
		phase      check.FailedPhase
		redirected bool
	}{
		"success":                    {testCheck{target: open}, "", false},
		"closed port":                {testCheck{target: closed}, check.PhaseConnect, false},
		"wrong body":                 {withHTTP(open, requiring("bye")), check.PhaseExchange, false},
		"redirect to a closed port":  {testCheck{target: via(closed)}, check.PhaseConnect, true},
		"redirect to a missing name": {testCheck{target: via("http://missing.test/")}, "", true},
	} {
		if got := test.check.run(); got.FailedPhase != test.phase || got.Redirected != test.redirected {
			t.Errorf("%s: got %+v, want the phase %q and redirected %t", name, got, test.phase, test.redirected)
		}
	}
}

func TestAFailureSaysWhetherTheTargetHasAnswered(t *testing.T) {
	t.Parallel()
	closed, silent := closedPort(t), serve(t, says(""))
	saying := func(text string) string { return serve(t, says(text)) }
	proxied := newNode(Config{Proxy: "http://" + saying("HTTP/1.1 503 No\r\nServer: squid\r\n\r\n")})
	twoLines := []check.QueryResponse{{Expect: "a"}, {Expect: "b"}}
	for want, checks := range map[bool][]testCheck{
		true: {
			{target: "http://" + saying("HTTP/1.1 503 No\r\n\r\n")},
			{target: "http://" + saying("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")},
			{target: "http://" + serveHTTP(t, nil, redirectTo("http://"+closed))},
			{target: "https://" + saying("plain text")},
			{target: "redis://" + saying("+PO")},
			withDialogue("tcp://"+saying("a\n"), twoLines...),
		},
		false: {
			{target: "http://" + closed}, {target: "http://missing.test/"},
			{target: "http://" + silent}, {target: "https://" + silent}, {target: "ws://" + silent}, {target: "grpc://" + silent},
			{target: "redis://" + silent}, {target: "postgres://u@" + silent}, {target: "mysql://u@" + silent},
			withDialogue("tcp://"+silent, twoLines...),
			testCheck{target: "http://192.0.2.1/"}.from(proxied), testCheck{target: "https://192.0.2.1/"}.from(proxied),
		},
	} {
		for _, c := range checks {
			if got := c.run(); check.VoteOf(got.Outcome) != check.VoteFail || got.Answered() != want {
				t.Errorf("%s: got %+v, want a failure with the answer %t", c.target, got, want)
			}
		}
	}
}
