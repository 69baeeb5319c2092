package pool

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// probeInterval is the pause between two probes of a connection. The pool leaves a silent
	// member within overtakingProbes+1 intervals. That must be under 1 s, or the coordinator's term
	// may end.
	probeInterval = 200 * time.Millisecond
	// spareTimeout limits a probe of a connection that is not in use.
	spareTimeout = 2 * time.Second
	// redialAfter is how long an unused connection may fail before it is replaced. Behind a load
	// balancer, the new one may reach another member. It is also the least time between two dials.
	redialAfter = time.Second
)

// link is one connection to an endpoint, and its replacements.
type link struct {
	index    int
	endpoint string

	health
	name    string
	client  *clientv3.Client
	version string
	// header is from the last probe that passed.
	header *etcdserverpb.ResponseHeader
	// minRevision is the revision that etcd had reached before the running probe began.
	minRevision int64
}

// maintain keeps a link connected and probed until ctx is canceled.
func (p *Pool) maintain(ctx context.Context, l *link) {
	for ctx.Err() == nil {
		next := time.Now().Add(redialAfter)
		p.begin(l)
		if err := p.connectAndProbe(ctx, l); err != nil {
			p.finish(l, nil, explain(err))
		}
		wake.Sleep(ctx, time.Until(next))
	}
}

// connectAndProbe returns an error if it can't connect. Otherwise it returns nil, when the
// connection is no longer useful.
func (p *Pool) connectAndProbe(ctx context.Context, l *link) error {
	cfg, name := p.clientConfig(ctx, l)
	p.mu.Lock()
	l.name = name
	p.mu.Unlock()
	client, err := clientv3.New(cfg) // authenticates if a user is set
	if err != nil {
		return err
	}
	defer client.Close()
	version, err := p.version(ctx, client)
	if err != nil {
		return err
	}
	if version != "" {
		p.cfg.OnVersion(name, version)
	}
	p.mu.Lock()
	l.client, l.version = client, version
	p.mu.Unlock()

	responded := time.Now()
	for {
		header, err := p.probe(ctx, l)
		p.finish(l, header, explain(err))
		if err == nil {
			responded = time.Now()
		} else if time.Since(responded) >= redialAfter && !p.uses(l) {
			return nil
		}
		if !wake.Sleep(ctx, probeInterval) {
			return nil
		}
		p.begin(l)
	}
}

// version returns "" if the user may not read the member's status.
func (p *Pool) version(ctx context.Context, client *clientv3.Client) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Client.DialTimeout)
	defer cancel()
	resp, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		return "", err
	}
	return resp.GetVersion(), nil
}

// probe makes one linearizable read. It avoids Client.Get, which hides failures: that method waits
// for a connection, and repeats the request.
func (p *Pool) probe(ctx context.Context, l *link) (*etcdserverpb.ResponseHeader, error) {
	timeout := spareTimeout
	if p.uses(l) {
		timeout = p.cfg.Client.DialTimeout
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), timeout)
	defer cancel()
	request := &etcdserverpb.RangeRequest{Key: []byte(p.cfg.Key), CountOnly: true}
	resp, err := etcdserverpb.NewKVClient(l.client.ActiveConnection()).Range(ctx, request)
	return resp.GetHeader(), err
}

// explain converts an error of gRPC or etcd to a cause for users.
func explain(err error) error {
	err = rpctypes.Error(err)
	switch {
	case errors.Is(err, context.DeadlineExceeded), status.Code(err) == codes.DeadlineExceeded:
		return errSilent
	case errors.Is(err, rpctypes.ErrNoLeader):
		return errors.New("it has no leader")
	case status.Code(err) == codes.Unavailable:
		return fmt.Errorf("%.300s", status.Convert(err).Message())
	}
	return err
}

// clientConfig returns the configuration and the name of a link's next connection. If the only
// endpoint has several addresses, each link dials a different one. TLS still verifies the host
// name.
func (p *Pool) clientConfig(ctx context.Context, l *link) (cfg clientv3.Config, name string) {
	cfg = p.cfg.Client
	cfg.Context = ctx
	cfg.Endpoints = []string{l.endpoint}
	u, err := url.Parse(l.endpoint)
	if err != nil || len(p.cfg.Client.Endpoints) > 1 {
		return cfg, l.endpoint
	}
	lookup, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
	defer cancel()
	all, _ := p.cfg.Lookup(lookup, "ip", u.Hostname()) // gRPC reports a name that fails
	own := share(all, l.index)
	if len(own) == len(all) {
		return cfg, l.endpoint
	}
	dial := func(ctx context.Context, _ string) (conn net.Conn, err error) {
		dialer := net.Dialer{Timeout: spareTimeout}
		for _, address := range own {
			conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(address.String(), u.Port()))
			if err == nil {
				break
			}
		}
		return conn, err
	}
	cfg.DialOptions = append(slices.Clip(cfg.DialOptions), grpc.WithContextDialer(dial))
	return cfg, fmt.Sprintf("%s (%s)", l.endpoint, own[0])
}

// share returns the addresses for the link with the given index. It takes one of each IP version,
// because a member may listen on only one of them.
func share(all []netip.Addr, index int) (own []netip.Addr) {
	var v4, v6 []netip.Addr
	for _, address := range all {
		if plain := address.Unmap(); plain.Is4() {
			v4 = append(v4, plain)
		} else {
			v6 = append(v6, plain)
		}
	}
	for _, family := range [][]netip.Addr{v4, v6} {
		if len(family) > 0 {
			slices.SortFunc(family, netip.Addr.Compare)
			own = append(own, family[index%len(family)])
		}
	}
	return own
}
