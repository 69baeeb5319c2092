package registry

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
)

const (
	dockerHub       = "docker.io"
	dockerHubServer = "registry-1.docker.io"
	// defaultDialTimeout limits the time to connect, so that an unreachable mirror does not delay a
	// pull for long.
	defaultDialTimeout = 10 * time.Second
)

// endpoint is a server that has a registry's images: the registry itself or a mirror.
type endpoint struct {
	// url is the root of the API, usually "https://HOST/v2".
	url url.URL
	// httpFallback is true if a session may switch to plain HTTP when HTTPS fails.
	httpFallback        bool
	canPull, canResolve bool
	tls                 *tls.Config
	header              http.Header
	dialTimeout         time.Duration
}

// hostsFile is containerd's hosts.toml.
type hostsFile struct {
	hostSettings
	Server string
	Host   map[string]hostSettings
}

type hostSettings struct {
	Capabilities []string
	CA           oneOrMany[string]
	// Client lists TLS client certificates. Each entry is either a certificate file and a key file,
	// or one file that contains both.
	Client       oneOrMany[any]
	Header       map[string]oneOrMany[string]
	SkipVerify   bool   `toml:"skip_verify"`
	OverridePath bool   `toml:"override_path"`
	DialTimeout  string `toml:"dial_timeout"`
}

// oneOrMany is a list that may be written as a single value.
type oneOrMany[T any] []T

func (l *oneOrMany[T]) UnmarshalTOML(value any) error {
	values, ok := value.([]any)
	if !ok {
		values = []any{value}
	}
	for _, v := range values {
		item, ok := v.(T)
		if !ok {
			return errors.New("want a string or a list of strings")
		}
		*l = append(*l, item)
	}
	return nil
}

// endpoints returns the servers of a registry in the order to try them.
func (c *Client) endpoints(host string) ([]endpoint, error) {
	if c.cfg.HostsDir != "" {
		names := []string{host, "_default"}
		if i := strings.LastIndexByte(host, ':'); i > 0 {
			names = slices.Insert(names, 0, host[:i]+"_"+host[i+1:]+"_")
		}
		for _, name := range names {
			if dir := filepath.Join(c.cfg.HostsDir, name); isDir(dir) {
				return c.readHostDir(dir, host)
			}
		}
	}
	e, err := c.newEndpoint("", host, hostSettings{})
	return []endpoint{e}, err
}

func isDir(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

func (c *Client) readHostDir(dir, host string) ([]endpoint, error) {
	var file hostsFile
	source := filepath.Join(dir, "hosts.toml")
	meta, err := toml.DecodeFile(source, &file)
	if errors.Is(err, fs.ErrNotExist) {
		source = dir
		file.hostSettings, err = readDockerCerts(dir)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	if unknown := meta.Undecoded(); len(unknown) > 0 {
		return nil, fmt.Errorf("%s: unknown key %s", source, unknown[0])
	}
	var endpoints []endpoint
	seen := map[string]bool{}
	// meta.Keys returns the keys in the order of the file, so the mirrors are tried in that order.
	for _, key := range meta.Keys() {
		if len(key) < 2 || !strings.EqualFold(key[0], "host") || seen[key[1]] {
			continue
		}
		seen[key[1]] = true
		mirror, err := c.newEndpoint(dir, key[1], file.Host[key[1]])
		if err != nil {
			return nil, fmt.Errorf("%s: host %q: %w", source, key[1], err)
		}
		endpoints = append(endpoints, mirror)
	}
	server, err := c.newEndpoint(dir, cmp.Or(file.Server, host), file.hostSettings)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source, err)
	}
	return append(endpoints, server), nil
}

// readDockerCerts reads a registry's certificates from a directory in Docker's layout. NAME.crt is
// a CA certificate. NAME.cert and NAME.key are a client certificate and its key.
func readDockerCerts(dir string) (s hostSettings, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if base, ok := strings.CutSuffix(entry.Name(), ".cert"); ok {
			s.Client = append(s.Client, []any{entry.Name(), base + ".key"})
		} else if strings.HasSuffix(entry.Name(), ".crt") {
			s.CA = append(s.CA, entry.Name())
		}
	}
	return s, err
}

func (c *Client) newEndpoint(dir, address string, s hostSettings) (e endpoint, err error) {
	hasScheme := strings.Contains(address, "://")
	if !hasScheme {
		address = "https://" + address
	}
	u, err := url.Parse(address)
	isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http")
	if !isHTTP || u.Host == "" || u.User != nil {
		return e, errors.New("the server's address must be https://HOST[:PORT][/PATH]")
	}
	if u.Scheme == "http" && !c.allowsHTTP(u) {
		return e, plainHTTPError(u.Host)
	}
	if u.Host == dockerHub {
		u.Host = dockerHubServer
	}
	u.Path = path.Clean("/" + u.Path)
	if !s.OverridePath && path.Base(u.Path) != "v2" {
		u.Path = path.Join(u.Path, "v2")
	}
	all := len(s.Capabilities) == 0
	e = endpoint{url: *u, canPull: all, canResolve: all, header: http.Header{}, dialTimeout: defaultDialTimeout}
	e.httpFallback = !hasScheme && c.allowsHTTP(u)
	for _, capability := range s.Capabilities {
		switch strings.ToLower(capability) {
		case "pull":
			e.canPull = true
		case "resolve":
			e.canResolve = true
		case "push", "referrers":
		default:
			return e, fmt.Errorf("capabilities: unknown value %q", capability)
		}
	}
	for key, values := range s.Header {
		e.header[http.CanonicalHeaderKey(key)] = values
	}
	if s.DialTimeout != "" {
		if e.dialTimeout, err = time.ParseDuration(s.DialTimeout); err != nil || e.dialTimeout <= 0 {
			return e, fmt.Errorf("dial_timeout: %q is not a positive duration", s.DialTimeout)
		}
	}
	s.SkipVerify = s.SkipVerify || c.isInsecure(u)
	e.tls, err = s.tlsConfig(dir)
	return e, err
}

func (s hostSettings) tlsConfig(dir string) (*tls.Config, error) {
	abs := func(file string) string {
		if filepath.IsAbs(file) {
			return file
		}
		return filepath.Join(dir, file)
	}
	config := &tls.Config{InsecureSkipVerify: s.SkipVerify}
	for _, file := range s.CA {
		pem, err := os.ReadFile(abs(file))
		if err == nil && config.RootCAs == nil {
			config.RootCAs, err = x509.SystemCertPool()
		}
		if err != nil {
			return nil, fmt.Errorf("ca: %w", err)
		}
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("ca: %s has no PEM certificate", file)
		}
	}
	for _, value := range s.Client {
		var pair oneOrMany[string]
		if pair.UnmarshalTOML(value) != nil || len(pair) < 1 || len(pair) > 2 {
			return nil, errors.New("client: want a file, or a list of [certificate, key] pairs")
		}
		cert, err := tls.LoadX509KeyPair(abs(pair[0]), abs(cmp.Or(pair[len(pair)-1], pair[0])))
		if err != nil {
			return nil, fmt.Errorf("client: %w", err)
		}
		config.Certificates = append(config.Certificates, cert)
	}
	return config, nil
}
