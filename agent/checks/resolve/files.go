package resolve

import (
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

// filesTTL is how long the node's resolv.conf and hosts file are cached.
const filesTTL = 5 * time.Second

// tcpOption matches the option of resolv.conf that selects TCP.
var tcpOption = regexp.MustCompile(`(?m)^options.*\suse-vc`)

// config describes how to resolve a name.
type config struct {
	// client has the name servers, the search domains and the option ndots. Its other fields are ignored.
	client dns.ClientConfig
	// protocol is "udp" or "tcp".
	protocol string
	// hosts has the addresses of the hosts file, by dns.CanonicalName.
	hosts map[string][]netip.Addr
}

// nodeFiles reads the node's config from a directory, and caches it.
type nodeFiles struct {
	etc fs.FS

	mu       sync.Mutex
	cached   config
	readTime time.Time
}

func (f *nodeFiles) config() (config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.readTime) < filesTTL {
		return f.cached, nil
	}
	resolvConf, err := f.text("resolv.conf")
	if err != nil {
		return config{}, err
	}
	hosts, err := f.text("hosts")
	if err != nil {
		return config{}, err
	}
	// The default domain and the default server are those of resolv.conf(5).
	hostname, _ := os.Hostname()
	_, domain, _ := strings.Cut(hostname, ".")
	client, _ := dns.ClientConfigFromReader(strings.NewReader("domain " + domain + "\n" + resolvConf)) // Reading a string never fails.
	client.Search = slices.DeleteFunc(client.Search, func(domain string) bool { return domain == "." })
	client.Servers = client.Servers[:min(len(client.Servers), spec.MaxNameservers)]
	if len(client.Servers) == 0 {
		client.Servers = []string{"127.0.0.1"}
	}
	f.cached = config{client: *client, protocol: "udp", hosts: parseHosts(hosts)}
	if tcpOption.MatchString(resolvConf) {
		f.cached.protocol = "tcp"
	}
	f.readTime = time.Now()
	return f.cached, nil
}

// text returns the content of a file. A file that is missing, or that the agent may not read, counts as empty.
func (f *nodeFiles) text(name string) (string, error) {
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
		if len(words) == 0 {
			continue
		}
		if ip, err := netip.ParseAddr(words[0]); err == nil {
			for _, name := range words[1:] {
				name = dns.CanonicalName(name)
				hosts[name] = append(hosts[name], ip.Unmap())
			}
		}
	}
	return hosts
}
