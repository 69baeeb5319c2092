package receiver

import (
	"crypto/rand"
	"net/http"
	"path"
	"sync"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/matrix"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

var matrixService = service{
	library: new(matrix.Service), example: ":TOKEN@matrix.example.test?rooms=ROOM", successPattern: jsonObject,
	comparesConfig: true,
	destinations:   func(config any) *[]string { return &config.(*matrix.Config).Rooms },
	complete:       func(d *delivery) bool { return d.config.(*matrix.Config).Password != "" },
	adapt:          func(d *delivery, _ types.Params) { d.extra = object{"m.mentions": object{}} },
	exchange:       (*delivery).exchangeWithMatrix,
}

// matrixSession is what a receiver remembers between messages.
type matrixSession struct {
	// login has the server's responses to the login requests, by HTTP method. They are reused until
	// the server refuses the token.
	login sync.Map
	// accepted has the text that each room has accepted. If a message goes to several rooms and one
	// fails, the retry skips the others. The map is cleared when all rooms have the message.
	accepted sync.Map
}

// exchangeWithMatrix makes a request to a Matrix server. The library logs in for each message, and
// a retry sends to all rooms again. So exchangeWithMatrix does not repeat a request that has
// already succeeded. It returns the result that d.session remembers.
func (d *delivery) exchangeWithMatrix(r request) (answer response, err error) {
	switch room, last := path.Split(r.url); {
	case last == "login":
		if known, ok := d.session.login.Load(r.method); ok {
			return known.(response), nil
		}
		// The library always uses the same device ID for a user, and a login may end the other
		// sessions of its device. So each login gets a random device ID.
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
