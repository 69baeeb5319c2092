package cli

import (
	"crypto/tls"
	"log/slog"
	"sync"
	"time"
)

// LoadTLS returns the TLS configuration for a server. During a handshake it reads the files again,
// but at most every 10 s. So the server uses a renewed certificate without a restart.
func LoadTLS(certFile, keyFile string, log *slog.Logger) (*tls.Config, error) {
	current, err := tls.LoadX509KeyPair(certFile, keyFile)
	var mu sync.Mutex
	loaded := time.Now()
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(loaded) > 10*time.Second {
			loaded = time.Now()
			if next, err := tls.LoadX509KeyPair(certFile, keyFile); err != nil {
				log.Warn("cannot read the certificate again, so the old one stays in use", "err", err)
			} else {
				current = next
			}
		}
		return new(current), nil
	}}, err
}
