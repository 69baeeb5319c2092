package agentapi

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/identity"
)

// endless is a connection on which every read and write succeeds at once.
type endless struct{ net.Conn }

func (endless) Read(p []byte) (int, error)  { return len(p), nil }
func (endless) Write(p []byte) (int, error) { return len(p), nil }

func trackedConn(ctx context.Context, h *Handshakes, p identity.Principal) *peerConn {
	conn := &peerConn{Conn: endless{}, principal: p}
	conn.ctx, conn.abort = context.WithCancel(ctx)
	h.track(conn)
	return conn
}

func outpostNamed(name string) identity.Principal {
	return identity.Principal{Kind: identity.KindNode, Name: name, Role: identity.RoleOutpost}
}

func TestConnectionsOfAnOutpostShareOneRate(t *testing.T) {
	for _, tc := range []struct {
		name      string
		perSecond int
		spend     func(*Handshakes, *peerConn)
	}{
		{"large reads", 128, func(_ *Handshakes, c *peerConn) { c.Read(make([]byte, 16<<10)) }},
		{"large writes", 256, func(_ *Handshakes, c *peerConn) { c.Write(make([]byte, 8<<10)) }},
		{"empty frames", 4096, func(_ *Handshakes, c *peerConn) { c.Read(make([]byte, 9)) }},
		{"calls", 16, func(h *Handshakes, c *peerConn) {
			h.ChargeCall(c.principal)
			c.Read(nil)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := NewHandshakes(&tls.Config{}, 0, nil)
			start := time.Now()
			var outposts sync.WaitGroup
			for _, name := range []string{"a", "b"} {
				outposts.Go(func() {
					for range 5 * tc.perSecond {
						tc.spend(h, trackedConn(t.Context(), h, outpostNamed(name)))
					}
				})
			}
			outposts.Wait()
			if took := time.Since(start); took < 4*time.Second || took > 5*time.Second {
				t.Errorf("%s: the budget of 5 s lasts for %v, with a burst of 1 s", tc.name, took)
			}
		})
	}
}

func TestOnlySurplusAndRevokedConnectionsAreClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHandshakes(&tls.Config{}, 0, func(p identity.Principal) error {
			if p.Series == 1 {
				return identity.ErrRevoked
			}
			return nil
		})
		go h.Sweep(t.Context())
		ctx, closeAll := context.WithCancel(t.Context())
		wantClosed := map[*peerConn]bool{}
		for i := range 20 {
			wantClosed[trackedConn(ctx, h, outpostNamed("o"))] = i < 20-maxOutpostConns
			for _, kind := range []identity.Kind{identity.KindNode, identity.KindUser} {
				wantClosed[trackedConn(ctx, h, identity.Principal{Kind: kind, Name: "n", Series: int64(i % 3)})] = i%3 == 1
			}
		}
		time.Sleep(5 * time.Second)
		for conn, want := range wantClosed {
			if conn.closed() != want {
				t.Errorf("%#v: closed is %v", conn.principal, !want)
			}
		}
		closeAll()
		time.Sleep(sweepPause)
		h.mu.Lock()
		defer h.mu.Unlock()
		if len(h.accounts) > 0 {
			t.Errorf("%d accounts outlive their connections", len(h.accounts))
		}
	})
}
