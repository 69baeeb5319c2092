package clientconfig

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"math/big"
	"net"
	"net/url"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/identity"
)

// selfSigned returns a server certificate that is its own CA.
func selfSigned(t *testing.T, notAfter time.Time, uris ...*url.URL) tls.Certificate {
	t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: notAfter, URIs: uris}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// serve accepts connections until the test ends. It passes each to handle, and then closes it
// without a reset.
func serve(t *testing.T, handle func(net.Conn)) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			handle(c)
			_ = c.(*net.TCPConn).CloseWrite()
			_, _ = io.Copy(io.Discard, c)
			c.Close()
		}
	}()
	return l.Addr().String()
}

// The case "client rejected" also pins how crypto/tls (Go 1.26) reports an alert: as a net.OpError
// with the Op "remote error".
func TestOnlyARejectedCertificateMatchesErrCertificate(t *testing.T) {
	later, coordinator := time.Now().Add(time.Hour), identity.Principal{Kind: identity.KindCoordinator, Name: "c"}.URI()
	good, expired, anonymous := selfSigned(t, later, coordinator), selfSigned(t, time.Unix(1, 0), coordinator), selfSigned(t, later)
	handshake := func(cert tls.Certificate, auth tls.ClientAuthType) func(net.Conn) {
		conf := &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: auth, ClientCAs: x509.NewCertPool(), NextProtos: []string{"h2"}}
		return func(c net.Conn) { _ = tls.Server(c, conf).Handshake() }
	}
	for name, c := range map[string]struct {
		ca     tls.Certificate
		server func(net.Conn)
		want   bool
	}{
		"client rejected":        {good, handshake(good, tls.RequireAndVerifyClientCert), true},
		"another CA":             {anonymous, handshake(good, tls.NoClientCert), true},
		"expired":                {expired, handshake(expired, tls.NoClientCert), true},
		"not a coordinator":      {anonymous, handshake(anonymous, tls.NoClientCert), true},
		"closed after handshake": {good, handshake(good, tls.NoClientCert), false},
		"closed at once":         {good, func(net.Conn) {}, false},
		"not TLS":                {good, func(c net.Conn) { _, _ = io.WriteString(c, "bad certificate") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			target := withCertificates(t)
			target.Server, target.CA = serve(t, c.server), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.ca.Certificate[0]}))
			conn, err := target.Dial()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			unaryErr := conn.Invoke(t.Context(), "/any/Get", &emptypb.Empty{}, &emptypb.Empty{})
			_, streamErr := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/any/Watch")
			for _, err := range []error{unaryErr, streamErr} {
				if status.Code(err) != codes.Unavailable || errors.Is(err, ErrCertificate) != c.want {
					t.Errorf("got %v, want Unavailable and ErrCertificate %v", err, c.want)
				}
			}
		})
	}
}

func TestAnExpiredCertificateIsNamedAlsoIfTheServerOnlyCloses(t *testing.T) {
	expired := selfSigned(t, time.Unix(1, 0))
	key, err := x509.MarshalPKCS8PrivateKey(expired.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	target := withCertificates(t)
	target.Server = serve(t, func(net.Conn) {})
	target.Certificate = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: expired.Certificate[0]}))
	target.Key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	conn, err := target.Dial()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	err = conn.Invoke(t.Context(), "/any/Get", &emptypb.Empty{}, &emptypb.Empty{})
	if _, named := errors.AsType[ExpiredError](err); !named || !errors.Is(err, ErrCertificate) || status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want an ExpiredError", err)
	}
}
