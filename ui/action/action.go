// Package action carries out the forms of the team's page: acknowledge or silence an alert and
// probe now (oncall.go), add or delete a check (addcheck.go), and post an incident (incidents.go).
// It turns the fields of a form into calls of the API, and their errors into messages for those
// fields. It does not check who may act, because the coordinator does.
package action

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

const (
	// writeTimeout limits the calls of an action that writes. It is longer than an ordinary
	// takeover.
	writeTimeout = 15 * time.Second
	// Timeout is the longest time that [Do] takes. It limits "Probe now" and "Try", and is longer
	// than the longest timeout of a check.
	Timeout = 75 * time.Second
	// MaxAcknowledged limits the alerts that one tap acknowledges. The button stays if there are
	// more.
	MaxAcknowledged = 50
)

// Request is a submitted form. Its field "do" selects the action.
type Request struct {
	Fields url.Values
	// User is the name of the visitor.
	User string
	// Checks has the existing checks. The name that is suggested for a new check avoids theirs.
	Checks iter.Seq[*musterv1.Check]
}

// Change describes what an action has stored, so that the caller can wait until its views show it.
// Exactly one field is set.
type Change struct {
	// Silence and Notice have the stored version of the object.
	Silence, Notice *musterv1.ObjectMeta
	// EndedSilence is the name of a silence that no longer exists.
	EndedSilence string
	// Check is a check in the namespace "default" with one target.
	Check *musterv1.Check
	// DeletedCheck has the namespace, name and UID of a check that no longer exists.
	DeletedCheck *musterv1.ObjectMeta
}

// action has what one action works with.
type action struct {
	api    *client.Client
	form   *Form
	user   string
	checks iter.Seq[*musterv1.Check]
}

// writes has the actions that change the cluster, by the value of the field "do". A repetition of
// each changes nothing more.
var writes = map[string]func(action, context.Context) (*Change, error){
	"acknowledge":      action.acknowledge,
	"silence-1h":       func(a action, ctx context.Context) (*Change, error) { return a.silence(ctx, time.Hour) },
	"silence-4h":       func(a action, ctx context.Context) (*Change, error) { return a.silence(ctx, 4*time.Hour) },
	"silence-morning":  action.silenceUntilMorning,
	"end-silence":      action.endSilence,
	"save-check":       action.saveCheck,
	"delete-check":     action.deleteCheck,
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

// Do carries out the action of a form. ctx must have the visitor's token; see [client.WithToken].
// The change is nil unless the action writes and has succeeded. The form then has the errors or the
// results.
func Do(ctx context.Context, api *client.Client, r Request) (*Form, *Change) {
	f := &Form{Values: r.Fields, Errors: map[string]string{}, Status: http.StatusOK}
	change, err := action{api: api, form: f, user: r.User, checks: r.Checks}.run(ctx)
	if err != nil {
		f.fail(err)
		return f, nil
	}
	return f, change
}

func (a action) run(ctx context.Context) (*Change, error) {
	if try := trials[a.form.Get("do")]; try != nil {
		ctx, cancel := context.WithTimeout(ctx, Timeout)
		defer cancel()
		return nil, try(a, ctx)
	}
	write := writes[a.form.Get("do")]
	if write == nil {
		return nil, errors.New("the page has no such action")
	}
	// At a second tap, the browser drops its first request. That must not stop an action between
	// two of its calls.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	return write(a, ctx)
}
