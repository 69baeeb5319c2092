package ui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/ui/action"
	"github.com/musterhq/muster/ui/health"
)

const (
	// maxFormBytes limits the body of a POST. It has room for the longest message of an incident,
	// and the names of 100 checks.
	maxFormBytes = 64 << 10
	// sendTime is how long a browser may take to read the response, after the longest action.
	sendTime = 15 * time.Second
	// showWait is how long an action waits for the mirror to have its result, so that the next view
	// shows it.
	showWait = 2 * time.Second
)

// visit is what a view knows about its request, apart from the URL.
type visit struct {
	Visitor visitor
	// Form is the submitted form, if the view is the response to a POST.
	Form *form
}

// form is a form as a view shows it. The zero value is a form that was not submitted.
type form struct {
	action.Form
	// Homeless is true if the view no longer has this form, for example because its problem is
	// over. The outcome then comes first.
	Homeless bool
	shown    bool
}

// FormOf returns the submitted form if it has the given ID and the visitor sees forms. Otherwise it
// returns an empty form.
func (v *view) FormOf(id string) *form {
	if v.Form == nil || v.Form.Get("form") != id || !v.Visitor.CanAct {
		return &form{}
	}
	v.Form.shown = true
	return v.Form
}

// Deletable returns the check of a target if the view offers to delete it, or else nil. Other
// checks than those of responders may come from manifests, so the page leaves them alone.
func (v *view) Deletable(t *target) *musterv1.Check {
	c := v.All.checks.Get(key(t.GetNamespace(), t.GetCheck(), ""))
	if !v.Visitor.CanAct || c.GetResponder() == "" {
		return nil
	}
	return c
}

// Checked reports whether the form was submitted with the given value of a field.
func (f *form) Checked(name, value string) bool { return slices.Contains(f.Values[name], value) }

// field is the data of the templates that link a field to its error.
type field struct{ ID, Name, Value, Error string }

// Field returns the field with the given name. id is the ID of the form.
func (f *form) Field(id, name string) field {
	return field{ID: id + "-" + name, Name: name, Value: f.Get(name), Error: f.Errors[name]}
}

// trialResult is one node's result of "Probe now" or "Try".
type trialResult struct {
	*musterv1.CheckResult
	State health.State
	// ShowTarget is true if the results are about several targets.
	ShowTarget bool
}

// Attempts returns at most pageRows of the form's results, the worst first.
func (f *form) Attempts() (list []trialResult) {
	words := map[health.Level]string{health.OK: "Passed", health.Warning: "Warned", health.Failing: "Failed", health.Unknown: "Could not run"}
	hasSeveral := slices.ContainsFunc(f.Results, func(r *musterv1.CheckResult) bool { return r.GetTarget() != f.Results[0].GetTarget() })
	for _, r := range f.Results {
		l := health.OutcomeLevel(r.GetAttempt().GetOutcome())
		s := health.State{Level: l, Word: words[l], Reason: cmp.Or(r.GetAttempt().GetMessage(), wire.Text(r.GetAttempt().GetReason()))}
		list = append(list, trialResult{CheckResult: r, State: s, ShowTarget: hasSeveral})
	}
	slices.SortStableFunc(list, func(a, b trialResult) int { return cmp.Compare(b.State.Level, a.State.Level) })
	return first(list, pageRows)
}

// act carries out the action of a POST with the visitor's token. After a successful write, it
// responds with a redirect and returns nil. Otherwise it returns the form with its errors or
// results, and the caller renders the view.
func (s *Server) act(w http.ResponseWriter, r *http.Request, path, token, user string) *form {
	checks := s.look(r.Context()).checks
	// An attempt may take longer than the server allows for a response. The call fails only for a
	// writer without deadlines.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(action.Timeout + sendTime))
	request := action.Request{Fields: r.PostForm, User: user, Checks: checks.Values("")}
	outcome, change := action.Do(client.WithToken(r.Context(), token), s.visitors, request)
	if change == nil {
		return &form{Form: *outcome}
	}
	s.mirror.await(r.Context(), func(now *snapshot) bool { return now.shows(change) })
	switch {
	case change.Check != nil:
		redirect(w, link("target", "name", change.Check.GetMeta().GetName()))
	case change.DeletedCheck != nil:
		redirect(w, "./checks")
	default:
		redirect(w, sameView(r, path))
	}
	return nil
}

// shows reports whether a snapshot has the result of an action.
func (s *snapshot) shows(change *action.Change) bool {
	switch {
	case change.Check != nil:
		name, url := change.Check.GetMeta().GetName(), change.Check.GetSpec().GetTargets()[0]
		return s.checks.Get(key("default", name, "")) != nil && s.targets.Get(key("default", name, url)) != nil
	case change.DeletedCheck != nil:
		deleted := change.DeletedCheck
		return s.checks.Get(key(deleted.GetNamespace(), deleted.GetName(), "")).GetMeta().GetUid() != deleted.GetUid()
	case change.Notice != nil:
		return slices.ContainsFunc(s.Notices, func(n *notice) bool { return isAtLeast(n.Meta, change.Notice) })
	case change.Silence != nil:
		return slices.ContainsFunc(s.Silences, func(quiet *musterv1.Silence) bool { return isAtLeast(quiet.GetMeta(), change.Silence) })
	}
	return !slices.ContainsFunc(s.Silences, func(quiet *musterv1.Silence) bool { return quiet.GetMeta().GetName() == change.EndedSilence })
}

// isAtLeast reports whether have describes the same object as want, in the same version or a later
// one.
func isAtLeast(have, want *musterv1.ObjectMeta) bool {
	return have.GetUid() == want.GetUid() && have.GetRevision() >= want.GetRevision()
}

// await polls the alerts, silences and notices at once. It returns when a snapshot meets the
// condition, or after showWait.
func (m *mirror) await(ctx context.Context, condition func(*snapshot) bool) {
	ctx, cancel := context.WithTimeout(ctx, showWait)
	defer cancel()
	for _, due := range m.due {
		wake.Notify(due)
	}
	for !condition(m.current.Load()) {
		if !wake.Sleep(ctx, buildInterval/4) {
			return
		}
	}
}

// readForm reads the body of a POST into r.PostForm. If that fails, or if the path has no forms, it
// responds and returns false.
func readForm(w http.ResponseWriter, r *http.Request, path string) bool {
	if !isView(path) {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "This path has no form.", http.StatusMethodNotAllowed)
		return false
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
	err := r.ParseForm()
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		http.Error(w, "The form has more than 64 KiB. Go back, and shorten the text.", http.StatusRequestEntityTooLarge)
	} else if err != nil {
		http.Error(w, "The form can't be read.", http.StatusBadRequest)
	}
	return err == nil
}

// isView reports whether a path, without its first slash, is that of a view of the team's page.
func isView(path string) bool { return path == "" || slices.Contains(views, path) }

// sameView returns a relative link to the view that a POST was sent to. The path must be that of a
// view.
func sameView(r *http.Request, path string) string {
	query := r.URL.Query()
	query.Del("token")
	query.Del("signin")
	return strings.TrimSuffix("./"+path+"?"+query.Encode(), "?")
}

// redirect sends the browser to a relative link. http.Redirect would make it absolute, and lose a
// prefix that a proxy has removed.
func redirect(w http.ResponseWriter, link string) {
	w.Header().Set("Location", link)
	w.WriteHeader(http.StatusSeeOther)
}

// renderOutcome renders a view as the response to a POST. Such a view has what one visitor has
// typed, so it is never cached.
func (s *Server) renderOutcome(v *view) (*response, error) {
	resp, err := s.render(v)
	if err != nil || v.Form.shown {
		return resp, err
	}
	v.Form.Homeless = true
	v.formIDs = nil
	v.bodies = nil
	return s.render(v)
}
