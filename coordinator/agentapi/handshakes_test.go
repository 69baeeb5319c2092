package agentapi

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/identity"
)

const testMaxWait = 2 * time.Second

// busyHandshakes returns a server and a node's credentials. The server is at its limit of
// concurrent handshakes for new agents, until the test calls release().
func busyHandshakes(t *testing.T) (server *Handshakes, node *identity.Credentials, release func()) {
	t.Helper()
	authority, err := trust.New(nil)
	if err == nil {
		err = authority.Load(t.Context(), memory.New())
	}
	if err != nil {
		t.Fatal(err)
	}
	creds, err := authority.IssueCoordinator("coordinator", []string{"127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	holder := &identity.Holder{}
	holder.Set(creds.TLS())
	server = NewHandshakes(identity.ServerTLS(holder, authority.CA()), testMaxWait, func(identity.Principal) error { return nil })
	t.Cleanup(func() { server.unauth.Close() })
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := identity.Request(key, "n1")
	if err != nil {
		t.Fatal(err)
	}
	text, err := authority.Create(t.Context(), identity.RoleNode, 0, 0, nil, false)
	if err != nil {
		t.Fatal(err)
	}
	token, err := identity.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	cert, _, err := authority.Join(t.Context(), token.ID, token.Secret, "n1", identity.RoleNode, csr)
	if err != nil {
		t.Fatal(err)
	}
	if node, err = identity.NewCredentials(key, cert, authority.CA().Raw); err != nil {
		t.Fatal(err)
	}
	var all []func()
	for range maxHandshakes {
		l, err := server.unknownSlots.acquire(t.Context(), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, l)
	}
	return server, node, func() {
		for _, l := range all {
			l()
		}
	}
}

// dial starts a client handshake. The channel receives its result.
func (h *Handshakes) dial(t *testing.T, client *tls.Config) <-chan error {
	client.NextProtos = []string{"h2"}
	done := make(chan error, 1)
	ours, theirs := net.Pipe()
	t.Cleanup(func() {
		ours.Close()
		theirs.Close()
	})
	go func() { done <- tls.Client(theirs, client).HandshakeContext(t.Context()) }()
	go h.ServerHandshake(ours)
	return done
}

func TestOnlyAgentsQueueForHandshakes(t *testing.T) {
	server, node, release := busyHandshakes(t)
	agent := server.dial(t, identity.AgentTLS(nil, node.CA))
	if err := <-server.dial(t, identity.ClientTLS(nil, node.CA)); err != nil {
		t.Errorf("a client that is not an agent: %v", err)
	}
	select {
	case err := <-agent:
		t.Errorf("an agent did not wait for a slot: %v", err)
	case <-time.After(50 * time.Millisecond):
	}
	release()
	if err := <-agent; err != nil {
		t.Errorf("the agent: %v", err)
	}
	for end := time.Now().Add(10 * time.Second); len(server.unknownSlots) > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d slots are still in use", len(server.unknownSlots))
		}
	}
}

// checkDuration checks how long a client's handshake takes. Call it inside synctest.Test.
func (h *Handshakes) checkDuration(t *testing.T, who string, client *tls.Config, want time.Duration) {
	t.Helper()
	begun := time.Now()
	err := <-h.dial(t, client)
	if took := time.Since(begun); err != nil || took != want {
		t.Errorf("%s: handshake took %v, error %v; want %v", who, took, err, want)
	}
	synctest.Wait()
}

func agentTLS(ca *x509.Certificate, cert *tls.Certificate) *tls.Config {
	holder := &identity.Holder{}
	holder.Set(cert)
	return identity.AgentTLS(holder, ca)
}

func TestFakeAgentsDelayUnknownAgentsBrieflyAndKnownAgentsNever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, node, release := busyHandshakes(t)
		defer release()
		agent := agentTLS(node.CA, node.TLS())
		server.checkDuration(t, "a new agent", agent, testMaxWait)
		server.checkDuration(t, "its second connection", agent, 0)
		server.checkDuration(t, "its third connection", agent, 0)
	})
}

func TestUnauthenticatedPeerCannotPassAsKnownAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, node, release := busyHandshakes(t)
		defer release()
		defer server.Stop()
		agent := agentTLS(node.CA, node.TLS())
		server.checkDuration(t, "the agent", agent, testMaxWait)
		impostor := func(name string) *tls.Config {
			c := identity.AgentTLS(nil, node.CA)
			c.ServerName = name
			return c
		}

		// An attacker can get the certificate from the agent's HTTPS port, but not the private key.
		public := *node.TLS()
		var err error
		if public.PrivateKey, err = identity.NewKey(); err != nil {
			t.Fatal(err)
		}
		server.checkDuration(t, "an impostor with the certificate", impostor(agentTLS(node.CA, &public).ServerName), testMaxWait)

		// An attacker can intercept the SNI name, because it is sent in plain text.
		server.checkDuration(t, "the first use of an intercepted name", impostor(agent.ServerName), 0)
		server.checkDuration(t, "the second use", impostor(agent.ServerName), testMaxWait)
	})
}

func TestWaitingPeersDoNotExhaustMemoryForKnownAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, node, release := busyHandshakes(t)
		defer release()
		defer server.Stop()
		agent := agentTLS(node.CA, node.TLS())
		server.checkDuration(t, "a new agent", agent, testMaxWait)

		const room = 10
		server.limit.Total = room * waitingCost
		var waiting atomic.Int32
		for range 3 * room {
			ours, theirs := net.Pipe()
			defer theirs.Close()
			waiting.Add(1)
			go func() {
				defer waiting.Add(-1)
				_, _, _ = server.ServerHandshake(ours)
			}()
			_, _ = theirs.Write([]byte(identity.AgentServerName))
			synctest.Wait()
		}
		if n := waiting.Load(); n > room {
			t.Errorf("%d connections wait, want at most %d", n, room)
		}
		server.checkDuration(t, "the known agent", agent, 0)
	})
}

// sentConn is a connection whose peer sends some bytes, and then neither sends nor reads.
type sentConn struct {
	net.Conn
	unread []byte
}

func (c *sentConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// countedHandshakes counts the TLS handshakes that begin.
type countedHandshakes struct {
	credentials.TransportCredentials
	count atomic.Int32
}

func (c *countedHandshakes) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c.count.Add(1)
	return c.TransportCredentials.ServerHandshake(conn)
}

func TestAFloodGetsFewHandshakesAndDelaysNoKnownAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, node, release := busyHandshakes(t)
		release()
		defer time.Sleep(time.Second) // the last turn must end inside the bubble
		defer server.Stop()
		agent := agentTLS(node.CA, node.TLS())
		server.checkDuration(t, "a new agent", agent, 0)

		const room = 10
		server.limit.Total = room * (waitingCost + handshakeCost + 1)
		counted := &countedHandshakes{TransportCredentials: server.TransportCredentials}
		server.TransportCredentials = counted
		for range 100 {
			ours, _ := net.Pipe()
			go server.ServerHandshake(&sentConn{ours, []byte{22}}) // the first byte of a ClientHello
			time.Sleep(time.Millisecond)
		}
		if got, want := counted.count.Load(), int32(room+100/10); got > want {
			t.Errorf("%d handshakes began in 100 ms, want at most %d", got, want)
		}
		server.checkDuration(t, "the known agent", agent, 0)
	})
}

func TestNewAgentStaysInTheQueueWhileOtherNodesGetThrough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, node, release := busyHandshakes(t)
		defer release()
		time.AfterFunc(testMaxWait/2, func() { server.completed.Add(maxHandshakes) })
		server.checkDuration(t, "a new agent", agentTLS(node.CA, node.TLS()), 2*testMaxWait)
	})
}
