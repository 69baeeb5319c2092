package resolve

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

// The modules of nsswitch.conf(5) that this package implements.
const moduleFiles, moduleDNS = "files", "dns"

var (
	// hostsLine matches the modules for host names in nsswitch.conf.
	hostsLine = regexp.MustCompile(`(?m)^[ \t]*hosts[ \t]*:([^#\n]*)`)
	// moduleWithActions matches a module and the actions behind it, such as "dns
	// [NOTFOUND=return]".
	moduleWithActions = regexp.MustCompile(`([^\s\[]+)\s*(\[[^\]]*\])?`)
	// returnsIfNotFound matches the actions that end a lookup if the module does not know the name.
	returnsIfNotFound = regexp.MustCompile(`(?i)[\[\s](NOTFOUND|!UNAVAIL|!TRYAGAIN|!SUCCESS)\s*=\s*return`)

	onlyDNS     = []source{{module: moduleDNS}}
	filesAndDNS = []source{{module: moduleFiles}, {module: moduleDNS}}
)

// source is a module of nsswitch.conf.
type source struct {
	module string
	// isFinal means that the later modules are skipped if this module does not know the name.
	isFinal bool
}

// parseSources returns the modules for host names, each at most once.
func parseSources(nsswitch string) []source {
	line := hostsLine.FindStringSubmatch(nsswitch)
	if line == nil {
		return filesAndDNS
	}
	var sources []source
	for _, match := range moduleWithActions.FindAllStringSubmatch(line[1], -1) {
		added := []source{{module: match[1], isFinal: returnsIfNotFound.MatchString(match[2])}}
		// This module asks systemd-resolved, which reads the hosts file, and is usually also the
		// name server of resolv.conf.
		if match[1] == "resolve" {
			added = filesAndDNS
		}
		for _, s := range added {
			if !slices.ContainsFunc(sources, func(earlier source) bool { return earlier.module == s.module }) {
				sources = append(sources, s)
			}
		}
	}
	return sources
}

// isForMDNS reports whether a module is one of nss-mdns, and the host is a name that it resolves.
// By default, these are only the names with two labels, so db.cluster.local is left to the name
// servers.
func isForMDNS(module, host string) bool {
	if !strings.HasPrefix(module, "mdns") {
		return false
	}
	_, domain, _ := strings.Cut(hostKey(host), ".")
	return domain == "local"
}

// hasLocalZone reports whether a name server has a SOA record for "local". nss-mdns then leaves all
// names to the name servers.
func (l *lookup) hasLocalZone(ctx context.Context) bool {
	// A dead server must not use up the time of the attempt.
	ctx, cancel := context.WithTimeout(ctx, l.budget/2)
	defer cancel()
	best := race.Run(ctx, l.client.Servers, l.headStart, func(ctx context.Context, address string) (bool, *Fault) {
		response, fault := l.exchange(ctx, route{server: check.ParseNameserver(address), edns: l.edns}, "local.", dns.TypeSOA)
		if fault != nil {
			return false, fault
		}
		// A fault lets the race continue, because an earlier server may be slow and may have the
		// zone.
		if len(response.Answer) == 0 {
			return false, NoAddress("")
		}
		return true, nil
	})
	return best.Value
}

// mayKnow reports whether a module that this package lacks may know a host that the name servers
// don't know.
func (c *config) mayKnow(module, host string) bool {
	name := hostKey(host)
	switch {
	case strings.HasPrefix(module, "mdns"):
		return false
	case module == "myhostname":
		// See nss-myhostname(8).
		isLocalhost := strings.HasSuffix("."+strings.TrimSuffix(name, ".localdomain"), ".localhost")
		return isLocalhost || name == hostKey(c.hostname) || name == "_gateway" || name == "_outbound"
	}
	// Modules such as wins, libvirt and mymachines know machines by a single label. For other
	// names, the name servers decide.
	return !strings.Contains(name, ".")
}

func lacksModule(module string) *Fault {
	return errored("resolve: the node looks up this name with %s (nsswitch.conf), which muster lacks: use an address or dnsConfig", module)
}
