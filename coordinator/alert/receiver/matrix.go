package receiver

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"

	"github.com/nicholas-fedor/shoutrrr/pkg/services/chat/matrix"
)

// matrixSession logs in at its first message, and again when the server refuses its token.
type matrixSession struct {
	config *matrix.Config
	api    string

	// busy guards the following fields. Unlike a mutex, it lets a sender stop waiting.
	busy chan struct{}
	// state has the fields of the server's responses.
	state struct {
		Token string   `json:"access_token"`
		Room  string   `json:"room_id"`
		Rooms []string `json:"joined_rooms"`
	}
	// accepted has the last text of each room while another room fails, so that a retry does not repeat it.
	accepted map[string]string
}

func connectMatrix(config any) (string, sender) {
	c := config.(*matrix.Config)
	s := &matrixSession{
		config: c, api: origin(c.DisableTLS, c.Host) + "/_matrix/client/r0/", busy: make(chan struct{}, 1), accepted: map[string]string{},
	}
	return s.api, s.send
}

func (s *matrixSession) send(ctx context.Context, n note) (failure error) {
	select {
	case s.busy <- struct{}{}:
		defer func() { <-s.busy }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := s.logIn(ctx); err != nil {
		return err
	}
	rooms, err := s.rooms(ctx, n.to)
	if err != nil {
		return err
	}
	if len(rooms) == 0 {
		return errors.New("the account is in no room")
	}
	body := object{"msgtype": "m.text", "body": n.titled(), "m.mentions": object{}}
	for _, room := range rooms {
		if s.accepted[room] == n.text {
			continue
		}
		if err := s.call(ctx, "POST", "rooms/"+url.PathEscape(room)+"/send/m.room.message", body); err != nil {
			failure = err
			continue
		}
		s.accepted[room] = n.text
	}
	if failure == nil {
		clear(s.accepted)
	}
	return failure
}

func (s *matrixSession) logIn(ctx context.Context) error {
	if s.config.User == "" {
		s.state.Token = s.config.Password
	}
	if s.state.Token != "" {
		return nil
	}
	return s.call(ctx, "POST", "login", object{
		"type": "m.login.password", "password": s.config.Password, "identifier": object{"type": "m.id.user", "user": s.config.User},
	})
}

// rooms joins a room and returns its ID. Without a name, it returns all rooms of the account.
func (s *matrixSession) rooms(ctx context.Context, name string) ([]string, error) {
	if name == "" {
		err := s.call(ctx, "GET", "joined_rooms", nil)
		return s.state.Rooms, err
	}
	err := s.call(ctx, "POST", "join/"+url.PathEscape(name), object{})
	return []string{s.state.Room}, err
}

func (s *matrixSession) call(ctx context.Context, method, path string, body any) error {
	if s.state.Token != "" {
		path += "?access_token=" + url.QueryEscape(s.state.Token)
	}
	answer, err := request{method: method, url: s.api + path, body: body, proof: jsonObject}.exchange(ctx)
	if answer.status == http.StatusUnauthorized {
		s.state.Token = ""
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(answer.body, &s.state)
}
