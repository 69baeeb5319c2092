package clientconfig

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"sync"
	"time"
)

// renewable holds the credentials of a connection. They are replaced if their file gets a new
// certificate.
type renewable struct {
	mu      sync.Mutex
	context Context
	conf    *tls.Config
}

func (r *renewable) current() *tls.Config {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conf
}

// tls returns a configuration whose handshakes use the current credentials.
func (r *renewable) tls() *tls.Config {
	conf := r.current().Clone()
	conf.VerifyConnection = func(s tls.ConnectionState) error { return r.current().VerifyConnection(s) }
	conf.GetClientCertificate = func(i *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return r.current().GetClientCertificate(i)
	}
	return conf
}

// reload reads the file again. If the file has a different, usable certificate, reload switches to
// it and returns true.
func (r *renewable) reload() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A client without a certificate must never gain the rights of the certificate in the file.
	if r.context.NoCertificate {
		return false
	}
	file, err := Load(r.context.File)
	if err != nil {
		return false
	}
	// If the file no longer has the context, next is empty, and next.TLS returns an error.
	next, _ := file.Context(r.context.Name)
	conf, err := next.TLS()
	if err != nil || next.Certificate == r.context.Certificate {
		return false
	}
	r.context.Certificate = next.Certificate
	r.conf = conf
	return true
}

// expiry returns when the current certificate expires, or zero if there is none.
func (r *renewable) expiry() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, end := r.context.Validity()
	return end
}

// Validity returns when the context's certificate is valid. It returns zeros if the context uses no
// certificate, or has a damaged one.
func (c *Context) Validity() (start, end time.Time) {
	block, _ := pem.Decode([]byte(c.Certificate))
	if block == nil || c.NoCertificate {
		return time.Time{}, time.Time{}
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return time.Time{}, time.Time{}
	}
	return certificate.NotBefore, certificate.NotAfter
}
