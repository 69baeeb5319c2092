package ui

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxFormBytes limits the body of a POST. It has room for the longest message of an incident, and the names of 100 checks.
	maxFormBytes = 64 << 10
	// writeTimeout limits the calls of an action that writes. It is longer than an ordinary takeover.
	writeTimeout = 15 * time.Second
	// showWait is how long an action waits for the mirror to have its result, so that the next view shows it.
	showWait = 2 * time.Second
)

// visit is what a view knows about its request, apart from the URL.
type visit struct {
	Visitor visitor
	// Form is the submitted form, if the view is the response to a POST.
	Form *form
}

// form is a submitted form and its outcome. The zero value is a form that was not submitted.
type form struct {
	url.Values
	// Errors has a message for each wrong field, by the field's name. Failure is a message that belongs to no field.
	Errors  map[string]string
	Failure string
	// Results has the attempts of "Probe now" or "Try", and YAML has the manifest of a new check.
	Results []*musterv1.CheckResult
	YAML    string
	// Homeless is true if the view no longer has this form, for example because its problem is over. The outcome then comes first.
	Homeless bool

	status int
	shown  bool
}

// FormOf returns the submitted form if it has the given ID and the visitor sees forms. Otherwise it returns an empty form.
func (v *view) FormOf(id string) *form {
	if v.Form == nil || v.Form.Get("form") != id || !v.Visitor.CanAct {
		return &form{}
	}
	v.Form.shown = true
	return v.Form
}

// Failed reports whether the form has any error.
func (f *form) Failed() bool { return f.Failure != "" || len(f.Errors) > 0 }

// Checked reports whether the form was submitted with the given value of a field.
func (f *form) Checked(name, value string) bool { return slices.Contains(f.Values[name], value) }

// field is the data of the templates that link a field to its error.
type field struct{ ID, Name, Value, Error string }

// Field returns the field with the given name. id is the ID of the form.
func (f *form) Field(id, name string) field {
	return field{ID: id + "-" + name, Name: name, Value: f.Get(name), Error: f.Errors[name]}
}

// text returns what the visitor has typed into a field, without the space around it. A browser sends each line break as CRLF.
func (f *form) text(name string) string {
	return strings.ToValidUTF8(strings.TrimSpace(strings.ReplaceAll(f.Get(name), "\r\n", "\n")), "\uFFFD")
}

// fieldError is an error in one field of a form.
type fieldError struct{ name, message string }

func (e fieldError) Error() string { return e.message }

// fieldPaths maps the start of a path in an error of the API to the field of a form that sets it.
var fieldPaths = map[string]string{
	"reason": "reason", "spec.reason": "reason", "spec.targets": "url", "metadata.name": "name",
	"spec.message": "message", "spec.updates": "message", "spec.checks": "checks",
}

// addViolation records that the API's field with the given path is invalid.
func (f *form) addViolation(path, description string) {
	path, _, _ = strings.Cut(path, "[")
	if name := fieldPaths[path]; name != "" && f.Has(name) {
		f.Errors[name] = asSentence(description)
		return
	}
	f.Failure = strings.TrimSpace(f.Failure + " " + path + ": " + description + ".")
}

// asSentence turns the text of an error into a sentence.
func asSentence(text string) string {
	initial, size := utf8.DecodeRuneInString(text)
	return string(unicode.ToUpper(initial)) + text[size:] + "."
}

// fail records the error of an action, and selects the HTTP status for it.
func (f *form) fail(err error) {
	f.status = http.StatusBadRequest
	code := status.Code(err)
	if code == codes.PermissionDenied || code == codes.Unauthenticated {
		f.status = http.StatusForbidden
	}
	if wrong, isField := errors.AsType[fieldError](err); isField {
		f.Errors[wrong.name] = wrong.message
		return
	}
	for _, violation := range cli.FieldViolations(err) {
		f.addViolation(violation.GetField(), violation.GetDescription())
	}
	switch {
	case f.Failed():
	case code == codes.Unavailable || code == codes.DeadlineExceeded:
		f.status = http.StatusServiceUnavailable
		f.Failure = "The coordinator has not confirmed this: " + message(err) + ". It is safe to try again."
	default:
		f.Failure = "That did not work: " + message(err) + "."
	}
}

// action has what a visitor's action works with. All its calls carry the visitor's token.
type action struct {
	api  *client.Client
	form *form
	user string
	// now is the cluster's state before the action.
	now *snapshot
}

// written describes the success of an action that writes.
type written struct {
	// shownIn reports whether a snapshot has the result.
	shownIn func(*snapshot) bool
	// next is the link to the next view. If it is empty, the visitor stays.
	next string
}

// writes has the actions that change the cluster, by the value of the field "do". A repetition of each changes nothing more.
var writes = map[string]func(action, context.Context) (written, error){
	"acknowledge":      action.acknowledge,
	"silence-1h":       func(a action, ctx context.Context) (written, error) { return a.silence(ctx, time.Hour) },
	"silence-4h":       func(a action, ctx context.Context) (written, error) { return a.silence(ctx, 4*time.Hour) },
	"silence-morning":  action.silenceUntilMorning,
	"end-silence":      action.endSilence,
	"save-check":       action.saveCheck,
	"post-incident":    action.postIncident,
	"update-incident":  action.updateIncident,
	"resolve-incident": action.resolveIncident,
}

// trials has the actions that store nothing. They put their result into the form.
var trials = map[string]func(action, context.Context) error{
	"probe":      action.probeNow,
	"try-check":  action.tryCheck,
	"check-yaml": action.writeYAML,
}

// act carries out the action of a POST with the visitor's token. After a successful write, it responds with a redirect and returns
// nil. Otherwise it returns the form with its errors or results, and the caller renders the view.
func (s *Server) act(w http.ResponseWriter, r *http.Request, path, token, user string) *form {
	f := &form{Values: r.PostForm, Errors: map[string]string{}, status: http.StatusOK}
	a := action{api: s.visitors, form: f, user: user, now: s.mirror.current.Load()}
	ctx := client.WithToken(r.Context(), token)
	if try := trials[f.Get("do")]; try != nil {
		// An attempt may take longer than the server allows for a response. The call fails only for a writer without deadlines.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(trialTimeout + writeTimeout))
		ctx, cancel := context.WithTimeout(ctx, trialTimeout)
		defer cancel()
		if err := try(a, ctx); err != nil {
			f.fail(err)
		}
		return f
	}
	write := writes[f.Get("do")]
	if write == nil {
		f.fail(errors.New("the page has no such action"))
		return f
	}
	// At a second tap, the browser drops its first request. That must not stop an action between two of its calls.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	done, err := write(a, ctx)
	if err != nil {
		f.fail(err)
		return f
	}
	s.mirror.await(r.Context(), done.shownIn)
	if done.next == "" {
		done.next = sameView(r, path)
	}
	redirect(w, done.next)
	return nil
}

// await polls the alerts, silences and notices at once. It returns when a snapshot meets the condition, or after showWait.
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

// readForm reads the body of a POST into r.PostForm. If that fails, or if the path has no forms, it responds and returns false.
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

// sameView returns a relative link to the view that a POST was sent to. The path must be that of a view.
func sameView(r *http.Request, path string) string {
	query := r.URL.Query()
	query.Del("token")
	query.Del("signin")
	return strings.TrimSuffix("./"+path+"?"+query.Encode(), "?")
}

// redirect sends the browser to a relative link. http.Redirect would make it absolute, and lose a prefix that a proxy has removed.
func redirect(w http.ResponseWriter, link string) {
	w.Header().Set("Location", link)
	w.WriteHeader(http.StatusSeeOther)
}

// renderOutcome renders a view as the response to a POST. Such a view has what one visitor has typed, so it is never cached.
func (s *Server) renderOutcome(v *view) (*response, error) {
	resp, err := s.render(v)
	if err != nil || v.Form.shown {
		return resp, err
	}
	v.Form.Homeless = true
	v.formIDs = nil
	return s.render(v)
}
