package resolve

import (
	"errors"
	"hash/maphash"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// filesTTL is how long the node's files are cached.
	filesTTL = 5 * time.Second
	// defaultTimeout and maxTimeout are the default and the limit of the option timeout in
	// resolv.conf(5).
	defaultTimeout, maxTimeout = 5 * time.Second, 30 * time.Second
)

// config describes how to resolve a name.
type config struct {
	// sources has the modules of nsswitch.conf, in their order.
	sources []source
	// hosts has the addresses of the hosts file, by hostKey.
	hosts map[string][]netip.Addr
	// hostname is the name of the node.
	hostname string
	// client has the name servers, the search domains and the option ndots. Its other fields are
	// ignored.
	client dns.ClientConfig
	// serverTimeout is the time after which a name server without a response counts as failed.
	serverTimeout time.Duration
	// protocol is "udp" or "tcp".
	protocol string
	// edns and noAAAA are the options edns0 and no-aaaa.
	edns, noAAAA bool
}

// ownConfig returns the config for a check that has its own name servers.
func ownConfig(servers []string) config {
	return config{sources: onlyDNS, client: dns.ClientConfig{Servers: servers}, serverTimeout: defaultTimeout, protocol: "udp", edns: true}
}

// listed returns the addresses of a host in the hosts file. Like glibc, it ignores an entry without
// an address of the family.
func (c *config) listed(host string, family check.IPFamily) []netip.Addr {
	addresses := c.hosts[hostKey(host)]
	hasFamily := func(ip netip.Addr) bool { return ip.Is4() == (family == check.IPv4) }
	if family != "" && !slices.ContainsFunc(addresses, hasFamily) {
		return nil
	}
	return addresses
}

// nodeFiles reads the node's config from a directory, and caches it.
type nodeFiles struct {
	etc fs.FS

	mu       sync.Mutex
	cached   config
	readTime time.Time
	// hostsSum is the sum that hostsHash gave for the content from which cached.hosts was parsed.
	hostsHash maphash.Hash
	hostsSum  uint64
}

func (f *nodeFiles) config() (config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.readTime) < filesTTL {
		return f.cached, nil
	}
	var resolvConf, nsswitch strings.Builder
	if err := errors.Join(f.copy(&resolvConf, "resolv.conf"), f.copy(&nsswitch, "nsswitch.conf"), f.refreshHostsLocked()); err != nil {
		return config{}, err
	}
	hostname, _ := os.Hostname()
	fresh := parseResolvConf(resolvConf.String(), hostname)
	fresh.sources = parseSources(nsswitch.String())
	fresh.hosts = f.cached.hosts
	f.cached = fresh
	f.readTime = time.Now()
	return f.cached, nil
}

// refreshHostsLocked parses the hosts file if its content has changed. A list of blocked names can
// have many megabytes. The time of the last change would be cheaper than a hash, but some programs
// preserve that time when they write the file.
func (f *nodeFiles) refreshHostsLocked() error {
	f.hostsHash.Reset()
	if err := f.copy(&f.hostsHash, "hosts"); err != nil {
		return err
	}
	if f.hostsHash.Sum64() == f.hostsSum {
		return nil
	}
	// The file may change between the two reads, so the stored sum is that of the second read.
	var text strings.Builder
	f.hostsHash.Reset()
	if err := f.copy(io.MultiWriter(&text, &f.hostsHash), "hosts"); err != nil {
		return err
	}
	f.cached.hosts = parseHosts(text.String())
	f.hostsSum = f.hostsHash.Sum64()
	return nil
}

// copy writes the content of a file. A file that is missing, or that the agent may not read, counts
// as empty.
func (f *nodeFiles) copy(to io.Writer, name string) error {
	file, err := f.etc.Open(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(to, file)
	return err
}

// parseResolvConf applies the defaults and the limits of resolv.conf(5).
func parseResolvConf(text, hostname string) config {
	_, domain, _ := strings.Cut(hostname, ".")
	client, _ := dns.ClientConfigFromReader(strings.NewReader("domain " + domain + "\n" + text)) // Reading a string never fails.
	client.Search = slices.DeleteFunc(client.Search, func(domain string) bool { return domain == "." })
	client.Servers = slices.DeleteFunc(client.Servers, func(server string) bool { return !check.ParseNameserver(server).IsValid() })
	client.Servers = client.Servers[:min(len(client.Servers), spec.MaxNameservers)]
	if len(client.Servers) == 0 {
		client.Servers = []string{"127.0.0.1"}
	}
	var options []string
	for line := range strings.Lines(text) {
		if rest, hasOptions := strings.CutPrefix(line, "options"); hasOptions {
			options = append(options, strings.Fields(rest)...)
		}
	}
	c := config{
		hostname: hostname, client: *client, serverTimeout: min(time.Duration(client.Timeout)*time.Second, maxTimeout), protocol: "udp",
		edns: slices.Contains(options, "edns0"), noAAAA: slices.Contains(options, "no-aaaa"),
	}
	if slices.Contains(options, "use-vc") {
		c.protocol = "tcp"
	}
	return c
}

// hostKey returns a name in lower case, without a dot at its end.
func hostKey(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func parseHosts(text string) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{}
	// Blocked names have the same address, so they share a slice. It has no spare capacity, so
	// append copies it.
	var shared []netip.Addr
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		ip, err := netip.ParseAddr(words[0])
		if err != nil {
			continue
		}
		ip = ip.Unmap()
		if !slices.Contains(shared, ip) {
			shared = []netip.Addr{ip}
		}
		for _, name := range words[1:] {
			key := hostKey(name)
			if earlier := hosts[key]; earlier != nil {
				hosts[key] = append(earlier, ip)
			} else {
				hosts[key] = shared
			}
		}
	}
	return hosts
}
