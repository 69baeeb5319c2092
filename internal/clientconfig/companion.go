package clientconfig

import (
	"context"
	"crypto/tls"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/internal/wake"
)

// WithoutCertificate returns a second connection to the cluster, which has neither the certificate
// nor the token of c. Such a connection may not ask for the leader. So it goes to the coordinator
// that c has chosen, and moves when c moves. It also uses the CA that c has read last. The caller
// must close the connection.
func (c *Connection) WithoutCertificate() (*grpc.ClientConn, error) {
	renewable := c.switcher.creds.renewable
	conf := renewable.tls()
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }
	creds := &observedTLS{TransportCredentials: credentials.NewTLS(conf), renewable: renewable, anonymous: true}
	return newConn(c.server, &companion{of: c.switcher, creds: creds}, creds, c.opts)
}

// companion is a gRPC resolver that repeats the choices of a switcher for another connection.
type companion struct {
	of    *switcher
	creds *observedTLS

	stop    context.CancelFunc
	running sync.WaitGroup
}

func (*companion) Scheme() string { return scheme }

// Build implements resolver.Builder. gRPC calls it when the first RPC starts.
func (c *companion) Build(_ resolver.Target, to resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	var ctx context.Context
	ctx, c.stop = context.WithCancel(context.Background())
	c.running.Go(func() {
		// The switcher does not run until its own connection is used.
		c.of.conn.Connect()
		for {
			choice := c.of.choice.Load()
			if len(choice.addresses) > 0 {
				moveTo(choice.addresses, to, c.creds)
			}
			if !wake.Wait(ctx, choice.replaced) {
				return
			}
		}
	})
	return c, nil
}

func (*companion) ResolveNow(resolver.ResolveNowOptions) {}

func (c *companion) Close() {
	c.stop()
	c.running.Wait()
}
