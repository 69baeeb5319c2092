package fleet

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func TestOnlyTheNodesOfADeadRackAreNotAlive(t *testing.T) {
	r := &rack{nodes: map[string]bool{"inside": true}}
	if !r.alive("inside") {
		t.Error("a node is dead before its rack")
	}
	r.dead.Store(true)
	if r.alive("inside") || !r.alive("outside") {
		t.Errorf("alive inside the rack: %v, outside: %v; want false and true", r.alive("inside"), r.alive("outside"))
	}
}

func TestDeadRackSendsNothingAndLeavesItsConnectionsOpen(t *testing.T) {
	l, err := net.Listen("tcp", anyPort)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	r := &rack{nodes: map[string]bool{"inside": true}}
	dialer := rackDialer{dialer: &net.Dialer{}, rack: r, node: "inside"}
	node, err := dialer.DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	leader, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()

	r.dead.Store(true)
	node.Write([]byte("bye"))
	node.Close()
	leader.SetDeadline(time.Now().Add(100 * time.Millisecond))
	if _, err := leader.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read from a dead node: got %v, want a timeout", err)
	}
	if _, err := dialer.DialContext(t.Context(), "tcp", l.Addr().String()); !errors.Is(err, errLost) {
		t.Errorf("dial from a dead node: got %v, want %v", err, errLost)
	}

	r.closeSockets()
	leader.SetDeadline(time.Now().Add(time.Minute))
	if _, err := leader.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("read after closeSockets: got %v, want EOF", err)
	}
}
