package ui

import (
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

// These are named tokens. newTeam makes them valid.
var ann, bob, viewer = identity.NewAPIToken(), identity.NewAPIToken(), identity.NewAPIToken()

// fakeWrites is the part of a fakeCluster that serves calls with a named token.
type fakeWrites struct {
	users map[string]*musterv1.GetCallerResponse // by token
	// requests has each call other than GetCaller as "USER METHOD".
	requests []string
	silences musterv1.ListSilencesResponse
	notices  musterv1.ListNoticesResponse
	checks   []*musterv1.Check
	// refusal is the error for all those calls, or nil.
	refusal error
}

func receive[T any](stream grpc.ServerStream) *T {
	req := new(T)
	stream.RecvMsg(req)
	return req
}

// put stores an object in a list, in place of one with the same name.
func put[T interface{ GetMeta() *musterv1.ObjectMeta }](list *[]T, object T) {
	*list = append(slices.DeleteFunc(*list, hasName[T](object.GetMeta().GetName())), object)
	object.GetMeta().Uid = object.GetMeta().GetName()
	object.GetMeta().Revision = time.Now().UnixNano()
}

func hasName[T interface{ GetMeta() *musterv1.ObjectMeta }](name string) func(T) bool {
	return func(object T) bool { return object.GetMeta().GetName() == name }
}

func (f *fakeCluster) serveVisitor(method, token string, stream grpc.ServerStream) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	user := f.users[token]
	switch {
	case f.down:
		return status.Error(codes.Unavailable, "connection refused")
	case user == nil:
		return status.Error(codes.Unauthenticated, "unknown token")
	case method == "GetCaller":
		return stream.SendMsg(user)
	}
	f.requests = append(f.requests, user.GetName()+" "+method)
	if f.refusal != nil {
		return f.refusal
	}
	response, err := f.write(method, user.GetName(), stream)
	f.responses["ListSilences"] = []proto.Message{proto.Clone(&f.silences)}
	f.responses["ListNotices"] = []proto.Message{proto.Clone(&f.notices)}
	if err != nil {
		return err
	}
	return stream.SendMsg(response)
}

func (f *fakeWrites) write(method, user string, stream grpc.ServerStream) (proto.Message, error) {
	switch method {
	case "AcknowledgeAlerts":
		r := receive[musterv1.AcknowledgeAlertsRequest](stream)
		s := parse[musterv1.Silence](`meta {name: %q} spec {reason: %q created_by: %q acknowledgement {alert_id: %[1]q}}`, r.Id, r.Reason, user)
		put(&f.silences.Silences, s)
		return &musterv1.AcknowledgeAlertsResponse{Silences: []*musterv1.Silence{s}}, nil
	case "UpdateSilence":
		s := receive[musterv1.UpdateSilenceRequest](stream).Silence
		s.Spec.CreatedBy = user
		s.Spec.EndTime = timestamppb.New(time.Now().Add(s.Spec.Duration.AsDuration()))
		for _, m := range s.Spec.Matchers {
			m.MatchType = musterv1.MatchType_MATCH_TYPE_EQUAL
		}
		put(&f.silences.Silences, s)
		return &musterv1.UpdateSilenceResponse{Silence: s}, nil
	case "DeleteSilence":
		i := slices.IndexFunc(f.silences.Silences, hasName[*musterv1.Silence](receive[musterv1.DeleteSilenceRequest](stream).Name))
		if i < 0 {
			return nil, status.Error(codes.NotFound, "not found")
		}
		f.silences.Silences = slices.Delete(f.silences.Silences, i, i+1)
		return &musterv1.DeleteSilenceResponse{}, nil
	case "CreateNotice":
		n := receive[musterv1.CreateNoticeRequest](stream).Notice
		if slices.ContainsFunc(f.notices.Notices, hasName[*musterv1.Notice](n.Meta.Name)) {
			return nil, status.Error(codes.AlreadyExists, "exists")
		}
		n.Status = &musterv1.NoticeStatus{Active: true, StartTime: timestamppb.Now()}
		put(&f.notices.Notices, n)
		return &musterv1.CreateNoticeResponse{Notice: n}, nil
	case "GetNotice":
		i := slices.IndexFunc(f.notices.Notices, hasName[*musterv1.Notice](receive[musterv1.GetNoticeRequest](stream).Name))
		return &musterv1.GetNoticeResponse{Notice: f.notices.Notices[i]}, nil
	case "UpdateNotice":
		n := receive[musterv1.UpdateNoticeRequest](stream).Notice
		if n.Spec.EndTime != nil {
			n.Status = nil
		}
		put(&f.notices.Notices, n)
		return &musterv1.UpdateNoticeResponse{Notice: n}, nil
	case "CreateCheck":
		c := receive[musterv1.CreateCheckRequest](stream).Check
		if slices.ContainsFunc(f.checks, hasName[*musterv1.Check](c.Meta.Name)) {
			return nil, status.Error(codes.AlreadyExists, "exists")
		}
		put(&f.checks, c)
		return &musterv1.CreateCheckResponse{Check: c}, nil
	case "DeleteCheck":
		r := receive[musterv1.DeleteCheckRequest](stream)
		i := slices.IndexFunc(f.checks, hasName[*musterv1.Check](r.Name))
		if i < 0 {
			return nil, status.Error(codes.NotFound, "not found")
		}
		if r.Uid != "" && r.Uid != f.checks[i].Meta.Uid {
			return nil, status.Error(codes.Aborted, "another UID")
		}
		f.checks = slices.Delete(f.checks, i, i+1)
		return &musterv1.DeleteCheckResponse{}, nil
	case "GetCheck":
		i := slices.IndexFunc(f.checks, hasName[*musterv1.Check](receive[musterv1.GetCheckRequest](stream).Name))
		return &musterv1.GetCheckResponse{Check: f.checks[i]}, nil
	}
	return parse[musterv1.RunCheckResponse](`results {target: "x" node: "near" attempt {outcome: PROBE_OUTCOME_SUCCESS}}
		results {target: "x" node: "far" attempt {outcome: PROBE_OUTCOME_FAILURE reason: CHECK_REASON_STATUS address: "192.0.2.7"
			message: "got 503, want 2xx: <no database>"}}`), nil
}

// newTeam returns a cluster whose check n000 is Down with a firing alert, and that knows the tokens
// of three users.
func newTeam() *fakeCluster {
	f := newCluster(2, "x")
	f.users = map[string]*musterv1.GetCallerResponse{
		ann: {Name: "ann", Role: musterv1.Role_ROLE_RESPONDER}, bob: {Name: "bob", Role: musterv1.Role_ROLE_ADMIN},
		viewer: {Name: "val", Role: musterv1.Role_ROLE_VIEWER},
	}
	f.responses["ListNotices"] = nil
	f.responses["ListAlerts"] = []proto.Message{parse[musterv1.ListAlertsResponse](`alerts {id: "first" name: "CheckDown"
		page: "/target?name=n000&target=x" targets {namespace: "default" check: "n000" target: "x"}}`)}
	return f
}

func cookieOf(token string) []string { return []string{"Cookie", "muster_user_7707=" + token} }

func look(s *Server, token, view string) *httptest.ResponseRecorder {
	return request(s, "GET http://localhost/"+view, cookieOf(token)...)
}

func post(s *Server, view string, fields url.Values, headers ...string) *httptest.ResponseRecorder {
	headers = append(headers, "Content-Type", "application/x-www-form-urlencoded")
	return requestWithBody(s, "POST http://localhost/"+view, fields.Encode(), headers...)
}

// filled returns the hidden fields of the first form in a page that has the given button, with that
// button and pairs of further fields.
func filled(t *testing.T, page *httptest.ResponseRecorder, button string, typed ...string) url.Values {
	t.Helper()
	for _, form := range regexp.MustCompile(`(?s)<form.*?</form>`).FindAllString(page.Body.String(), -1) {
		if !strings.Contains(form, `name="do" value="`+button+`"`) {
			continue
		}
		fields := url.Values{"do": {button}}
		for _, m := range regexp.MustCompile(`type="hidden" name="(.*?)" value="(.*?)"`).FindAllStringSubmatch(form, -1) {
			fields.Add(m[1], html.UnescapeString(m[2]))
		}
		for pair := range slices.Chunk(typed, 2) {
			fields.Add(pair[0], pair[1])
		}
		return fields
	}
	t.Fatalf("no button %q in:\n%s", button, page.Body)
	return nil
}

// tapTwice sends a form of a view twice as ann, and returns the view that follows.
func tapTwice(t *testing.T, s *Server, view, button string, typed ...string) *httptest.ResponseRecorder {
	t.Helper()
	fields := filled(t, look(s, ann, view), button, typed...)
	for range 2 {
		wantPage(t, post(s, view, fields, cookieOf(ann)...), http.StatusSeeOther)
	}
	return look(s, ann, view)
}

// wantPage checks the status and the texts of a response. A text that begins with "!" must be
// absent.
func wantPage(t *testing.T, w *httptest.ResponseRecorder, code int, texts ...string) {
	t.Helper()
	if w.Code != code {
		t.Fatalf("status %d, want %d:\n%s", w.Code, code, w.Body)
	}
	for _, text := range texts {
		if word, absent := strings.CutPrefix(text, "!"); strings.Contains(w.Body.String(), word) == absent {
			t.Fatalf("want %q in:\n%s", text, w.Body)
		}
	}
}

func signInWith(token string) url.Values { return url.Values{"do": {"sign-in"}, "token": {token}} }

func TestSigningInReturnsToTheSameViewAndNowhereElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTeam().start(t, Config{ExternalURL: &url.URL{Scheme: "https", Host: "ops.example", Path: "/muster/"}})
		for view, want := range map[string]string{
			"muster/target?name=n000&target=x": "./target?name=n000&target=x", "muster/": "./", "pods?signin=1&token=old": "./pods",
			"?next=//evil.example": "./?next=%2F%2Fevil.example", "/evil.example": "", "muster/../x": "", "page.js": "",
		} {
			w := post(s, view, signInWith(" "+ann+"\n"))
			if got := w.Header().Get("Location"); got != want {
				t.Errorf("%q leads to %q, want %q", view, got, want)
			}
		}
		wantPage(t, look(s, "", "target?name=n000"), http.StatusUnauthorized, `type="password"`, "muster token create --api", "!n000")
		wantPage(t, look(s, "", signInStyle), http.StatusOK)
		cookie := post(s, "", signInWith(ann)).Result().Cookies()[0]
		if !cookie.HttpOnly || !cookie.Secure || cookie.SameSite != http.SameSiteLaxMode {
			t.Errorf("the cookie is %v", cookie)
		}
		wantPage(t, look(s, cookie.Value, ""), http.StatusOK, "Signed in as ann", "!"+ann)
		wantPage(t, request(s, "GET http://localhost/", append(cookieOf(ann), "Authorization", "Bearer of-a-proxy")...), http.StatusOK)
		if cookie := post(s, "", url.Values{"do": {"sign-out"}}, cookieOf(ann)...).Result().Cookies()[0]; cookie.MaxAge >= 0 {
			t.Errorf("after signing out, the cookie is %v", cookie)
		}
		for _, wrong := range []string{"", identity.NewAPIToken(), token, "a\nb", strings.Repeat("a", 5000)} {
			w := post(s, "", signInWith(wrong))
			wantPage(t, w, http.StatusUnauthorized, `id="token-error"`)
			if len(w.Result().Cookies()) > 0 {
				t.Errorf("the token %.20q gets a cookie", wrong)
			}
		}
	})
}

func TestNamedTokensAreRefusedOnANetworkWithoutTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{Listen: "0.0.0.0:7707"})
		wantPage(t, look(s, ann, ""), http.StatusUnauthorized, "unencrypted", "!<form")
		wantPage(t, post(s, "", signInWith(ann)), http.StatusUnauthorized)
		wantPage(t, request(s, "GET http://localhost/", "Authorization", "Bearer "+ann), http.StatusUnauthorized)
		wantPage(t, get(s, ""), http.StatusOK, "!Sign in")
	})
}

func TestNoActionRunsWithoutTheVisitorsTokenOrFromAnotherOrigin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s, public := f.start(t, Config{}), f.start(t, Config{Public: true})
		names := []string{"sign-in", "sign-out"}
		for _, button := range regexp.MustCompile(`name="do" value="(.*?)"`).FindAllStringSubmatch(file("actions.html"), -1) {
			if !slices.Contains(names, button[1]) {
				names = append(names, button[1])
			}
		}
		for i, name := range names {
			fields := url.Values{"do": {name}, "alert": {"first"}, "url": {"a.example"}, "message": {"m"}, "all": {"on"}, "token": {ann}}
			wantPage(t, post(public, "", fields, cookieOf(ann)...), http.StatusMethodNotAllowed)
			for _, foreign := range [][]string{
				{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"}, {"Origin", "http://localhost:8080"}, {"Origin", "null"},
			} {
				wantPage(t, post(s, "", fields, append(cookieOf(ann), foreign...)...), http.StatusForbidden)
			}
			if i < 2 {
				continue
			}
			for _, headers := range [][]string{nil, {"Authorization", "Bearer " + token}, {"Cookie", "muster_7707=" + token}, cookieOf(token)} {
				wantPage(t, post(s, "", fields, headers...), http.StatusUnauthorized)
			}
			wantPage(t, look(s, ann, "?"+fields.Encode()), http.StatusOK)
		}
		wantPage(t, post(s, "", url.Values{"reason": {strings.Repeat("a", maxFormBytes)}}), http.StatusRequestEntityTooLarge)
		f.change(func() {
			if len(f.requests) > 0 {
				t.Errorf("the cluster got %q", f.requests)
			}
		})
	})
}

func TestEachVisitorGetsTheirOwnViewWithTheActionsOfTheirRole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTeam().start(t, Config{})
		for _, view := range []string{"", "alerts", "target?name=n000&target=x"} {
			first := look(s, ann, view)
			wantPage(t, first, http.StatusOK, "as ann", ">Acknowledge<", ">Probe now<", "silence-4h")
			wantPage(t, request(s, "GET http://localhost/"+view, append(cookieOf(bob), "If-None-Match", first.Header().Get("ETag"))...),
				http.StatusOK, "as bob", "!as ann")
			wantPage(t, look(s, viewer, view), http.StatusOK, "as val", "!>Acknowledge<", "!silence-4h", "!add-check")
			wantPage(t, get(s, view), http.StatusOK, "Sign in to act", `!method="post"`)
		}
	})
}

func TestSessionSurvivesARestartAndAnOutageButNotItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		f.users[viewer].ExpireTime = timestamppb.New(time.Now().Add(time.Minute))
		s := f.start(t, Config{})
		for _, token := range []string{ann, bob, viewer} {
			wantPage(t, look(s, token, ""), http.StatusOK)
		}
		// This token is revoked while no page uses it.
		f.change(func() { delete(f.users, bob) })
		time.Sleep(4 * time.Second) // two rounds of verifications
		f.setDown(true)
		time.Sleep(time.Minute)
		wantPage(t, look(s, ann, ""), http.StatusOK, "The data below is old", "as ann")
		for _, token := range []string{bob, viewer, identity.NewAPIToken()} {
			wantPage(t, look(s, token, ""), http.StatusServiceUnavailable, "!n000")
			if len(get(s, "", cookieOf(token)...).Result().Cookies()) > 0 {
				t.Errorf("%s loses its cookie, although the coordinator has not refused it", token)
			}
		}
		f.setDown(false)
		time.Sleep(time.Second)
		wantPage(t, look(s, bob, ""), http.StatusUnauthorized, "revoked")
		shared := get(s, "", cookieOf(bob)...)
		wantPage(t, shared, http.StatusOK, "Sign in to act")
		if cookies := shared.Result().Cookies(); len(cookies) != 1 || cookies[0].MaxAge >= 0 {
			t.Errorf("with the shared token, the revoked one is not removed: %v", cookies)
		}
		wantPage(t, look(f.start(t, Config{}), ann, ""), http.StatusOK, "as ann")
	})
}

func TestWrongTokensAreSlowedDownAndLockOutNoValidOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTeam().start(t, Config{})
		look(s, ann, "")
		began := time.Now()
		var guesses sync.WaitGroup
		for range 100 {
			guesses.Go(func() { look(s, identity.NewAPIToken(), "page.js") })
		}
		synctest.Wait()
		wantPage(t, look(s, ann, ""), http.StatusOK)
		if time.Since(began) > 0 {
			t.Error("a known visitor has waited for the wrong tokens")
		}
		wantPage(t, look(s, bob, ""), http.StatusOK)
		guesses.Wait()
		if took := time.Since(began); took < time.Second/2 {
			t.Errorf("100 wrong tokens took only %v", took)
		}
	})
}

func TestAcknowledgementAndSilenceShowAtOnceAndBearASecondTap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		const view = "target?name=n000&target=x"
		page := tapTwice(t, s, view, "acknowledge", "reason", "<on it>")
		wantPage(t, page, http.StatusOK, "Acknowledged by ann", "&lt;on it&gt;", "!>Acknowledge<")
		wantPage(t, get(s, ""), http.StatusOK, "Acknowledged by ann", "!Give back")
		wantPage(t, tapTwice(t, s, view, "end-silence"), http.StatusOK, "!Acknowledged by", ">Acknowledge<")

		tapTwice(t, s, view, "silence-1h")
		page = tapTwice(t, s, view, "silence-morning", "zone", "Asia/Kolkata")
		wantPage(t, page, http.StatusOK, "Silenced by ann", "2000-01-01T02:30:0")
		wantPage(t, get(s, "target?name=n001&target=x"), http.StatusOK, "!Silenced by")
		wantPage(t, get(s, "alerts"), http.StatusOK, "check=n000, instance=x, namespace=default")
		f.change(func() {
			if len(f.silences.Silences) != 1 {
				t.Errorf("the silences are %v", f.silences.Silences)
			}
		})
	})
}

func TestFailedActionShowsItsErrorAndKeepsTheInputForItsVisitorOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		fields := filled(t, look(s, ann, ""), "silence-1h", "reason", `"typed"`)
		tooLong, _ := status.New(codes.InvalidArgument, "invalid").WithDetails(&errdetails.BadRequest{
			FieldViolations: []*errdetails.BadRequest_FieldViolation{{Field: "spec.reason", Description: "too long"}},
		})
		f.change(func() { f.refusal = tooLong.Err() })
		wantPage(t, post(s, "", fields, cookieOf(ann)...), http.StatusBadRequest,
			`aria-invalid="true"`, `-reason-error" role="alert">Too long`, `value="&#34;typed&#34;"`, "!You have typed")
		wantPage(t, look(s, ann, ""), http.StatusOK, "!typed")
		// This view does not have the form.
		wantPage(t, post(s, "outages", fields, cookieOf(ann)...), http.StatusBadRequest, "Too long", "<pre>&#34;typed&#34;")
		f.change(func() { f.refusal = status.Error(codes.PermissionDenied, "needs the role responder") })
		wantPage(t, post(s, "", fields, cookieOf(viewer)...), http.StatusForbidden, "needs the role responder")
		f.setDown(true)
		wantPage(t, post(s, "", fields, cookieOf(ann)...), http.StatusServiceUnavailable, "try again", `value="&#34;typed&#34;"`)
	})
}

func TestProbeNowShowsEachNodesResultWithTheWorstFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		f.responses["WatchChecks"][0].(*musterv1.WatchChecksResponse).Check.Spec = &musterv1.CheckSpec{Targets: []string{"x"}}
		s := f.start(t, Config{})
		w := post(s, "", filled(t, look(s, ann, ""), "probe"), cookieOf(ann)...)
		wantPage(t, w, http.StatusOK, `<small>got 503, want 2xx <code class="body">&lt;no database&gt;</code></small>`)
		if !regexp.MustCompile(`(?s)Failed.*far.*at 192.0.2.7.*got 503.*Passed.*near`).MatchString(w.Body.String()) {
			t.Errorf("status %d:\n%s", w.Code, w.Body)
		}
	})
}

func TestEveryAlertCanBeAcknowledgedWhereItsLinkLeads(t *testing.T) {
	const pod = `labels {key: "namespace" value: "default"} labels {key: "kind" value: "Pod"} labels {key: "workload" value: "n001"}`
	for page, fields := range map[string]string{
		"":                                 `name: "LeaderFlapping"`,
		"/nodes":                           `name: "FailoverFrozen"`,
		"/node?name=n001":                  `name: "NodeLost" labels {key: "node" value: "n001"}`,
		"/pod?namespace=default&name=n001": pod,
		"/pod?name=replaced":               pod,
		"/pods?q=n001":                     pod,
		"/checks":                          `targets {namespace: "default" check: "n000"} targets {namespace: "default" check: "n001"}`,
		"/target?name=n001&target=x":       `targets {namespace: "default" check: "n001" target: "x"}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newTeam()
			f.responses["ListAlerts"][0] = parse[musterv1.ListAlertsResponse](`alerts {id: "this" page: %q %s}`, page, fields)
			s := f.start(t, Config{})
			body := look(s, ann, strings.TrimPrefix(page, "/")).Body.String()
			before, _, _ := strings.Cut(body, `id="alerts"`)
			if n := strings.Count(before, `name="alert" value="this"`); n != 1 {
				t.Errorf("%q has %d buttons for its alert:\n%s", page, n, body)
			}
			if page == "/nodes" {
				wantPage(t, look(s, ann, ""), http.StatusOK, `name="alert" value="this"`)
			}
			wantPage(t, look(s, ann, "node?name=n000"), http.StatusOK, "!>Acknowledge<")
		})
	}
}

func TestNewCheckIsTriedNamedAndSavedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		send := func(page *httptest.ResponseRecorder, button string, typed ...string) *httptest.ResponseRecorder {
			t.Helper()
			return post(s, "add-check", filled(t, page, button, typed...), cookieOf(ann)...)
		}
		empty := look(s, ann, "add-check")
		for _, wrong := range []string{"ftp://a.example", "tcp://a.example", "https://u:p@a.example", "push://a", "a b", "dns://192.0.2.1"} {
			wantPage(t, send(empty, "try-check", "url", wrong), http.StatusBadRequest, `class="error"`, wrong, "!exec://")
		}
		wantPage(t, send(empty, "try-check", "url", "n000"), http.StatusOK, `value="n000-2"`)
		tried := send(empty, "try-check", "url", "www.Shop.example/cart")
		wantPage(t, tried, http.StatusOK, "far", "near", `value="https://www.Shop.example/cart"`, `name="name" value="shop-example"`)
		wantPage(t, send(tried, "try-check", "url", "b.example", "name", "shop-example"), http.StatusOK, `name="name" value="b-example"`)
		wantPage(t, send(tried, "save-check", "url", "b.example", "name", "My Shop"), http.StatusBadRequest,
			`id="new-check-name-error"`, `value="My Shop"`)
		wantPage(t, send(tried, "check-yaml", "url", "b.example", "name", "b"), http.StatusOK,
			"kind: Check\nmetadata:\n  name: b\n", "spec:\n  targets:\n  - https://b.example\n</pre>")
		for range 2 {
			if w := send(tried, "save-check", "url", "b.example", "name", "b"); w.Header().Get("Location") != "./target?name=b" {
				t.Fatalf("status %d:\n%s", w.Code, w.Body)
			}
		}
		wantPage(t, send(tried, "save-check", "url", "c.example", "name", "b"), http.StatusBadRequest, "Another check has this name")
	})
}

func TestOnlyTheCheckOfAResponderIsDeletedAndOnlyTheOneThatWasShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		f.responses["WatchChecks"][1].(*musterv1.WatchChecksResponse).Check.Responder = "ann"
		f.checks = []*musterv1.Check{parse[musterv1.Check](`meta {name: "n001" uid: "newer"}`)}
		s := f.start(t, Config{})
		const view = "target?name=n001&target=x"
		wantPage(t, look(s, bob, "target?name=n000&target=x"), http.StatusOK, "!delete-check")
		wantPage(t, look(s, viewer, view), http.StatusOK, "!delete-check")
		fields := filled(t, look(s, ann, view), "delete-check")
		wantPage(t, post(s, view, fields, cookieOf(ann)...), http.StatusBadRequest, "another UID")
		f.change(func() { f.checks[0].Meta.Uid = "1" })
		for range 2 {
			if w := post(s, view, fields, cookieOf(ann)...); w.Header().Get("Location") != "./checks" {
				t.Fatalf("status %d:\n%s", w.Code, w.Body)
			}
		}
		f.change(func() {
			if len(f.checks) > 0 {
				t.Errorf("the checks are %v", f.checks)
			}
		})
	})
}

func TestIncidentIsPostedUpdatedAndResolvedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		s := f.start(t, Config{})
		fields := filled(t, look(s, ann, "incidents"), "post-incident", "message", "Cards fail", "public", "on")
		wantPage(t, post(s, "incidents", fields, cookieOf(ann)...), http.StatusBadRequest,
			"Select at least one", ">Cards fail</textarea>", `name="public" checked`)
		tapTwice(t, s, "incidents", "post-incident", "message", "Cards fail", "checks", "n001", "public", "on")
		tapTwice(t, s, "incidents", "update-incident", "message", "Found\r\nit")
		wantPage(t, tapTwice(t, s, "incidents", "resolve-incident", "message", "Fixed"), http.StatusOK, "Past incidents", "!resolve-incident")
		tapTwice(t, s, "incidents", "post-incident", "message", "Cards fail", "checks", "n001", "public", "on")
		f.change(func() {
			first := f.notices.Notices[0].GetSpec()
			want := parse[musterv1.NoticeSpec](`type: NOTICE_TYPE_INCIDENT message: "Cards fail" checks: "n001" public: true
				updates {message: "Found\nit"} updates {message: "Fixed"}`)
			want.EndTime = first.GetEndTime()
			if len(f.notices.Notices) != 2 || !proto.Equal(first, want) {
				t.Errorf("the notices are %v", f.notices.Notices)
			}
		})
	})
}

func TestIncidentsAreOneTapAwayFromAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTeam()
		f.responses["ListNotices"] = []proto.Message{parse[musterv1.ListNoticesResponse](
			`notices {spec {checks: "n000"} status {active: true checks: 1}} notices {spec {checks: "gone"} status {active: true}}`)}
		s := f.start(t, Config{})
		const button = "Post or update an incident"
		wantPage(t, look(s, ann, "target?name=n000&target=x"), http.StatusOK, button)
		wantPage(t, look(s, viewer, "target?name=n000&target=x"), http.StatusOK, "!"+button)
		overview := look(s, ann, "")
		wantPage(t, overview, http.StatusOK, "check/gone (0 selected)", "!(1 selected)")
		if aboveChecks, _, _ := strings.Cut(overview.Body.String(), `class="groups"`); !strings.Contains(aboveChecks, button) {
			t.Error("the overview has the button only below the list of checks")
		}
	})
}
