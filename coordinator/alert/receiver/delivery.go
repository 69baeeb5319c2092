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

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
	"github.com/nicholas-fedor/shoutrrr/pkg/services/email/smtp"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

// delivery takes one message through the library. It is the library's HTTP transport, so it sees what really happens.
type delivery struct {
	service
	note
	url     url.URL
	session *matrixSession
	// dry stops the delivery before it uses the network.
	dry bool

	ctx context.Context
	// config is the library's view of the URL.
	config any
	// endpoint replaces the URL of the library's request, and extra has further fields for its JSON.
	endpoint string
	extra    object
	insecure bool

	// server is the address of the latest request, as an HTTP URL.
	server   string
	accepted bool
	failure  error
}

// errNotSent reaches a user only for a Matrix account that is in no room. Parse finds the other causes.
var errNotSent = errors.New("found no room or chat to send to")

// send succeeds if the message was accepted and no request failed. The library's result only explains why nothing was sent.
func (d *delivery) send(ctx context.Context) (err error) {
	defer func() {
		if cause := recover(); cause != nil { // the library indexes some parts of a URL without checking that they exist
			err = fmt.Errorf("cannot send: %v", cause)
		}
	}()
	d.ctx = ctx
	library, err := d.open()
	if err != nil {
		d.session.login.Clear()
		return cmp.Or(d.failure, err)
	}
	if mail, ok := d.config.(*smtp.Config); ok {
		return d.sendMail(mail)
	}
	if list := destinationsOf(d.config); len(*list) > 1 && !d.dry {
		*list = []string{d.to}
	}
	if params, complete := d.adapt(); complete {
		err = library.Send(d.text, &params)
	}
	if d.failure != nil || !d.accepted {
		return cmp.Or(d.failure, err, errNotSent)
	}
	d.session.accepted.Clear()
	return nil
}

// open returns a new instance of the library's service, because several keep the title or the headers of an earlier message.
func (d *delivery) open() (library types.Service, err error) {
	library = reflect.New(reflect.TypeOf(d.library).Elem()).Interface().(types.Service)
	address := &d.url
	if _, known := services[address.Scheme]; !known { // such as generic+https
		custom, ok := library.(types.CustomURLService)
		if !ok {
			return nil, errNotSent
		}
		if address, err = custom.GetServiceURLFromCustom(address); err != nil {
			return nil, err
		}
	}
	// Matrix uses the client in Initialize, Mattermost and Teams replace it there, and Pushbullet loses its token if it gets one later.
	if setter, ok := library.(types.HTTPClientSetter); ok {
		client := &http.Client{Transport: d}
		setter.SetHTTPClient(client)
		if address.Scheme != "pushbullet" {
			defer setter.SetHTTPClient(client)
		}
	}
	err = library.Initialize(address, nil)
	d.config = format.GetServiceConfig(library)
	return library, err
}

// RoundTrip makes a request of the library with the delivery's context. The library gets each failure as a cancellation, so it
// does not retry.
func (d *delivery) RoundTrip(req *http.Request) (*http.Response, error) {
	if d.url.Scheme == "zulip" && req.URL.Path == "/api/v1/register" { // creates a queue on the server, only to learn its limits
		return nil, context.Canceled
	}
	d.server = cmp.Or(d.endpoint, req.URL.String())
	if d.dry {
		return nil, context.Canceled
	}
	exchange := d.deliver
	if d.url.Scheme == "matrix" {
		exchange = d.exchangeWithMatrix
	}
	body, _ := io.ReadAll(req.Body) // is in memory
	answer, err := exchange(request{method: req.Method, url: d.server, header: req.Header, body: body, proof: d.proof, insecure: d.insecure})
	if err != nil {
		d.failure = err
		return nil, context.Canceled
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(answer.body))}, nil
}

// deliver makes the request that has the message.
func (d *delivery) deliver(r request) (response, error) {
	answer, err := r.with(d.extra).exchange(d.ctx)
	d.accepted = err == nil
	return answer, err
}

// with sets fields of the body, if that is a JSON object.
func (r request) with(extra object) request {
	var fields object
	if extra != nil && json.Unmarshal(r.body, &fields) == nil {
		maps.Copy(fields, extra)
		r.body, _ = json.Marshal(fields)
	}
	return r
}
