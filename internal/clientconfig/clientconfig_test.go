package clientconfig

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/identity"
)

func TestSaveRoundTripsWithMode0600(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sub", "client.yaml")
	want := &Config{CurrentContext: "b", Contexts: []Context{{Name: "a", Server: "h:1"}, {Name: "b", Server: "h:2", CA: "x\ny\n"}}}
	if err := want.Save(path); err != nil {
		t.Fatal(err)
	}
	got, err := Load(path)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
	fi, err := os.Stat(path)
	if err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("mode = %v, %v, want 0600", fi.Mode(), err)
	}
	if left, err := filepath.Glob(filepath.Join(filepath.Dir(path), ".*")); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v %v", left, err)
	}
}

func TestLoadErrorsNameTheField(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"unknown field":   {"contexts: [{name: a, server: h:1, sever: x}]", "sever"},
		"duplicate field": {"current-context: a\ncurrent-context: b", "current-context"},
		"no name":         {"contexts: [{server: h:1}]", "contexts[0].name: required"},
		"no server":       {"contexts: [{name: a}]", "contexts[0].server: required"},
		"same name":       {"contexts: [{name: a, server: x}, {name: a, server: y}]", `contexts[1].name: duplicate name "a"`},
		"not yaml":        {"{", "yaml"},
		"too large":       {"# " + strings.Repeat("x", maxSize), "larger than"},
	} {
		path := filepath.Join(t.TempDir(), "c.yaml")
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := Load(path)
		if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), path) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: Load = %v, want one line with the file and %q", name, err, c.want)
		}
	}
}

func TestContextSelection(t *testing.T) {
	a, b := Context{Name: "a", Server: "1"}, Context{Name: "b", Server: "2"}
	for name, c := range map[string]struct {
		conf   Config
		ask    string
		want   string
		hasErr string
	}{
		"named":          {conf: Config{CurrentContext: "a", Contexts: []Context{a, b}}, ask: "b", want: "b"},
		"current":        {conf: Config{CurrentContext: "b", Contexts: []Context{a, b}}, want: "b"},
		"single context": {conf: Config{Contexts: []Context{a}}, want: "a"},
		"none selected":  {conf: Config{Contexts: []Context{a, b}}, hasErr: "pass --context, one of: a, b"},
		"unknown":        {conf: Config{Contexts: []Context{a, b}}, ask: "c", hasErr: `no context "c": want one of a, b`},
	} {
		got, err := c.conf.Context(c.ask)
		if got.Name != c.want || (c.hasErr == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), c.hasErr) {
			t.Errorf("%s: got %q, %v", name, got.Name, err)
		}
	}
}

func TestSetAndRemove(t *testing.T) {
	c := Config{CurrentContext: "a"}
	c.Set(Context{Name: "a", Server: "1"})
	c.Set(Context{Name: "b", Server: "2"})
	c.Set(Context{Name: "a", Server: "3"})
	if got, err := c.Context("a"); err != nil || got.Server != "3" || len(c.Contexts) != 2 {
		t.Errorf("after Set: %+v, %v", c, err)
	}
	c.Remove("a")
	if c.CurrentContext != "" || len(c.Contexts) != 1 {
		t.Errorf("after Remove: %+v", c)
	}
}

// withCertificates returns a client configuration with a self-signed certificate and its key.
func withCertificates(t *testing.T) Context {
	t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	text := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return Context{
		Name: "a", Server: "h:1", CA: text("CERTIFICATE", cert), Certificate: text("CERTIFICATE", cert), Key: text("PRIVATE KEY", private),
	}
}

func TestKeepaliveDetectsSilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withCertificates(t)
		silent := func(context.Context, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			go func() { _, _ = theirs.Write([]byte{0, 0, 0, 4, 0, 0, 0, 0, 0}) }() // an empty HTTP/2 SETTINGS frame
			go func() { _, _ = io.Copy(io.Discard, theirs) }()
			return ours, nil
		}
		conn, err := c.Dial(grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(silent))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/any/Watch")
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		err = s.RecvMsg(&emptypb.Empty{})
		if took := time.Since(began); status.Code(err) != codes.Unavailable || took > 30*time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
}
