package cli

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRenewedCertificateIsServedWithoutARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "both.pem")
		write := func(serial int64) {
			public, key, _ := ed25519.GenerateKey(nil)
			template := &x509.Certificate{SerialNumber: big.NewInt(serial)}
			cert, _ := x509.CreateCertificate(nil, template, template, public, key)
			private, _ := x509.MarshalPKCS8PrivateKey(key)
			os.WriteFile(file, slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
				pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})), 0o600)
		}
		write(1)
		cfg, err := LoadTLS(file, file, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		for _, change := range []func(){func() { write(2) }, func() { os.Remove(file) }} {
			change()
			time.Sleep(time.Minute)
			if cert, err := cfg.GetCertificate(&tls.ClientHelloInfo{}); err != nil || cert.Leaf.SerialNumber.Int64() != 2 {
				t.Errorf("%v, want the second certificate", err)
			}
		}
	})
}
