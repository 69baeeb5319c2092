package receiver

import (
	"crypto/rand"
	"net/http"
	"path"
	"sync"
)

// matrixSession is what a receiver remembers between messages.
type matrixSession struct {
	// login has the responses of the login by their method, until the server refuses the token.
	login sync.Map
	// accepted has the last text of each room while another room fails, so that a retry does not repeat it.
	accepted sync.Map
}

// exchangeWithMatrix answers from the session where the library would repeat a login or a message.
func (d *delivery) exchangeWithMatrix(r request) (answer response, err error) {
	switch room, last := path.Split(r.url); {
	case last == "login":
		if known, ok := d.session.login.Load(r.method); ok {
			return known.(response), nil
		}
		// The library has one device for each user, and a login may end the other sessions of its device.
		if answer, err = r.with(object{"device_id": rand.Text()}).exchange(d.ctx); err == nil {
			d.session.login.Store(r.method, answer)
		}
	case r.method == "PUT":
		if text, _ := d.session.accepted.Load(room); text == d.text {
			d.accepted = true
			return answer, nil
		}
		if answer, err = d.deliver(r); err == nil {
			d.session.accepted.Store(room, d.text)
		}
	default:
		answer, err = r.exchange(d.ctx)
	}
	if answer.status == http.StatusUnauthorized {
		d.session.login.Clear()
	}
	return answer, err
}
