package coordinator

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/identity"
)

func (c *agingCluster) revokeUser(name string) {
	_, err := c.authority.RevokeUser(c.t.Context(), name)
	c.must(err)
}

func TestACredentialWarnsForThirtyDaysOrAThirdOfItsLife(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		for life, notice := range map[time.Duration]time.Duration{33 * day: 11 * day, 90 * day: 30 * day, year: 30 * day} {
			c.apiToken("short", 30*day)
			c.joinToken(identity.RoleNode, 30*day)
			c.apiToken("ci", life)
			time.Sleep(life - notice - time.Second)
			c.expect()
			time.Sleep(time.Second)
			c.expect("user ci expires on")
		}
	})
}

func TestAnExpiredCredentialStaysUntilItIsRevoked(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		c.login("ada")
		c.apiToken("ci", 0)
		token := c.joinToken(identity.RoleOutpost, year)
		time.Sleep(3 * year)
		c.login("bob") // it writes the users, and sweeps the tokens
		c.expect("ada expired on 2000-12-31", "ci expired on", token.ID)
		list, err := credentialService{users: c.users, tokens: c.authority}.ListUsers(c.t.Context(), nil)
		if err != nil || len(list.GetUsers()) != 3 {
			c.t.Errorf("got %v, %v, want ada, bob and ci", list, err)
		}
		c.revokeUser("ada")
		c.revokeUser("ci")
		c.must(c.authority.Revoke(c.t.Context(), token.ID))
		c.expect()
		time.Sleep(3 * year)
		c.login("bob")
		c.expect()
	})
}

func TestOnlyASuccessorReplacesAToken(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		c.apiToken("ci", year)
		c.apiToken("ci", 90*day)
		first := c.joinToken(identity.RoleOutpost, 90*day)
		c.joinToken(identity.RoleOutpost, year)
		time.Sleep(70 * day)
		c.apiToken("ci", time.Hour)
		c.apiToken("other", year)
		c.must(c.authority.Revoke(c.t.Context(), c.apiToken("ci", year).Principal().Token))
		c.joinToken(identity.RoleOutpost, 30*day)
		c.expect("user ci", first.ID)
		c.expect("user ci", `"muster token create --ephemeral --role outpost --ttl 90d --uses 1"`)
		c.apiToken("ci", year)
		c.joinToken(identity.RoleOutpost, year)
		c.expect()
	})
}

func TestARotationWarnsAfterAWeek(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		c.advanceRotation()
		c.expect()
		time.Sleep(week)
		c.expect("rotate finish")
		c.advanceRotation()
		c.expect()
	})
}

func TestAnAgentThatCannotSaveItsCertificateIsNamed(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		old := c.joinAgent(identity.RoleOutpost)
		for range 11 {
			c.expect()
			c.renewAgent(old)
			time.Sleep(time.Minute)
		}
		c.expect("outpost-1 fails to renew")
		if got := c.authority.Problems()[0].DetectionTime; got < 11*time.Minute {
			c.t.Errorf("a new leader would end the alert after %v", got)
		}
		time.Sleep(5 * time.Minute)
		c.expect()
	})
}

func TestACoordinatorThatCannotSaveItsClientConfigIsNamed(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		c.must(os.Remove(c.path(clientFile)))
		c.must(os.Mkdir(c.path(clientFile), 0o700))
		time.Sleep(60 * day)
		c.renewIfDue()
		c.expect("m1 can't renew")
		c.must(os.Remove(c.path(clientFile)))
		c.must(c.renewCredentials())
		c.expect()
	})
}

func TestAnExpiringCopyOfTheAdminsConfigIsNamed(t *testing.T) {
	inAgingCluster(t, func(c *agingCluster) {
		copyConfig := func() []*x509.Certificate {
			admin, err := c.authority.IssueUser(trust.AdminName, identity.RoleAdmin)
			c.must(err)
			return []*x509.Certificate{admin.Certificate}
		}
		intercept, _ := trust.Access(c.log, c.users)
		call := func(from string, chain []*x509.Certificate) {
			ctx := peer.NewContext(c.t.Context(), &peer.Peer{
				Addr: &net.TCPAddr{IP: net.ParseIP(from)}, LocalAddr: &net.TCPAddr{IP: net.ParseIP("10.0.0.1")},
				AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}},
			})
			method := &grpc.UnaryServerInfo{FullMethod: "/muster.v1.ClusterService/GetStatus"}
			_, err := intercept(ctx, "", method, func(_ context.Context, req any) (any, error) { return req, nil })
			c.must(err)
		}
		old := copyConfig()
		time.Sleep(340 * day)
		for _, from := range []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"} {
			call(from, old)
		}
		c.expect("10.0.0.2 expires", "10.0.0.3 expires")
		call("10.0.0.2", copyConfig())
		c.expect("10.0.0.3 expires")
		time.Sleep(week + day)
		call("10.0.0.4", old)
		c.expect("10.0.0.4 expires")
		c.revokeUser(trust.AdminName)
		c.expect()
	})
}
