package action

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/ui/phrase"
)

// Form is a submitted form and its outcome. The zero value is a form that was not submitted.
type Form struct {
	// Values has the fields. An action may complete them, for example with a suggested name.
	url.Values
	// Errors has a message for each wrong field, by the field's name. Failure is a message that
	// belongs to no field.
	Errors  map[string]string
	Failure string
	// Results has the attempts of "Probe now" or "Try", and YAML has the manifest of a new check.
	Results []*musterv1.CheckResult
	YAML    string
	// Status is the HTTP status for a view that shows this outcome.
	Status int
}

// Failed reports whether the form has any error.
func (f *Form) Failed() bool { return f.Failure != "" || len(f.Errors) > 0 }

// text returns what the visitor has typed into a field, without the space around it. A browser
// sends each line break as CRLF.
func (f *Form) text(name string) string {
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
func (f *Form) addViolation(path, description string) {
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
func (f *Form) fail(err error) {
	f.Status = http.StatusBadRequest
	code := status.Code(err)
	if code == codes.PermissionDenied || code == codes.Unauthenticated {
		f.Status = http.StatusForbidden
	}
	if wrong, isField := errors.AsType[fieldError](err); isField {
		f.Errors[wrong.name] = wrong.message
		return
	}
	for _, violation := range apicall.FieldViolations(err) {
		f.addViolation(violation.GetField(), violation.GetDescription())
	}
	switch {
	case f.Failed():
	case code == codes.Unavailable || code == codes.DeadlineExceeded:
		f.Status = http.StatusServiceUnavailable
		f.Failure = "The coordinator has not confirmed this: " + phrase.Cause(err) + ". It is safe to try again."
	default:
		f.Failure = "That did not work: " + phrase.Cause(err) + "."
	}
}
