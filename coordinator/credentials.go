package coordinator

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/wake"
)

// identityFile is the file in the data directory with the coordinator's key and certificate. caFile
// is the file with the CA. The embedded etcd reads both files.
const identityFile, caFile = "identity.pem", "ca.pem"

// clientFile is the admin's client config in the data directory.
const clientFile = "client.yaml"

// errOtherCA means that etcd was started with a CA from the data directory, but the store contains
// a different one. This happens if the store is older than the coordinator's files. Run then
// restarts the coordinator once, with the store's CA.
var errOtherCA = errors.New("the store has another CA than the one with which etcd was started")

// loadCredentials reads the keys in the data directory. The embedded etcd needs a certificate
// before it starts, but the cluster's CA is stored in etcd. A new coordinator therefore first
// creates a CA of its own. If the store already has a CA, or the coordinator joins a cluster, that
// CA replaces the new one.
func (r *run) loadCredentials() (err error) {
	if r.secretKey, err = trust.FindSecretKey(r.dir.Path()); err != nil {
		return err
	}
	if r.directory, err = directoryID(r.dir.Path()); err != nil {
		return err
	}
	if r.authority, err = trust.New(nil); err != nil {
		return err
	}
	credentials, err := identity.Load(r.path(identityFile))
	if err != nil && !r.known.several() {
		credentials, err = r.authority.IssueCoordinator(r.cfg.Name, nil)
	}
	if err != nil {
		return &RepairError{err, "copy " + identityFile + " from another coordinator"}
	}
	return r.setCredentials(credentials)
}

// setCredentials saves the credentials with which the store and the servers start.
func (r *run) setCredentials(c *identity.Credentials) error {
	r.credentials = c
	r.certificate.Set(c.TLS())
	return errors.Join(atomicfile.Write(r.path(caFile), identity.EncodePEM(c.Roots()...), 0o600), c.Save(r.path(identityFile)))
}

// loadAuthority loads the cluster's CA, and issues a new certificate for this coordinator. It reads
// the local copy of the store, and must not wait for a quorum. After a long downtime, the old
// certificate may have expired. The other coordinators refuse an expired certificate, so a quorum
// can form only after the new one is issued.
func (r *run) loadAuthority() error {
	local, err := r.db.Local(r.starting)
	if err != nil {
		return err
	}
	// Check the format of the store itself, although the data directory's format is already
	// checked. The store may have been copied into the directory, or created by another
	// coordinator.
	if err := trust.CheckFormat(r.starting, local); err != nil {
		return err
	}
	own := r.authority.CA()
	if err := r.authority.Load(r.starting, local, netmode.Create(r.cfg.PodNetwork.Mode)); err != nil {
		return err
	}
	// While the embedded etcd still replays its log, the local store may return an old CA that has
	// since been replaced. The other coordinators would refuse a certificate from that CA, so wait
	// until the local store has caught up.
	for r.several && r.cfg.Etcd == nil && r.authority.Behind(r.credentials) {
		if !wake.Sleep(r.starting, joinRetry) {
			return r.starting.Err()
		}
		if err := r.authority.Load(r.starting, local); err != nil {
			return err
		}
	}
	if own.Equal(r.authority.CA()) {
		r.log.Info("created a new cluster: to join an existing one instead, pass --join", "cluster", r.authority.ClusterID())
	}
	if err := r.users.Load(r.starting, local); err != nil {
		return err
	}
	r.authority.Follow(r.users)
	issued, err := r.issueCertificate(r.authority)
	switch {
	case err != nil || slices.EqualFunc(issued.Roots(), r.credentials.Roots(), (*x509.Certificate).Equal):
		return err
	case r.cfg.Etcd == nil || r.several:
		return errOtherCA
	}
	return r.setCredentials(issued)
}

func (r *run) issueCertificate(by *trust.Authority) (*identity.Credentials, error) {
	issued, err := by.IssueCoordinator(r.cfg.Name, []string{r.host})
	if err != nil {
		return nil, err
	}
	r.certificate.Set(issued.TLS())
	return issued, issued.Save(r.path(identityFile))
}

// renewCredentials replaces the coordinator's certificate. It also renews client.yaml, because a
// coordinator may run for years.
func (r *run) renewCredentials() error {
	_, err := r.issueCertificate(r.authority)
	err = errors.Join(err, r.writeClientConfig(r.peers.Addresses()))
	r.renewalError.Store(&err)
	return err
}

func (r *run) serverTLS() *tls.Config {
	return identity.ServerTLS(&r.certificate, r.credentials.Roots()...)
}

// rotateCertificate calls the callback renew after two thirds of the certificate's lifetime. It
// also calls renew if the clock was set back so far that the certificate is not valid yet.
func rotateCertificate(ctx context.Context, h *identity.Holder, log *slog.Logger, renew func() error) error {
	failed := false
	for {
		// Check once a minute, because one long timer would miss clock changes and system suspends.
		if !wake.Sleep(ctx, time.Minute) {
			return nil
		}
		if now, cert := time.Now(), h.Get(); failed || now.Before(cert.Leaf.NotBefore) || !now.Before(identity.RenewAt(cert)) {
			err := renew()
			failed = err != nil
			if failed {
				log.Warn("cannot renew the certificate", "err", err)
			}
		}
	}
}

// writeClientConfig writes client.yaml, which has an admin's credentials and the addresses of all
// coordinators.
func (r *run) writeClientConfig(coordinators []string) error {
	admin, err := r.authority.IssueUser(trust.AdminName, identity.RoleAdmin)
	if err != nil {
		return err
	}
	ca, cert, key, err := admin.PEM()
	if err != nil {
		return err
	}
	context := clientconfig.Context{Name: "muster", Server: r.addresses.Listen, CA: string(ca), Certificate: string(cert), Key: string(key)}
	if len(coordinators) > 1 {
		context.Coordinators = coordinators
	}
	return (&clientconfig.Config{CurrentContext: context.Name, Contexts: []clientconfig.Context{context}}).Save(r.path(clientFile))
}

// tokenAdapter implements api.Tokens by converting between the types of package trust and proto
// messages.
type tokenAdapter struct {
	*trust.Authority
	cache *store.Cache
	users *trust.Users
}

func (t tokenAdapter) Create(
	ctx context.Context, role musterv1.Role, ttl time.Duration, uses int, labels map[string]string, ephemeral bool,
) (string, error) {
	return t.Authority.Create(ctx, identity.Role(wire.Text(role)), ttl, uses, labels, ephemeral)
}

func (t tokenAdapter) List(ctx context.Context) ([]*musterv1.Token, error) {
	all, err := t.Authority.List(ctx)
	if err != nil {
		return nil, err
	}
	var out []*musterv1.Token
	for _, k := range all {
		token := &musterv1.Token{
			Id: k.ID, Name: k.Name, ExpireTime: timestamppb.New(k.ExpireTime), UsesLeft: int32(k.UsesLeft),
			Role: wire.Enum[musterv1.Role](k.Role), Labels: k.Labels, Ephemeral: k.Ephemeral,
		}
		if !k.CreateTime.IsZero() {
			token.CreateTime = timestamppb.New(k.CreateTime)
		}
		out = append(out, token)
	}
	return out, nil
}

// Revoke returns when this coordinator refuses the token. It checks API tokens in its cache, which
// is a moment behind the store.
func (t tokenAdapter) Revoke(ctx context.Context, id string) error {
	if err := t.Authority.Revoke(ctx, id); err != nil {
		return err
	}
	isRefused := func(*store.View) bool {
		_, err := t.users.APIToken(id)
		return err != nil
	}
	if !t.cache.WaitUntil(ctx, isRefused) {
		return ctx.Err()
	}
	return nil
}
