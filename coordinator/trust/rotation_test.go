package trust

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity"
)

// advance stores the next step of a rotation, and switches to it as a restart would.
func (c *cluster) advance() {
	c.t.Helper()
	_, err := c.Advance(c.t.Context(), "")
	c.sync()
	if err == nil {
		c.Authority, err = c.Stored(c.cache.View())
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// coordinator returns a coordinator's credentials after a trip through its file.
func (c *cluster) coordinator() *identity.Credentials {
	c.t.Helper()
	path := filepath.Join(c.t.TempDir(), "identity.pem")
	creds, err := c.IssueCoordinator("c", nil)
	if err == nil {
		err = creds.Save(path)
	}
	if err == nil {
		creds, err = identity.Load(path)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return creds
}

// handshake connects two coordinators. With standard, the client verifies as etcd and Prometheus
// do.
func handshake(client, server *identity.Credentials, standard bool) error {
	var clients, servers identity.Holder
	clients.Set(client.TLS())
	servers.Set(server.TLS())
	cfg := identity.ClientTLS(&clients, client.Roots()...)
	if standard {
		cfg = &tls.Config{RootCAs: identity.ServerTLS(nil, client.Roots()...).ClientCAs, ServerName: identity.PeerServerName,
			Certificates: []tls.Certificate{*client.TLS()}}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer l.Close()
	served := make(chan error, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			defer conn.Close()
			secure := tls.Server(conn, identity.ServerTLS(&servers, server.Roots()...))
			if err = secure.Handshake(); err == nil {
				_, err = identity.FromTLS(new(secure.ConnectionState()))
			}
		}
		served <- err
	}()
	conn, err := tls.Dial("tcp", l.Addr().String(), cfg)
	if err == nil {
		defer conn.Close()
	}
	return errors.Join(err, <-served)
}

func TestServersOfNeighbouringStepsAcceptEachOtherAndNoOthers(t *testing.T) {
	c := newCluster(t)
	c.clock.add(time.Since(c.clock.now()))
	if err := c.createCA(c.ca.Subject); err != nil { // valid at the real time
		t.Fatal(err)
	}
	id, steps := c.ClusterID(), []*identity.Credentials{c.coordinator()}
	for range 4 {
		before := c.Authority
		c.advance()
		steps = append(steps, c.coordinator())
		if now, old := steps[len(steps)-1], steps[len(steps)-2]; !before.Behind(now) || c.Behind(now) || c.Behind(old) {
			t.Errorf("at step %d, only the previous Authority must be behind", c.Step())
		}
	}
	if c.ClusterID() != id {
		t.Errorf("the cluster's ID has changed from %s to %s", id, c.ClusterID())
	}
	for i, client := range steps {
		for j, server := range steps {
			// Two started rotations share one CA: the first has it as its new one, and the second
			// as its old one.
			want := max(i, j)-min(i, j) <= 1 || i%2 == 1 && j%2 == 1
			for _, standard := range []bool{false, true} {
				if err := handshake(client, server, standard); (err == nil) != want {
					t.Errorf("from step %d to step %d, standard %v: got %v, want success %v", i, j, standard, err, want)
				}
			}
		}
	}
	if err := handshake(steps[0], steps[2], false); !errors.Is(err, identity.ErrRotated) {
		t.Errorf("a client with the old CA gets %v, want %v", err, identity.ErrRotated)
	}
}

func TestGossipKeyIsAnnouncedBeforeItIsUsed(t *testing.T) {
	c := newCluster(t)
	old := c.GossipKey()
	c.advance()
	next := c.NextGossipKey()
	if !bytes.Equal(c.GossipKey(), old) || bytes.Equal(next, old) || len(next) != gossipKeyBytes {
		t.Error("the start must add a new key, and keep the old one in use")
	}
	c.advance()
	if !bytes.Equal(c.GossipKey(), next) || c.NextGossipKey() != nil {
		t.Error("the finish must leave only the new key")
	}
}

func TestNodeCountsAsRotatedOnlyAfterItUsesItsNewCertificate(t *testing.T) {
	c := newCluster(t)
	m, err := c.join(token(t, c.Authority, identity.RoleNode, time.Hour, 1), "n")
	if err != nil {
		t.Fatal(err)
	}
	c.advance()
	p := m.principal
	for renewals, want := range []bool{false, true} {
		der, _, err := c.Rotate(context.WithValue(t.Context(), principalKey{}, p), newRequest(t, "n"))
		c.sync()
		if err != nil || c.NodeHasCurrentCA(c.cache.View(), "n") != want {
			t.Fatalf("after renewal %d: %v, want rotated %v", renewals+1, err, want)
		}
		p = principalOf(t, der)
	}
	if err := c.caller(m); err != nil {
		t.Errorf("the session with the old certificate ends with %v", err)
	}
}

func TestTokenTakesOnlyTheNameOfANodeThatMissedARotation(t *testing.T) {
	c := newCluster(t)
	join := func(node string) error {
		_, err := c.join(token(t, c.Authority, identity.RoleNode, time.Hour, 1), node)
		c.register(node)
		return err
	}
	if err := join("away"); err != nil {
		t.Fatal(err)
	}
	c.advance()
	if late, away := join("late"), join("away"); late != nil || !errors.Is(away, ErrNodeExists) {
		t.Errorf("during the rotation, a new node gets %v, and a taken name %v", late, away)
	}
	c.advance()
	if late, away := join("late"), join("away"); !errors.Is(late, ErrNodeExists) || away != nil {
		t.Errorf("afterwards, a rotated node's name gets %v, and the absent node's %v", late, away)
	}
}

func TestTokensEndWithTheirCA(t *testing.T) {
	c := newCluster(t)
	old := token(t, c.Authority, identity.RoleViewer, time.Hour, 9)
	c.advance()
	fresh := token(t, c.Authority, identity.RoleViewer, time.Hour, 9)
	login := func(tok identity.Token) error {
		_, _, err := c.Login(t.Context(), tok.ID, tok.Secret, newRequest(t, "ada"))
		return err
	}
	if err := errors.Join(login(old), login(fresh)); err != nil {
		t.Errorf("during the rotation: %v", err)
	}
	c.advance()
	if old, fresh := login(old), login(fresh); !errors.Is(old, ErrTokenRevoked) || fresh != nil {
		t.Errorf("afterwards, the old token gets %v, and the new one %v", old, fresh)
	}
	if all, err := c.List(t.Context()); len(all) != 1 || all[0].ID != fresh.ID {
		t.Errorf("the list has %v, %v", all, err)
	}
}
