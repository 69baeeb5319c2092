package ui

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

// These are the team's headlines for newCluster(1, …) before and after recoverTarget.
const downHeadline, upHeadline = "1 target is down", "Nothing is wrong"

// recoverTarget makes the first target Up for the watches that begin later.
func (f *fakeCluster) recoverTarget() {
	const up = musterv1.CheckVerdict_CHECK_VERDICT_UP
	f.change(func() {
		f.responses["WatchChecks"][0] = parse[musterv1.WatchChecksResponse](
			`type: 1 check {meta {namespace: "default" name: "n000"} status {verdict: %v}}`, up)
		f.responses["WatchCheckTargets"][0] = parse[musterv1.WatchCheckTargetsResponse](
			`type: 1 target {namespace: "default" check: "n000" target: "x" verdict: %v}`, up)
	})
}

// sleepIntoRest waits until a page without further viewers has just begun to rest.
func sleepIntoRest() { time.Sleep(restAfter + time.Second) }

func TestPageWithoutAViewerMakesNoCallsAndNoSnapshots(t *testing.T) {
	for _, public := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newTeam()
			s := f.start(t, Config{Public: public})
			time.Sleep(startTime)
			for range 2 {
				f.count()
				last := s.mirror.current.Load()
				wantPage(t, look(s, "", "healthz"), http.StatusOK, "ok")
				get(s, "page.css")
				get(s, "wp-login.php")
				if !public {
					wantPage(t, look(s, "", ""), http.StatusUnauthorized)
				}
				time.Sleep(time.Hour)
				if calls, built := f.count(), s.mirror.current.Load() != last; calls > 0 || built {
					t.Errorf("public %t: %d calls, new snapshot %t", public, calls, built)
				}
				f.change(func() {
					for method, stream := range f.watches {
						if stream.Context().Err() == nil {
							t.Errorf("public %t: %s is still open", public, method)
						}
					}
				})
				wantPage(t, get(s, ""), http.StatusOK, `!id="stale"`)
				sleepIntoRest()
			}
		})
	}
}

func TestTabInTheBackgroundKeepsThePageAwake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		s := f.start(t, Config{Public: true})
		for range 3 {
			get(s, "")
			time.Sleep(time.Minute)
		}
		f.change(func() {
			if n := f.calls["WatchChecks"]; n != 1 {
				t.Errorf("the watch has begun %d times", n)
			}
		})
	})
}

func TestFirstViewerAfterARestGetsCurrentData(t *testing.T) {
	for public, want := range map[bool]string{false: upHeadline, true: "All services are up"} {
		// The first two rests are shorter than publicGrace.
		for _, rest := range []time.Duration{0, time.Second, time.Hour} {
			synctest.Test(t, func(t *testing.T) {
				f := newCluster(1, "x")
				f.responses["ListOutages"] = nil
				s := f.start(t, Config{Public: public})
				f.recoverTarget()
				time.Sleep(startTime - time.Second + rest)
				synctest.Wait()
				began := time.Now()
				wantPage(t, get(s, ""), http.StatusOK, want, `!id="stale"`)
				if took := time.Since(began); took > time.Second {
					t.Errorf("the viewer has waited for %v", took)
				}
			})
		}
	}
}

func TestViewerAfterARestGetsOldDataOnlyAsOld(t *testing.T) {
	for name, fail := range map[string]func(*fakeCluster){
		"outage": func(f *fakeCluster) { f.down = true },
		"slow list": func(f *fakeCluster) {
			f.handlers["WatchChecks"] = func(stream grpc.ServerStream) { <-stream.Context().Done() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newCluster(1, "x")
				team, public := f.start(t, Config{}), f.start(t, Config{Public: true})
				time.Sleep(startTime)
				f.change(func() { fail(f) })
				began := time.Now()
				wantPage(t, get(public, ""), http.StatusOK, "The current status is not known", "The data below is old", "n000")
				wantPage(t, get(public, "badge/n000.svg"), http.StatusOK, "n000: Unknown")
				if took := time.Since(began); took > loadWait {
					t.Errorf("two requests have waited for %v", took)
				}
				wantPage(t, get(team, ""), http.StatusOK, "The data below is old", "n000", "!"+downHeadline)
			})
		})
	}
}

func TestPublicPageHidesAChangeOfTheLeaderWhileItWakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		s := f.start(t, Config{Public: true})
		time.Sleep(time.Hour)
		f.setDown(true)
		time.AfterFunc(time.Second, func() { f.setDown(false) })
		wantPage(t, get(s, "badge/n000.svg"), http.StatusOK, "n000: Down")
	})
}

func TestTokenThatIsRevokedDuringARestIsRefusedAtOnce(t *testing.T) {
	for _, wokenByAnother := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newTeam()
			s := f.start(t, Config{})
			wantPage(t, look(s, bob, ""), http.StatusOK)
			sleepIntoRest()
			// This verifies the token without waking the page.
			wantPage(t, look(s, bob, "page.css"), http.StatusOK)
			time.Sleep(time.Second)
			f.change(func() { delete(f.users, bob) })
			if wokenByAnother {
				get(s, "")
			}
			wantPage(t, look(s, bob, ""), http.StatusUnauthorized, "revoked")
		})
	}
}

func TestOutageDuringARestKeepsValidTokensAndBringsBackNoRevokedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		wantPage(t, look(s, ann, ""), http.StatusOK)
		wantPage(t, look(s, bob, ""), http.StatusOK)
		sleepIntoRest()
		f.change(func() { delete(f.users, bob) })
		f.count()
		time.Sleep(time.Minute)
		if calls := f.count(); calls != 2 {
			t.Errorf("%d calls in a minute, want one for each token", calls)
		}
		f.setDown(true)
		time.Sleep(time.Hour)
		wantPage(t, look(s, bob, ""), http.StatusServiceUnavailable, "!n000")
		wantPage(t, look(s, identity.NewAPIToken(), ""), http.StatusServiceUnavailable, "!n000")
		for range 2 {
			wantPage(t, look(s, ann, ""), http.StatusOK, "The data below is old", "n000", "as ann")
		}
	})
}

func TestOutageThatEndsDuringARestRefusesNoNewToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		f.setDown(true)
		time.Sleep(startTime)
		f.setDown(false)
		wantPage(t, look(s, ann, ""), http.StatusOK, "as ann", `!id="stale"`)
	})
}

func TestActionAfterARestKnowsTheCurrentChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		fields := filled(t, look(s, ann, "add-check"), "try-check", "url", "a.example")
		sleepIntoRest()
		f.change(func() {
			f.responses["WatchChecks"][0] = parse[musterv1.WatchChecksResponse](`type: 1 check {meta {namespace: "default" name: "a-example"}}`)
		})
		wantPage(t, post(s, "add-check", fields, cookieOf(ann)...), http.StatusOK, "a-example-2")
	})
}
