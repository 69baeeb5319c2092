package coordinator

import (
	"context"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

// issueCertificate loads or creates the cluster's CA and issues the coordinator's server certificate.
func (r *run) issueCertificate() (err error) {
	if r.authority, err = trust.Open(r.starting, r.store, nil); err != nil {
		return err
	}
	issued, err := r.authority.IssueCoordinator(r.cfg.Name, []string{r.host})
	if err != nil {
		return err
	}
	r.certificate.Set(issued.TLS())
	return nil
}

func (r *run) serverTLS() *tls.Config { return identity.ServerTLS(r.authority.CA(), &r.certificate) }

// rotateCertificate renews the server certificate after two thirds of its lifetime. It also renews the certificate if the clock
// was set back so far that the certificate is not valid yet.
func rotateCertificate(ctx context.Context, a *trust.Authority, name, host string, h *identity.Holder) error {
	for wake.Sleep(ctx, time.Minute) { // poll, because one long timer would miss clock changes and system suspends
		now, cert := time.Now(), h.Get()
		if !now.Before(cert.Leaf.NotBefore) && now.Before(identity.RenewAt(cert)) {
			continue
		}
		fresh, err := a.IssueCoordinator(name, []string{host})
		if err != nil {
			return fmt.Errorf("rotate the certificate: %w", err)
		}
		h.Set(fresh.TLS())
	}
	return nil
}

// writeClientFiles writes two files to the data directory: client.yaml with the admin's credentials, and addresses.json.
func (r *run) writeClientFiles() error {
	admin, err := r.authority.IssueUser("admin", identity.RoleAdmin)
	if err != nil {
		return err
	}
	ca, cert, key, err := admin.PEM()
	if err != nil {
		return err
	}
	cfg := &clientconfig.Config{}
	cfg.Set(clientconfig.Context{Name: "muster", Server: r.addresses.Listen, CA: string(ca), Certificate: string(cert), Key: string(key)})
	cfg.CurrentContext = "muster"
	if err := cfg.Save(filepath.Join(r.dir.Path(), "client.yaml")); err != nil {
		return err
	}
	return r.dir.WriteAddresses(r.addresses)
}

// tokenAdapter implements api.Tokens by converting between the types of package trust and proto messages.
type tokenAdapter struct{ *trust.Authority }

func (t tokenAdapter) Create(ctx context.Context, role musterv1.Role, ttl time.Duration, uses int) (string, error) {
	return t.Authority.Create(ctx, identity.Role(wire.Text(role)), ttl, uses)
}

func (t tokenAdapter) List(ctx context.Context) ([]*musterv1.Token, error) {
	all, err := t.Authority.List(ctx)
	if err != nil {
		return nil, err
	}
	var out []*musterv1.Token
	for _, k := range all {
		out = append(out, &musterv1.Token{
			Id: k.ID, ExpireTime: timestamppb.New(k.ExpireTime), CreateTime: timestamppb.New(k.CreateTime), UsesLeft: int32(k.UsesLeft),
			Role: wire.Enum[musterv1.Role](k.Role),
		})
	}
	return out, nil
}
