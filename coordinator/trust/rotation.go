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

// Step counts the starts and ends of rotations. It is odd while a rotation is under way.
func (a *Authority) Step() int { return a.step }

// Rotating reports whether a rotation has started and not finished.
func (a *Authority) Rotating() bool { return a.previous != nil }

// generation counts the CAs of the cluster, starting at 0. New certificates have it as their identity.Principal.CA.
func (a *Authority) generation() int { return (a.step + 1) / 2 }

// Behind reports whether a coordinator's credentials come from a later step of a rotation than this Authority.
func (a *Authority) Behind(c *identity.Credentials) bool {
	ca := c.Principal().CA
	missedStart := a.generation() < ca
	missedEnd := a.generation() == ca && a.Rotating() && c.Previous == nil
	return missedStart || missedEnd
}

// Stored returns an Authority with the keys that are stored in the view. It returns a itself if they have not changed. An Authority never
// changes its keys, so a coordinator must restart to use new ones.
func (a *Authority) Stored(v *store.View) (*Authority, error) {
	rec := v.Lookup(caKey)
	if rec == nil || rec.Revision <= a.revision {
		return a, nil
	}
	b := *a
	return &b, b.load(*rec)
}

// RestartsLast returns the ID of the coordinator that should restart last for the current step. It was passed to Advance.
func (a *Authority) RestartsLast() string { return a.restartsLast }

// Advance stores the next step: it starts a rotation, or finishes the one that is under way. restartsLast is the ID of the coordinator
// that should apply the step last. Advance returns the revision of the write, and does not change a.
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
	// The new CA's subject contains the cluster's ID, which must not change. The subject must also differ from the old one. Otherwise the
	// bridge, which is the new CA's certificate signed by the old CA, would look self-signed.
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

// recordCA stores which CA has signed the certificate that a node uses in its call. It is not enough that a new certificate was sent to
// the node, because the node may have failed to save it.
func (a *Authority) recordCA(ctx context.Context, node identity.Principal) error {
	if a.step == 0 {
		return nil
	}
	r, revision, _, err := a.readNode(ctx, node.Name)
	if err != nil || r.CA == node.CA {
		return err
	}
	r.CA = node.CA
	w, err := r.write(node.Name)
	if err == nil {
		_, err = a.store.Commit(ctx, store.Swap(w.Key, revision, w.Value))
	}
	return err
}
