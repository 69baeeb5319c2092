package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// contactRetry is the pause between two attempts to reach a coordinator.
const contactRetry = time.Second

// contact is the answer of a coordinator.
type contact struct {
	address string
	// chain has the coordinator's certificate, and then its CAs. It is not verified.
	chain []*x509.Certificate
	// time is the coordinator's time, if it has sent one.
	time time.Time
	// seenAt is the address from which it got the request. Version 0.1.0 sends none.
	seenAt netip.Addr
}

// awaitCoordinator repeats findCoordinator until the timeout, unless its problem is permanent. The
// coordinator that answers becomes the first in m.Join, because the servers try them in turn.
func (m *machine) awaitCoordinator(ctx context.Context) *problem {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	var last *problem
	for {
		p := m.findCoordinator(ctx, m.Join)
		switch {
		case p == nil:
			i := slices.Index(m.Join, m.contact.address)
			m.Join = slices.Concat(m.Join[i:], m.Join[:i])
			return nil
		case p.permanent:
			return p
		case ctx.Err() != nil:
			return cmp.Or(last, p) // the timeout may have hidden the cause of this attempt
		case last == nil:
			fmt.Fprintf(m.Stderr, "waiting up to %v for a coordinator: %s\n", m.Timeout, p.cause)
		}
		last = p
		if !wake.Sleep(ctx, contactRetry) {
			return last
		}
	}
}

// findCoordinator calls all addresses at once, and sets m.contact to the first answer from the
// right cluster. It needs at least one address. A silent address takes long to fail, so the others
// are retried during that time.
func (m *machine) findCoordinator(ctx context.Context, addresses []string) *problem {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	problems := make([]*problem, len(addresses))
	answers := make(chan contact, len(addresses))
	call := func(address string) *problem {
		answer, p := callCoordinator(ctx, address)
		if p == nil {
			p = m.checkContact(answer)
		}
		if p == nil {
			answers <- answer
			cancel()
		}
		return p
	}
	var calls sync.WaitGroup
	var tried atomic.Int32
	for i, address := range addresses {
		calls.Go(func() {
			problems[i] = call(address)
			if int(tried.Add(1)) == len(addresses) {
				cancel()
			}
			for {
				if !wake.Sleep(ctx, contactRetry) || call(address) == nil {
					return
				}
			}
		})
	}
	calls.Wait()
	if len(answers) > 0 {
		m.contact = <-answers
		return nil
	}
	var causes []string
	for _, p := range problems {
		if p.permanent {
			return p
		}
		causes = append(causes, p.cause)
	}
	return fails(problems[0].remedy, "%s", strings.Join(causes, "; "))
}

// IsHostPort reports whether an address is HOST:PORT or :PORT. PORT is a number up to 65535, or the
// name of a TCP service.
func IsHostPort(address string) bool {
	_, port, err := net.SplitHostPort(address)
	if err != nil || port == "" {
		return false
	}
	_, err = net.LookupPort("tcp", port)
	return err == nil
}

// checkHostPort fails unless the address is HOST:PORT.
func checkHostPort(address string) *problem {
	if containsToken(address) {
		return fails("pass it with --token", "a token is not HOST:PORT")
	}
	if !IsHostPort(address) {
		return fails("add the port, which is 7700 by default", "%q is not HOST:PORT", address)
	}
	return nil
}

func getTime(ctx context.Context, address string, cfg *tls.Config) (*musterv1.GetTimeResponse, error) {
	resp := &musterv1.GetTimeResponse{}
	err := locator.Join(ctx, address, cfg, musterv1.CoordinatorService_GetTime_FullMethodName, &musterv1.GetTimeRequest{}, resp)
	return resp, err
}

// callCoordinator checks that a coordinator answers at the address.
// It does not verify the coordinator's certificate, because the verification would fail if the
// local clock is wrong.
// Skipping the verification is safe, because the request contains no secret.
func callCoordinator(ctx context.Context, address string) (contact, *problem) {
	if p := checkHostPort(address); p != nil {
		return contact{}, p
	}
	chains := make(chan []*x509.Certificate, 1)
	resp, err := getTime(ctx, address, &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		select {
		case chains <- s.PeerCertificates:
		default:
		}
		return nil
	}})
	// The error Unimplemented comes from a gRPC server that lacks the method GetTime, so that
	// server is reachable. The code below finds out whether the server is muster.
	answered := err == nil || status.Code(err) == codes.Unimplemented
	if len(chains) == 0 || !answered {
		return contact{}, fails(`check the address, "systemctl status muster-coordinator" on that machine, and the firewalls on the way; `+
			`if "muster init" has chosen the wrong address, repeat it with --reconfigure and --advertise`,
			"cannot reach %s: %s", address, apicall.TransportCause(status.Convert(err).Message()))
	}
	answer := contact{address: address, chain: <-chains}
	if _, err := identity.FromCertificate(answer.chain[0]); err != nil {
		return contact{}, fails("use the address of a coordinator's API", "the server at %s is not muster", address)
	}
	answer.seenAt, _ = netip.ParseAddr(resp.GetCallerIp())
	if resp.GetTime() != nil {
		answer.time = resp.GetTime().AsTime()
	}
	return answer, nil
}

// checkContact fails permanently if the coordinator is of another cluster than the machine or the
// token.
func (m *machine) checkContact(c contact) *problem {
	p := m.checkCluster(c.address, c.chain[len(c.chain)-1])
	if p == nil && m.hasForeignToken(c.chain[1:]) {
		p = fails(`create a token with "muster token create" in that cluster`, "the token is not from the CA of %s", c.address)
	}
	if p != nil {
		p.permanent = true
	}
	return p
}

// hasForeignToken reports whether the token does not fit the cluster with these CAs. A token that
// is not needed may be from before a rotation. So it counts only if the cluster has its first CA.
func (m *machine) hasForeignToken(cas []*x509.Certificate) bool {
	token, err := identity.ParseToken(m.Token)
	return err == nil && !slices.ContainsFunc(cas, func(ca *x509.Certificate) bool {
		mayBeOlder := m.tokenOptional && identity.CAHash(ca) != identity.ClusterHash(ca)
		return mayBeOlder || identity.CAHash(ca) == token.CAHash
	})
}

// checkCluster fails if a server on this machine has already joined a cluster other than the one
// with this CA. Such a server would ignore the token, and stay in its old cluster.
func (m *machine) checkCluster(address string, ca *x509.Certificate) *problem {
	var dirs []string
	for _, server := range []string{agent, coordinator} {
		own, err := identity.Load(m.dataFile(server, "identity.pem"))
		if err == nil && m.joined(server) && identity.ClusterHash(own.CA) != identity.ClusterHash(ca) {
			dirs = append(dirs, m.settings[server]["data-dir"])
		}
	}
	if len(dirs) == 0 {
		return nil
	}
	return fails(`run "muster reset", and `+datadir.MoveAway(strings.Join(dirs, " and ")),
		"this machine belongs to another cluster than %s", address)
}
