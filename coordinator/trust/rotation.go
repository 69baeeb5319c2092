package trust

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
)

// ErrRotationBlocked means that a rotation of the CA can't start or finish yet.
var ErrRotationBlocked = errors.New("the rotation can't proceed")

// Step returns how often a CA rotation has started, plus how often one has finished. The result is
// odd while a rotation is under way.
func (a *Authority) Step() int { return a.step }

// Rotating reports whether a rotation has started and not finished.
func (a *Authority) Rotating() bool { return a.previous != nil }

// generation returns the number of the current CA. The first CA is 0, and each rotation adds 1. New
// certificates carry this number in identity.Principal.CA.
func (a *Authority) generation() int { return (a.step + 1) / 2 }

// Behind reports whether this Authority has missed the start or the end of a CA rotation. It
// detects this from c, the credentials of a coordinator, which may come from a later step of the
// rotation.
func (a *Authority) Behind(c *identity.Credentials) bool {
	ca := c.Principal().CA
	missedStart := a.generation() < ca
	missedEnd := a.generation() == ca && a.Rotating() && c.Previous == nil
	return missedStart || missedEnd
}

// Stored returns an Authority with the keys that are stored in the view. If the keys have not
// changed, it returns the receiver. An Authority never changes its keys, so a coordinator must
// restart to use new keys.
func (a *Authority) Stored(v *store.View) (*Authority, error) {
	rec := v.Lookup(caKey)
	if rec == nil || rec.Revision <= a.revision {
		return a, nil
	}
	b := *a
	return &b, b.load(*rec)
}

// RestartsLast returns the ID of the coordinator that should restart last. All coordinators must
// restart after each step of a CA rotation, to load the new keys. The ID is the argument of the
// last call of Advance.
func (a *Authority) RestartsLast() string { return a.restartsLast }

// Advance stores the next step of a CA rotation: it starts a rotation, or finishes the rotation
// that is under way. The coordinators apply the step by restarting, and restartsLast is the ID of
// the coordinator that should restart last. Advance returns the revision of the write, and does not
// change the receiver.
func (a *Authority) Advance(ctx context.Context, restartsLast string) (revision int64, err error) {
	b := *a
	b.step = a.step + 1
	b.restartsLast = restartsLast
	if a.Rotating() {
		b.bridge = nil
		b.previous = nil
		b.gossip = a.nextGossip
		b.nextGossip = nil
		return b.save(ctx)
	}
	if a.ca.MaxPathLenZero {
		return 0, fmt.Errorf("%w: the CA's certificate does not allow it to sign a successor", ErrRotationBlocked)
	}
	// The new CA's subject contains the cluster's ID, which must not change. The subject must also
	// differ from the old one. Otherwise the bridge, which is the new CA's certificate signed by
	// the old CA, would look self-signed.
	err = b.createCA(pkix.Name{
		CommonName: fmt.Sprint(caName, " ", b.generation()+1), OrganizationalUnit: []string{identity.ClusterHash(a.ca)},
	})
	if err != nil {
		return 0, err
	}
	template := *b.ca
	template.SerialNumber = serial()
	der, err := x509.CreateCertificate(rand.Reader, &template, a.ca, b.key.Public(), a.key)
	if err == nil {
		b.bridge, err = x509.ParseCertificate(der)
	}
	if err != nil {
		return 0, err
	}
	b.previous = a.ca
	b.nextGossip = newGossipKey()
	return b.save(ctx)
}

// HasCurrentCA reports whether the current CA has signed the certificate of p.
func (a *Authority) HasCurrentCA(p identity.Principal) bool { return p.CA == a.generation() }

// NodeHasCurrentCA reports whether a node has used a certificate of the current CA.
func (a *Authority) NodeHasCurrentCA(v *store.View, node string) bool {
	r, _ := parseNode(v.Lookup(nodeKey(node))) // a damaged record counts as the first CA
	return r.CA == a.generation()
}

// recordCA stores which CA has signed the certificate that a node has presented in its call. The CA
// is recorded when the node uses a certificate, and not when it receives one, because the node may
// fail to save a new certificate.
func (a *Authority) recordCA(ctx context.Context, node identity.Principal) error {
	if a.step == 0 {
		return nil
	}
	r, revision, _, err := a.readNode(ctx, node.Name)
	if err != nil || r.CA == node.CA {
		return err
	}
	r.CA = node.CA
	_, err = a.store.Commit(ctx, store.Swap(nodeKey(node.Name), revision, store.EncodeJSON(r)))
	return err
}
