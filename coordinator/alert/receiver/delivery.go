package receiver

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

// delivery sends one message with the library shoutrrr. It also acts as the library's HTTP
// transport. So it sees each request and each response, even if the library hides a failure.
type delivery struct {
	service
	note
	url     url.URL
	session *matrixSession
	dial    dialFunc
	// dry is true for a trial that only validates the URL. The delivery then stops before it uses
	// the network.
	dry bool

	ctx context.Context
	// config is the URL as the library has parsed it. Its type depends on the service.
	config any
	// endpoint replaces the URL of the library's request, if it is set. extra has fields to add to
	// the request's JSON.
	endpoint string
	extra    object
	insecure bool

	// server is the URL of the latest request. For mail, it is the server's address with the prefix
	// "http://".
	server   string
	accepted bool
	failure  error
	// wire is the latest request of a dry run, as its server would get it.
	wire string
}

// newDelivery returns the delivery of a note. The URL's title and priority replace the note's.
func newDelivery(s service, address url.URL, n note, session *matrixSession) *delivery {
	fixed := map[string]string{}
	for name, values := range address.Query() {
		fixed[strings.ToLower(name)] = values[0]
	}
	n.title = cmp.Or(fixed["title"], n.title)
	n.fixedPriority = fixed["priority"]
	return &delivery{service: s, url: address, note: n, session: session}
}

// errNotSent means that the library has made no request with the message. Parse refuses the URLs
// that would cause this. So a user sees the error only for a Matrix account that is in no room.
var errNotSent = errors.New("found no room or chat to send to")

// send returns nil if the receiver has accepted the message and no request has failed. The result
// of the library shoutrrr is not trusted, because the library can hide failures. Its error is only
// used to explain why nothing was sent.
func (d *delivery) send(ctx context.Context) (err error) {
	defer func() {
		// The library indexes some parts of a URL without checking that they exist, and then
		// panics.
		if cause := recover(); cause != nil {
			err = fmt.Errorf("cannot send: %v", cause)
		}
	}()
	d.ctx = ctx
	library, err := d.open()
	if err != nil {
		d.session.login.Clear()
		return d.explain(err)
	}
	if d.sendItself != nil {
		return d.sendItself(d)
	}
	if list := d.destinationList(); len(*list) > 1 && !d.dry {
		*list = []string{d.to}
	}
	if d.complete != nil && !d.complete(d) {
		return d.explain(nil)
	}
	params := types.Params{"title": d.title}
	if d.showsNoTitle {
		d.text = d.titled()
		clear(params)
	}
	if d.adapt != nil {
		d.adapt(d, params)
	}
	err = library.Send(d.text, &params)
	if d.failure != nil || !d.accepted {
		return d.explain(err)
	}
	d.session.accepted.Clear()
	return nil
}

// destinationList returns the list of chats or addresses in the library's config. It is empty for
// most services.
func (d *delivery) destinationList() *[]string {
	if d.destinations == nil || d.config == nil {
		return new([]string)
	}
	return d.destinations(d.config)
}

// explain returns why a message was not delivered. It prefers the error of a failed HTTP request,
// because the error of the library shoutrrr has less detail and may be nil.
func (d *delivery) explain(libraryErr error) error {
	switch {
	case d.failure != nil:
		return d.failure
	case libraryErr != nil:
		return libraryErr
	}
	return errNotSent
}

// open returns a new instance of the library's service. Instances are not reused, because several
// services keep the title or the headers of an earlier message.
func (d *delivery) open() (library types.Service, err error) {
	library = reflect.New(reflect.TypeOf(d.library).Elem()).Interface().(types.Service)
	address := &d.url
	// A scheme such as "generic+https" is a service's own form of URL, which the library must
	// convert first.
	if _, known := services[address.Scheme]; !known {
		custom, ok := library.(types.CustomURLService)
		if !ok {
			return nil, errNotSent
		}
		if address, err = custom.GetServiceURLFromCustom(address); err != nil {
			return nil, err
		}
	}
	// Set the HTTP client both before and after Initialize. Some services of the library already
	// use the client in Initialize, and other services replace the client there.
	if setter, ok := library.(types.HTTPClientSetter); ok {
		client := &http.Client{Transport: d}
		setter.SetHTTPClient(client)
		if !d.setsClientOnce {
			defer setter.SetHTTPClient(client)
		}
	}
	err = library.Initialize(address, nil)
	d.config = format.GetServiceConfig(library)
	return library, err
}

// RoundTrip makes a request for the library, with the delivery's context. It records a failure in
// d.failure. The library gets context.Canceled instead, so that it does not retry.
func (d *delivery) RoundTrip(req *http.Request) (*http.Response, error) {
	if d.skips != nil && d.skips(req) {
		return nil, context.Canceled
	}
	d.server = cmp.Or(d.endpoint, req.URL.String())
	if d.fixHeader != nil {
		d.fixHeader(&d.url, req.Header)
	}
	if d.dry {
		var wire strings.Builder
		_ = req.Write(&wire) // the body is in memory
		d.wire = d.endpoint + " " + req.URL.Scheme + " " + wire.String()
		return nil, context.Canceled
	}
	exchange := (*delivery).deliver
	if d.exchange != nil {
		exchange = d.exchange
	}
	// The read can't fail, because the body is in memory.
	body, _ := io.ReadAll(req.Body)
	answer, err := exchange(d, request{
		method: req.Method, url: d.server, header: req.Header, body: body, successPattern: d.successPattern, insecure: d.insecure,
	})
	if err != nil {
		d.failure = err
		return nil, context.Canceled
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(answer.body))}, nil
}

// deliver makes the request that contains the message, and records whether the receiver has
// accepted it.
func (d *delivery) deliver(r request) (response, error) {
	answer, err := r.with(d.extra).exchange(d.ctx)
	d.accepted = err == nil
	return answer, err
}

// with returns a copy of the request with extra fields in its body. It changes nothing unless the
// body is a JSON object.
func (r request) with(extra object) request {
	var fields object
	if extra != nil && json.Unmarshal(r.body, &fields) == nil {
		maps.Copy(fields, extra)
		r.body, _ = json.Marshal(fields)
	}
	return r
}
