package agentapi

import (
	"errors"
	"net"
	"testing"

	"google.golang.org/grpc/peer"
)

func TestOnlyTheSessionThatWasAskedMayAnswer(t *testing.T) {
	d := &Dispatch{deps: Deps{Authority: &authority{}}, requests: newRequestTable()}
	through := func(port int) *peer.Peer {
		return &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: port}}
	}
	_, id, err := d.requests.add(&session{node: "node-1", remote: through(1000).Addr.String()}, nil, false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.findRequest(peer.NewContext(t.Context(), through(1000)), id, false); err != nil {
		t.Error(err)
	}
	if _, err := d.findRequest(peer.NewContext(t.Context(), through(1001)), id, false); !errors.Is(err, errRequestGone) {
		t.Errorf("another connection with the node's certificate: %v, want %v", err, errRequestGone)
	}
}

func TestPortForwardsDoNotBlockOtherRequests(t *testing.T) {
	a, s := newRequestTable(), &session{}
	for range maxForwards {
		if _, _, err := a.add(s, nil, true); err != nil {
			t.Fatal(err)
		}
	}
	if _, _, err := a.add(s, nil, true); !errors.Is(err, ErrTooManyForwards) {
		t.Errorf("connection over the limit: %v", err)
	}
	if _, _, err := a.add(&session{}, nil, true); err != nil {
		t.Errorf("a connection on another node: %v", err)
	}
	for range maxRequests {
		if _, _, err := a.add(s, nil, false); err != nil {
			t.Fatal(err)
		}
	}
	if _, _, err := a.add(s, nil, false); !errors.Is(err, ErrTooManyRequests) {
		t.Errorf("request over the limit: %v", err)
	}
}
