package clientconfig

import (
	"crypto/tls"
	"sync"
)

// renewable has the credentials of a connection, which a later version of their file can replace.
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

// reload reads the file again, and reports whether it has another certificate that is usable.
func (r *renewable) reload() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	file, err := Load(r.context.File)
	if err != nil {
		return false
	}
	next, _ := file.Context(r.context.Name) // without the context, TLS fails
	conf, err := next.TLS()
	if err != nil || next.Certificate == r.context.Certificate {
		return false
	}
	r.context, r.conf = next, conf
	return true
}
