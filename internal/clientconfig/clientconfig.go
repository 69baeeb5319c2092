// Package clientconfig reads and writes the client config, muster's equivalent of a kubeconfig, and
// dials the clusters in it. The file lists contexts, each with a server address and PEM
// credentials.
package clientconfig

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/sys/smallfile"
)

// maxSize limits the size of a client config, in bytes.
const maxSize = 1 << 20

// PathEnv is the environment variable with the path of the client config. ContextEnv is the
// variable with the name of the context to use.
const PathEnv, ContextEnv = "MUSTER_CONFIG", "MUSTER_CONTEXT"

// DefaultPath returns the default location of the client config in a home directory, or "" if home
// is empty.
func DefaultPath(home string) string {
	if home == "" {
		return ""
	}
	return filepath.Join(home, ".config", "muster", "config.yaml")
}

// Config is the content of a client config file.
type Config struct {
	// CurrentContext is the name of the default context. It may be empty if the file has only one
	// context.
	CurrentContext string    `yaml:"current-context,omitempty"`
	Contexts       []Context `yaml:"contexts"`
}

// Context is the address of a cluster and the client's credentials for it.
type Context struct {
	// Name is unique in the file.
	Name string `yaml:"name"`
	// Server is HOST:PORT of a coordinator's API.
	Server string `yaml:"server"`
	// Coordinators has the addresses of all coordinators, if there are several. A client uses any
	// one that works.
	Coordinators []string `yaml:"coordinators,omitempty"`
	// Learned is called when a connection finds that the cluster's addresses differ from
	// Coordinators. It may be nil.
	Learned func(coordinators []string) `json:"-" yaml:"-"`
	// File is the path of the client config from which the context was read, or "". If the cluster
	// refuses the credentials, the connection reads them again from this file.
	File string `json:"-" yaml:"-"`
	// Namespace is the default namespace of commands. Empty means "default".
	Namespace string `yaml:"namespace,omitempty"`
	// CA is the PEM-encoded certificate of the cluster's CA, which verifies the server.
	CA string `yaml:"ca"`
	// Certificate is the client's PEM-encoded certificate.
	Certificate string `yaml:"certificate"`
	// Key is the client's PEM-encoded private key.
	Key string `yaml:"key"`
	// NoCertificate is true if the client has no Certificate and Key, because its calls carry API
	// tokens. A file can't set it.
	NoCertificate bool `json:"-" yaml:"-"`
	// Token is the API token for the calls that have none of their own, or "". A file can't set it.
	Token string `json:"-" yaml:"-"`
}

// Load reads and validates a client config. It rejects unknown fields, duplicate fields and files
// larger than 1 MiB.
func Load(path string) (*Config, error) {
	b, err := smallfile.Read(path, maxSize)
	if err != nil {
		return nil, err
	}
	c := &Config{}
	if err := yaml.UnmarshalStrict(b, c); err != nil {
		return nil, fmt.Errorf("%s: %s", path, strings.Join(strings.Fields(err.Error()), " ")) // keep the message on one line
	}
	seen := map[string]bool{}
	for i, ctx := range c.Contexts {
		switch {
		case ctx.Name == "":
			return nil, fmt.Errorf("%s: contexts[%d].name: required", path, i)
		case seen[ctx.Name]:
			return nil, fmt.Errorf("%s: contexts[%d].name: duplicate name %q", path, i, ctx.Name)
		case ctx.Server == "":
			return nil, fmt.Errorf("%s: contexts[%d].server: required", path, i)
		}
		seen[ctx.Name] = true
	}
	return c, nil
}

// Save atomically replaces the file, with mode 0600. It creates the directory if necessary.
func (c *Config) Save(path string) error {
	b, err := yaml.Marshal(c)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return identity.WriteKeyFile(path, b)
}

// SaveCoordinators returns a function for Context.Learned that updates the named context in a file.
// It ignores errors, because the file may be read-only.
func SaveCoordinators(path, name string) func([]string) {
	return func(coordinators []string) {
		// Resolve symbolic links first. Otherwise, Save would replace the link with a regular file.
		path, _ := filepath.EvalSymlinks(path)
		if c, err := Load(path); err == nil {
			if ctx, err := c.Context(name); err == nil && !slices.Equal(ctx.Coordinators, coordinators) && owns(path) {
				ctx.Coordinators = coordinators
				c.Set(ctx)
				_ = c.Save(path)
			}
		}
	}
}

// Names lists the contexts in the order of the file.
func (c *Config) Names() []string {
	names := make([]string, len(c.Contexts))
	for i := range c.Contexts {
		names[i] = c.Contexts[i].Name
	}
	return names
}

// Context returns the named context. If name is empty, it returns the current context. If there is
// no current context and the file has only one context, it returns that context.
func (c *Config) Context(name string) (Context, error) {
	name = cmp.Or(name, c.CurrentContext)
	if name == "" && len(c.Contexts) == 1 {
		return c.Contexts[0], nil
	}
	if name == "" {
		return Context{}, fmt.Errorf("no current context: pass --context, one of: %s", strings.Join(c.Names(), ", "))
	}
	if i := slices.Index(c.Names(), name); i >= 0 {
		return c.Contexts[i], nil
	}
	return Context{}, fmt.Errorf("no context %q: want one of %s", name, strings.Join(c.Names(), ", "))
}

// Set adds ctx, replacing any context with the same name.
func (c *Config) Set(ctx Context) {
	if i := slices.Index(c.Names(), ctx.Name); i >= 0 {
		c.Contexts[i] = ctx
		return
	}
	c.Contexts = append(c.Contexts, ctx)
}

// Remove deletes the named context. If that was the current context, CurrentContext becomes empty.
func (c *Config) Remove(name string) {
	c.Contexts = slices.DeleteFunc(c.Contexts, func(x Context) bool { return x.Name == name })
	if c.CurrentContext == name {
		c.CurrentContext = ""
	}
}

// ParseCA returns the first certificate in c.CA.
func (c *Context) ParseCA() (*x509.Certificate, error) {
	block, _ := pem.Decode([]byte(c.CA))
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("no certificate found")
	}
	return x509.ParseCertificate(block.Bytes)
}

// TLS returns the mutual TLS 1.3 configuration for connecting to c.Server. It accepts any
// coordinator certificate signed by c.CA, regardless of the server's address.
func (c *Context) TLS() (*tls.Config, error) {
	ca, err := c.ParseCA()
	if err != nil {
		return nil, fmt.Errorf("ca: %w", err)
	}
	holder := &identity.Holder{}
	if c.NoCertificate {
		return identity.ClientTLS(holder, ca), nil
	}
	pair, err := tls.X509KeyPair([]byte(c.Certificate), []byte(c.Key))
	if err != nil {
		return nil, fmt.Errorf("certificate and key: %w", err)
	}
	holder.Set(&pair)
	return identity.ClientTLS(holder, ca), nil
}

// window is the HTTP/2 flow control window, in bytes.
const window = 4 << 20

// Dial returns a connection to the cluster, which moves to another coordinator when its current one
// fails. The connection is established by the first RPC, and accepts messages of up to 64 MiB.
// RPCs fail if the server is silent for 25 s. If a certificate is rejected, their errors match
// ErrCertificate. The caller must close the connection.
func (c *Context) Dial(opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	connection, err := c.Open(opts...)
	if err != nil {
		return nil, err
	}
	return connection.Conn, nil
}

// Connection is a connection to a cluster, from which a second one can be derived.
type Connection struct {
	Conn   *grpc.ClientConn
	server string
	// opts has the options without the client's own token.
	opts     []grpc.DialOption
	switcher *switcher
}

// Open is like Dial. The caller must close the field Conn of the result.
func (c *Context) Open(opts ...grpc.DialOption) (*Connection, error) {
	conf, err := c.TLS()
	if err != nil {
		return nil, err
	}
	own := opts
	if c.Token != "" {
		own = append(slices.Clip(opts), grpc.WithPerRPCCredentials(defaultToken(c.Token)))
	}
	renewable := &renewable{context: *c, conf: conf}
	creds := &observedTLS{TransportCredentials: credentials.NewTLS(renewable.tls()), renewable: renewable}
	s := &switcher{creds: creds, locator: locator.New(locator.Config{
		Given: []string{c.Server}, Learned: c.Coordinators, Save: c.Learned,
		LastRead: creds.lastReadTime,
		Dial: func(address string) (locator.Conn, error) {
			return grpc.NewClient("passthrough:///"+address, append(slices.Clip(own), grpc.WithTransportCredentials(creds.TransportCredentials))...)
		},
	})}
	s.choice.Store(&choice{replaced: make(chan struct{})})
	s.conn, err = newConn(c.Server, s, creds, own)
	return &Connection{Conn: s.conn, server: c.Server, opts: opts, switcher: s}, err
}

// newConn returns a connection that gets its addresses from a resolver of this package.
func newConn(server string, addresses resolver.Builder, creds *observedTLS, opts []grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient(scheme+":///"+server, slices.Concat([]grpc.DialOption{
		grpc.WithTransportCredentials(creds), grpc.WithResolvers(addresses),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64 << 20)),
		// With the default window of 64 KiB, the round-trip time would limit the throughput of
		// large watches.
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
		// Without keepalives, a watch would never notice that the server or the network is down.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 15 * time.Second, Timeout: 10 * time.Second}),
	}, opts, creds.interceptors())...)
}
