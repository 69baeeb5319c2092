package handler

import (
	"cmp"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/spec"
)

// resolverFilesFor is how long the node's resolv.conf and hosts file are cached.
const resolverFilesFor = 5 * time.Second

var tcpOption = regexp.MustCompile(`(?m)^options.*\suse-vc`)

// resolverConfig describes how to resolve a name.
type resolverConfig struct {
	// Only Servers and the search list are used.
	dns.ClientConfig
	// network is "tcp", or empty for UDP.
	network string
	// hosts has the addresses of the hosts file, by dns.CanonicalName.
	hosts map[string][]netip.Addr
}

// resolverFiles reads the node's resolverConfig from a directory.
type resolverFiles struct {
	etc fs.FS

	mu     sync.Mutex
	cached resolverConfig
	read   time.Time
}

func (f *resolverFiles) config() (resolverConfig, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.read) < resolverFilesFor {
		return f.cached, nil
	}
	conf, confErr := f.text("resolv.conf")
	hosts, hostsErr := f.text("hosts")
	if err := cmp.Or(confErr, hostsErr); err != nil {
		return f.cached, err
	}
	// The default domain and the default server are those of resolv.conf(5).
	hostname, _ := os.Hostname()
	_, domain, _ := strings.Cut(hostname, ".")
	client, _ := dns.ClientConfigFromReader(strings.NewReader("domain " + domain + "\n" + conf)) // never fails
	client.Search = slices.DeleteFunc(client.Search, func(domain string) bool { return domain == "." })
	client.Servers = client.Servers[:min(len(client.Servers), spec.MaxNameservers)]
	if len(client.Servers) == 0 {
		client.Servers = []string{"127.0.0.1"}
	}
	f.cached = resolverConfig{ClientConfig: *client, hosts: parseHosts(hosts)}
	if tcpOption.MatchString(conf) {
		f.cached.network = "tcp"
	}
	f.read = time.Now()
	return f.cached, nil
}

// text returns "" for a missing or forbidden file.
func (f *resolverFiles) text(name string) (string, error) {
	content, err := fs.ReadFile(f.etc, name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return "", nil
	}
	return string(content), err
}

func parseHosts(text string) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if ip, err := netip.ParseAddr(cmp.Or(words...)); err == nil {
			for _, name := range words[1:] {
				name = dns.CanonicalName(name)
				hosts[name] = append(hosts[name], ip.Unmap())
			}
		}
	}
	return hosts
}
