package costs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"time"
)

// chainKind describes the keys of a certificate chain.
type chainKind struct {
	title                string
	newCAKey, newLeafKey func() (crypto.Signer, error)
}

// chainKinds are the two chains that most public sites have.
var chainKinds = map[string]chainKind{
	"rsa":   {"RSA-2048", newRSAKey, newRSAKey},
	"ecdsa": {"P-256 under P-384", ecdsaKeys(elliptic.P384()), ecdsaKeys(elliptic.P256())},
}

func newRSAKey() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 2048) }

func ecdsaKeys(curve elliptic.Curve) func() (crypto.Signer, error) {
	return func() (crypto.Signer, error) { return ecdsa.GenerateKey(curve, rand.Reader) }
}

// timestamps has the ID and the size of a public leaf's two signed certificate timestamps (RFC
// 6962, section 3.3).
var timestamps = pkix.Extension{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 11129, 2, 4, 2}, Value: make([]byte, 245)}

// chain is a root, an intermediate, and a leaf for each host name. It does not change after
// newChain.
type chain struct {
	title              string
	rootPEM            string
	issuer             *x509.Certificate
	issuerKey, leafKey crypto.Signer
	leaves             map[string]*tls.Certificate
}

// newChain creates the certificates of a key of chainKinds, for the given number of host names.
func newChain(name string, hostNames int) (*chain, error) {
	kind, known := chainKinds[name]
	if !known {
		return nil, fmt.Errorf("chain %q: want rsa or ecdsa", name)
	}
	rootKey, rootErr := kind.newCAKey()
	issuerKey, issuerErr := kind.newCAKey()
	leafKey, leafErr := kind.newLeafKey()
	if err := errors.Join(rootErr, issuerErr, leafErr); err != nil {
		return nil, err
	}
	selfSigned := template("Example Root", true)
	root, err := sign(selfSigned, rootKey, selfSigned, rootKey)
	if err != nil {
		return nil, err
	}
	issuer, err := sign(template("Example Issuer", true), issuerKey, root, rootKey)
	if err != nil {
		return nil, err
	}
	c := &chain{
		title: kind.title, rootPEM: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Raw})),
		issuer: issuer, issuerKey: issuerKey, leafKey: leafKey, leaves: map[string]*tls.Certificate{},
	}
	return c, c.issueLeaves(hostNames)
}

// issueLeaves issues a certificate for each of the first n host names. Issuing them on demand would
// delay the first handshakes.
func (c *chain) issueLeaves(n int) error {
	for i := range n {
		name := hostName(i)
		t := template(name, false)
		t.DNSNames = []string{name, "www." + name}
		t.ExtraExtensions = []pkix.Extension{timestamps}
		leaf, err := sign(t, c.leafKey, c.issuer, c.issuerKey)
		if err != nil {
			return err
		}
		c.leaves[name] = &tls.Certificate{Certificate: [][]byte{leaf.Raw, c.issuer.Raw}, PrivateKey: c.leafKey}
	}
	return nil
}

func template(name string, isCA bool) *x509.Certificate {
	return &x509.Certificate{
		Subject:   pkix.Name{Country: []string{"XX"}, Organization: []string{"Example"}, CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(0, 3, 0),
		BasicConstraintsValid: true, IsCA: isCA, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		IssuingCertificateURL: []string{"http://ca.example.test/"}, CRLDistributionPoints: []string{"http://ca.example.test/1.crl"},
	}
}

func sign(t *x509.Certificate, key crypto.Signer, parent *x509.Certificate, parentKey crypto.Signer) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, t, parent, key.Public(), parentKey)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for %s: %w", t.Subject.CommonName, err)
	}
	return x509.ParseCertificate(der)
}
