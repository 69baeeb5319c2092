package checks

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ocsp"
)

// identity is a certificate with its key, and with the chain that its owner sends.
type identity tls.Certificate

type edit = func(*x509.Certificate)

func inDays(n int) time.Time { return time.Now().AddDate(0, 0, n) }

func newKey(curve elliptic.Curve) crypto.Signer { return must(ecdsa.GenerateKey(curve, rand.Reader)) }

// issue signs a certificate that is valid unless an edit changes it. Without a CA, it is
// self-signed.
func issue(ca *identity, edits ...edit) *identity {
	return issueFor(newKey(elliptic.P256()), ca, edits...)
}

func issueFor(key crypto.Signer, ca *identity, edits ...edit) *identity {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: host}, NotBefore: inDays(-10), NotAfter: inDays(90),
		DNSNames: []string{"*.example.test"}, IPAddresses: []net.IP{net.ParseIP(live4), net.ParseIP(live6)},
	}
	for _, e := range edits {
		e(template)
	}
	if ca == nil {
		ca = &identity{Leaf: template, PrivateKey: key}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, ca.Leaf, key.Public(), ca.PrivateKey))
	return &identity{Certificate: append([][]byte{der}, ca.Certificate...), PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}
}

func authority(name string) edit {
	return func(c *x509.Certificate) {
		c.Subject.CommonName = name
		c.IsCA, c.BasicConstraintsValid = true, true
		c.KeyUsage = x509.KeyUsageCertSign
		named()(c)
	}
}

func named(names ...string) edit {
	return func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = names, nil }
}

func endsIn(days int) edit { return func(c *x509.Certificate) { c.NotAfter = inDays(days) } }

func (id *identity) config() *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{tls.Certificate(*id)}}
}

// sending returns a copy with another chain.
func (id identity) sending(chain ...*identity) *identity {
	id.Certificate = [][]byte{id.Leaf.Raw}
	for _, link := range chain {
		id.Certificate = append(id.Certificate, link.Leaf.Raw)
	}
	return &id
}

// save writes NAME.crt and NAME.key, and defines the Secret NAME.
func (w *world) save(name string, id *identity) {
	var chain []byte
	for _, der := range id.Certificate {
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(id.PrivateKey))})
	w.write(name+".crt", string(chain))
	w.write(name+".key", string(key))
	w.secrets[name] = object{"tls.crt": string(chain), "tls.key": string(key)}
}

func (w *world) createAuthorities() {
	w.root = issue(nil, authority("root"))
	w.issuer = issue(w.root, authority("issuer")).sending()
	w.leaf = issue(w.issuer)
	w.save("root", w.root)
	w.save("client-valid", w.leaf)
	w.save("client-expired", issue(w.issuer, endsIn(-1)))
	w.save("client-expiring", issue(w.issuer, endsIn(2)))
	w.save("client-foreign", issue(nil))
}

// serveTLS starts an HTTPS server, and returns its host and port.
func (w *world) serveTLS(config *tls.Config) string {
	return host + ":" + w.serve(func(c net.Conn) { newSite().respondOverTLS(c, config) })
}

func (c *testCase) skipVerification() {
	set(c.check, "tlsConfig.insecureSkipVerify", true)
	set(c.module, "http.tls_config.insecure_skip_verify", true)
	c.client = append(c.client, "--insecure")
}

var versions = map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}

func (w *world) addTLSCases() {
	for name, id := range w.certificates() {
		for version, number := range versions {
			config := id.config()
			config.MaxVersion = number
			url := "https://" + w.serveTLS(config)
			w.addURL("tls/"+name+"/"+version+"/verified", url)
			w.addURL("tls/"+name+"/"+version+"/unverified", url).skipVerification()
		}
	}
	key := must(rsa.GenerateKey(rand.Reader, 2048))
	for name, config := range protocols {
		for state, days := range map[string]int{"valid": 90, "expired": -1} {
			config := config.Clone()
			config.Certificates = issueFor(key, w.issuer, endsIn(days)).config().Certificates
			w.addURL("tls/"+name+"/"+state, "https://"+w.serveTLS(config))
		}
	}
	w.addURL("tls/server-speaks-http", strings.Replace(w.startSite(newSite()), "http", "https", 1))
	w.addURL("tls/server-silent", "https://"+host+":"+w.serve(awaitClose))
	w.addURL("tls/server-resets", "https://"+host+":"+w.serve(reset))
	w.addClientCertificateCases()
	w.save("rsa", issueFor(key, w.issuer))
	w.addOpenSSLCases()
}

func (w *world) certificates() map[string]*identity {
	leaf := func(e edit) *identity { return issue(w.issuer, e) }
	below := func(e edit) *identity { return issue(issue(w.root, authority("other"), e)) }
	oldIssuer := issueFor(w.issuer.PrivateKey.(crypto.Signer), w.root, authority("issuer"), endsIn(-1))
	names := []string{host}
	for i := range 1000 {
		names = append(names, fmt.Sprintf("customer-%d.example.test", i))
	}
	return map[string]*identity{
		"valid":               w.leaf,
		"expired":             leaf(endsIn(-1)),
		"expiring":            leaf(endsIn(5)),
		"valid-for-ever":      leaf(func(c *x509.Certificate) { c.NotAfter = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) }),
		"valid-tomorrow":      leaf(func(c *x509.Certificate) { c.NotBefore = inDays(1) }),
		"self-signed":         issue(nil),
		"name-wrong":          leaf(named("mail.example.test")),
		"name-in-capitals":    leaf(named("WWW.EXAMPLE.TEST")),
		"name-too-deep":       leaf(named("*.test")),
		"name-among-1000":     leaf(named(names...)),
		"name-among-invalid":  leaf(named("my printer", "printer.local.", host)),
		"name-only-in-cn":     leaf(named()),
		"only-for-clients":    leaf(func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }),
		"signed-with-sha1":    leaf(func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA1 }),
		"key-p384":            issueFor(newKey(elliptic.P384()), w.issuer),
		"key-ed25519":         issueFor(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), w.issuer),
		"key-rsa-1024":        issueFor(must(rsa.GenerateKey(rand.Reader, 1024)), w.issuer),
		"chain-missing":       w.leaf.sending(),
		"chain-reversed":      w.leaf.sending(w.root, w.issuer),
		"chain-repeated":      w.leaf.sending(w.leaf, w.issuer, w.issuer),
		"chain-with-expired":  w.leaf.sending(oldIssuer, w.issuer),
		"issuer-expired":      below(endsIn(-1)),
		"issuer-expiring":     below(endsIn(5)),
		"issuer-not-a-ca":     below(func(c *x509.Certificate) { c.IsCA = false }),
		"issuer-other-domain": below(func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"other.test"} }),
		"staple-good":         w.stapled(ocsp.Good, 1),
		"staple-outdated":     w.stapled(ocsp.Good, -1),
		"staple-unknown":      w.stapled(ocsp.Unknown, 1),
		"staple-revoked":      w.stapled(ocsp.Revoked, 1),
	}
}

func (w *world) stapled(status, daysLeft int) *identity {
	id := issue(w.issuer)
	response := ocsp.Response{
		Status: status, SerialNumber: id.Leaf.SerialNumber, RevokedAt: inDays(-3), ThisUpdate: inDays(-2), NextUpdate: inDays(daysLeft),
	}
	id.OCSPStaple = must(ocsp.CreateResponse(w.issuer.Leaf, w.issuer.Leaf, response, w.issuer.PrivateKey.(crypto.Signer)))
	return id
}

func onlyCipher(id uint16) *tls.Config {
	return &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{id}}
}

var protocols = map[string]*tls.Config{
	"legacy-1.0":          {MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS10},
	"legacy-1.1":          {MinVersion: tls.VersionTLS11, MaxVersion: tls.VersionTLS11},
	"legacy-rsa-exchange": onlyCipher(tls.TLS_RSA_WITH_AES_256_GCM_SHA384),
	"legacy-cbc-sha256":   onlyCipher(tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256),
	"legacy-3des":         onlyCipher(tls.TLS_RSA_WITH_3DES_EDE_CBC_SHA),
	// Windows resets the connection if it shares no cipher with the client.
	"legacy-without-alert": {
		MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA},
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if !slices.Contains(hello.CipherSuites, tls.TLS_RSA_WITH_AES_128_CBC_SHA) {
				reset(hello.Conn)
			}
			return nil, nil
		},
	},
	"cipher-cbc":            onlyCipher(tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA),
	"cipher-chacha":         onlyCipher(tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
	"exchange-p521":         {CurvePreferences: []tls.CurveID{tls.CurveP521}},
	"exchange-post-quantum": {CurvePreferences: []tls.CurveID{tls.X25519MLKEM768}},
	"alpn-http-1.1":         {NextProtos: []string{"http/1.1"}},
	"alpn-other":            {NextProtos: []string{"imap"}},
}

func pool(id *identity) *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(id.Leaf)
	return p
}

func (w *world) addClientCertificateCases() {
	for policy, auth := range map[string]tls.ClientAuthType{
		"ignores": tls.NoClientCert, "may-verify": tls.VerifyClientCertIfGiven,
		"needs-any": tls.RequireAnyClientCert, "verifies": tls.RequireAndVerifyClientCert,
	} {
		for version, number := range versions {
			config := w.leaf.config()
			config.MaxVersion, config.ClientAuth, config.ClientCAs = number, auth, pool(w.root)
			url := "https://" + w.serveTLS(config)
			prefix := "tls/server-" + policy + "/" + version + "/"
			w.addURL(prefix+"client-none", url)
			for _, name := range []string{"client-valid", "client-expired", "client-expiring", "client-foreign"} {
				c := w.addURL(prefix+name, url)
				set(c.check, "tlsConfig.secretName", name)
				set(c.module, "http.tls_config", object{"cert_file": w.dir + "/" + name + ".crt", "key_file": w.dir + "/" + name + ".key"})
				c.client = append(c.client, "--cert", name+".crt", "--key", name+".key")
			}
		}
	}
}

// addOpenSSLCases adds the servers that crypto/tls can't be. Each has a self-signed certificate,
// like the devices that it stands for.
func (w *world) addOpenSSLCases() {
	for name, s := range map[string]struct{ certificate, server, path string }{
		"renegotiation":      {"", "-tls1_2", "/reneg"},
		"warns-about-sni":    {"", "-tls1_2 -servername other.test -cert2 rsa.crt -key2 rsa.key", ""},
		"serial-negative":    {"-set_serial -5", "", ""},
		"serial-zero":        {"-set_serial 0", "", ""},
		"unsupported-sha384": {"", "-tls1_2 -cipher ECDHE-RSA-AES256-SHA384", ""},
		"unsupported-x448":   {"", "-tls1_3 -groups X448", ""},
		"unsupported-umlaut": {"-addext subjectAltName=DNS:büro.test", "", ""},
	} {
		w.run(strings.Fields("openssl req -x509 -key rsa.key -days 90 -subj /CN=device -out " + name + ".crt " + s.certificate)...)
		port := w.newPort()
		server := fmt.Sprintf("openssl s_server -www -cert %s.crt -key rsa.key -port %s %s", name, port, s.server)
		await := w.start("", strings.Fields(server)...)
		defer await(listens(port))
		w.addURL("tls/"+name, "https://"+host+":"+port+s.path).skipVerification()
	}
}
