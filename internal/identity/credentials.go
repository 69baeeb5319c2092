package identity

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/internal/sys/smallfile"
)

// maxFile limits the size of a credentials file, in bytes.
const maxFile = 64 << 10

// Credentials are a process's key and certificate, and the CA of its cluster.
type Credentials struct {
	Key *ecdsa.PrivateKey
	// Certificate is issued for Key and signed by CA.
	Certificate *x509.Certificate
	CA          *x509.Certificate
	// Previous is the old CA, which is still trusted during a CA rotation.
	// Bridge is a copy of the new CA's certificate that the old CA has signed. It is for peers that
	// know only the old CA.
	// Both are nil outside of a rotation.
	Previous, Bridge *x509.Certificate
}

// NewCredentials combines a key with the DER certificates that a coordinator returned. It checks
// that cert matches key and is signed by ca. During a rotation, ca is the concatenation of CA,
// Bridge and Previous.
func NewCredentials(key *ecdsa.PrivateKey, cert, ca []byte) (*Credentials, error) {
	c, err := x509.ParseCertificate(cert)
	if err != nil {
		return nil, fmt.Errorf("certificate: %w", err)
	}
	cas, err := x509.ParseCertificates(ca)
	if err == nil && len(cas) != 1 && len(cas) != 3 {
		err = fmt.Errorf("%d certificates, want 1 or 3", len(cas))
	}
	if err != nil {
		return nil, fmt.Errorf("CA: %w", err)
	}
	cr := &Credentials{Key: key, Certificate: c, CA: cas[0]}
	if len(cas) == 3 {
		cr.Bridge, cr.Previous = cas[1], cas[2]
	}
	return cr, cr.check()
}

// Roots returns the CAs that the process trusts.
func (c *Credentials) Roots() []*x509.Certificate {
	if c.Previous == nil {
		return []*x509.Certificate{c.CA}
	}
	return []*x509.Certificate{c.CA, c.Previous}
}

// chain returns the CA certificates that the process sends after its own certificate in a TLS
// handshake.
func (c *Credentials) chain() []*x509.Certificate {
	if c.Bridge == nil {
		return c.Roots()
	}
	return append([]*x509.Certificate{c.Bridge}, c.Roots()...)
}

// SameCAs reports whether a coordinator has the same CAs as c. The argument is the chain that the
// coordinator has presented in a TLS handshake.
func (c *Credentials) SameCAs(chain []*x509.Certificate) bool {
	return slices.EqualFunc(c.chain(), chain[1:], (*x509.Certificate).Equal)
}

func (c *Credentials) check() error {
	if !c.Key.PublicKey.Equal(c.Certificate.PublicKey) {
		return errors.New("the certificate does not match the private key")
	}
	if err := c.Certificate.CheckSignatureFrom(c.CA); err != nil {
		return fmt.Errorf("the certificate: %w", ErrWrongCA)
	}
	_, err := FromCertificate(c.Certificate)
	return err
}

// Principal returns the identity in the certificate.
func (c *Credentials) Principal() Principal {
	p, _ := FromCertificate(c.Certificate) // validated by NewCredentials
	return p
}

// TLS returns the credentials as a TLS certificate. The chain includes the CA, because a client
// with a join token knows only the CA's hash.
func (c *Credentials) TLS() *tls.Certificate {
	cert := &tls.Certificate{Certificate: [][]byte{c.Certificate.Raw}, PrivateKey: c.Key, Leaf: c.Certificate}
	for _, ca := range c.chain() {
		cert.Certificate = append(cert.Certificate, ca.Raw)
	}
	return cert
}

// PEM returns the CA, the certificate and the key, each as PEM.
func (c *Credentials) PEM() (ca, cert, key []byte, err error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.Key)
	if err != nil {
		return nil, nil, nil, err
	}
	return EncodePEM(c.CA), EncodePEM(c.Certificate), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

// EncodePEM returns the certificates as PEM. It skips nil.
func EncodePEM(certs ...*x509.Certificate) (text []byte) {
	for _, c := range certs {
		if c != nil {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
	}
	return text
}

// Save atomically writes the key, the certificate and the CAs to one PEM file with mode 0600.
func (c *Credentials) Save(path string) error {
	ca, cert, key, err := c.PEM()
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return WriteKeyFile(path, slices.Concat(key, cert, ca, EncodePEM(c.Bridge, c.Previous)))
}

// WriteKeyFile atomically replaces a file that contains a private key. The new file has mode 0600.
// It does not use package atomicfile, because the Go client needs two things that atomicfile lacks:
// concurrent writers, and support for every operating system.
func WriteKeyFile(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".credentials-") // mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // has no effect after the rename
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return os.Rename(f.Name(), path)
}

// Load reads a file written by Save. It returns fs.ErrNotExist if the file is missing.
func Load(path string) (*Credentials, error) {
	rest, err := smallfile.Read(path, maxFile)
	if err != nil {
		return nil, err
	}
	var ders [3][]byte
	for i, kind := range []string{"PRIVATE KEY", "CERTIFICATE", "CERTIFICATE"} {
		var b *pem.Block
		b, rest = pem.Decode(rest)
		if b == nil || b.Type != kind {
			return nil, fmt.Errorf("%s is damaged: want a key, its certificate and the CA; remove it and join again", path)
		}
		ders[i] = b.Bytes
	}
	for b, rest := pem.Decode(rest); b != nil; b, rest = pem.Decode(rest) {
		ders[2] = append(ders[2], b.Bytes...)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(ders[0])
	key, ok := parsed.(*ecdsa.PrivateKey)
	if err != nil || !ok {
		return nil, fmt.Errorf("%s is damaged: its key cannot be read; remove it and join again", path)
	}
	c, err := NewCredentials(key, ders[1], ders[2])
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}
