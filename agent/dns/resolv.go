package dns

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxDomain limits the length of a search domain in bytes. Some versions of glibc abort the program
// if a search domain is longer.
const maxDomain = 253

// resolv is the part of a resolv.conf that the kubelet passes to pods.
type resolv struct{ servers, searches, options []string }

// parseResolv reads a resolv.conf as the kubelet does. If there are several "search" lines, only
// the last one is used. Lines that start with "domain" or "sortlist" are ignored.
func parseResolv(text string) (r resolv) {
	for line := range strings.Lines(text) {
		switch words := strings.Fields(line); {
		case len(words) > 1 && words[0] == "nameserver":
			r.servers = append(r.servers, words[1])
		case len(words) > 0 && words[0] == "search":
			r.searches = nil
			for _, domain := range words[1:] {
				// Skip the search domain ".", which systemd-resolved writes. With that domain,
				// programs that use the C library musl 1.2.3 can't resolve names outside the
				// cluster.
				if domain != "." {
					r.searches = append(r.searches, strings.TrimSuffix(domain, "."))
				}
			}
		case len(words) > 0 && words[0] == "options":
			for _, option := range words[1:] {
				r.setOption(option)
			}
		}
	}
	return r
}

// setOption adds "NAME" or "NAME:VALUE", and removes an earlier option of that name.
func (r *resolv) setOption(option string) {
	name, _, _ := strings.Cut(option, ":")
	r.options = append(slices.DeleteFunc(r.options, func(o string) bool { return strings.HasPrefix(o+":", name+":") }), option)
}

// ResolvConf returns the content of a pod's /etc/resolv.conf. The result named omitted lists the
// name servers and search domains that were left out because they exceed Kubernetes' limits.
//
// The argument server is the IP address of the cluster's DNS server. Pass "" if that server does
// not listen on port 53, because resolv.conf cannot specify a port. The pod then gets the node's
// resolvers. The argument node is the content of the node's resolv.conf.
func ResolvConf(p *spec.Pod, server, node string) (text string, omitted []string) {
	r := parseResolv(node)
	switch {
	case p.Spec.DNSPolicy == spec.DNSNone:
		r = resolv{}
	case p.Spec.ClusterDNS() && server != "":
		searches := []string{p.Namespace + ".svc." + spec.ClusterDomain, "svc." + spec.ClusterDomain, spec.ClusterDomain}
		r = resolv{servers: []string{server}, searches: append(searches, r.searches...), options: []string{"ndots:5"}}
	}
	if d := p.Spec.DNS; d != nil {
		r.servers = append(r.servers, d.Nameservers...)
		r.searches = append(r.searches, d.Searches...)
		for _, o := range d.Options {
			r.setOption(strings.TrimSuffix(o.Name+":"+o.Value, ":"))
		}
	}
	servers := firstUnique(r.servers, spec.MaxNameservers)
	searches := firstUnique(r.searches, spec.MaxSearches)
	searches = slices.DeleteFunc(searches, func(domain string) bool { return len(domain) > maxDomain })
	for len(strings.Join(searches, " ")) > spec.MaxSearchBytes {
		searches = searches[:len(searches)-1]
	}
	omitted = slices.DeleteFunc(slices.Concat(r.servers, r.searches), func(s string) bool {
		return slices.Contains(servers, s) || slices.Contains(searches, s)
	})
	lines := func(keyword, separator string, values []string) string {
		if len(values) == 0 {
			return ""
		}
		return keyword + strings.Join(values, separator) + "\n"
	}
	return lines("search ", " ", searches) + lines("nameserver ", "\nnameserver ", servers) + lines("options ", " ", r.options), omitted
}

// firstUnique returns the first n different values.
func firstUnique(all []string, n int) (out []string) {
	for _, s := range all {
		if len(out) < n && !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}
