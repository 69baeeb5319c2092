package object

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// IssueContext returns a copy of c.Target, with a new key and a certificate for the given role. The
// client must be an admin.
func (c *Client) IssueContext(ctx context.Context, role, user string) (clientconfig.Context, error) {
	target := c.Target
	n := wire.Enum[musterv1.Role](strings.ToLower(role))
	if !identity.Role(strings.ToLower(role)).ForUsers() {
		return target, validation.BadSettingf("--role %s: want viewer, responder, editor or admin", role)
	}
	key, err := identity.NewKey()
	if err != nil {
		return target, err
	}
	csr, err := identity.Request(key, user)
	if err != nil {
		return target, err
	}
	r, err := c.Cluster.CreateToken(ctx, &musterv1.CreateTokenRequest{Role: n, Ttl: durationpb.New(time.Minute), Uses: 1})
	if err != nil {
		return target, err
	}
	token, err := identity.ParseToken(r.GetToken())
	if err != nil {
		return target, err
	}
	login, err := c.Cluster.Login(ctx, &musterv1.LoginRequest{TokenId: token.ID, Secret: token.Secret, Csr: csr})
	if err != nil {
		return target, err
	}
	creds, err := identity.NewCredentials(key, login.GetCertificate(), login.GetCa())
	if err != nil {
		return target, err
	}
	ca, cert, private, err := creds.PEM()
	target.CA, target.Certificate, target.Key = string(ca), string(cert), string(private)
	return target, err
}
