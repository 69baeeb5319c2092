package dns

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/spec"
)

// The limits of resolv.conf: the number of search domains, their total length, and the number of name servers.
const (
	maxSearches   = 32
	maxSearchText = 2048
	maxServers    = 3
)

// ResolvConf returns the content of a pod's /etc/resolv.conf, or "" if the pod should use the node's resolv.conf unchanged.
//
// The argument server is the IP address of the cluster's DNS server. Pass "" if that server does not listen on port 53, because
// resolv.conf cannot specify a port. The argument node is the content of the node's resolv.conf.
func ResolvConf(p *spec.Pod, server, node string) string {
	s := &p.Spec
	cluster := s.ClusterDNS() && server != ""
	if !cluster && s.DNS == nil && s.DNSPolicy != spec.DNSNone {
		return ""
	}
	var servers, searches []string
	var options []spec.DNSOption
	if s.DNSPolicy != spec.DNSNone {
		nodeConf, err := dns.ClientConfigFromReader(strings.NewReader(node))
		if err != nil {
			nodeConf = &dns.ClientConfig{}
		}
		if cluster {
			domain := strings.TrimSuffix(Domain, ".")
			searches = []string{p.Namespace + ".svc." + domain, "svc." + domain, domain}
			servers, options = []string{server}, []spec.DNSOption{{Name: "ndots", Value: "5"}}
		} else {
			servers = nodeConf.Servers
		}
		// systemd-resolved writes the domain ".", with which musl 1.2.3 finds no outside name.
		searches = append(searches, slices.DeleteFunc(nodeConf.Search, func(domain string) bool { return domain == "." })...)
	}
	if d := s.DNS; d != nil {
		servers, searches = append(servers, d.Nameservers...), append(searches, d.Searches...)
		for _, o := range d.Options {
			options = slices.DeleteFunc(options, func(had spec.DNSOption) bool { return had.Name == o.Name })
			options = append(options, o)
		}
	}
	return formatResolv(unique(servers), unique(searches), options)
}

func unique(all []string) (out []string) {
	for _, s := range all {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

func formatResolv(servers, searches []string, options []spec.DNSOption) string {
	var b strings.Builder
	for _, s := range servers[:min(len(servers), maxServers)] {
		b.WriteString("nameserver " + s + "\n")
	}
	line, n := "", 0
	for _, s := range searches[:min(len(searches), maxSearches)] {
		if n += len(s) + 1; n > maxSearchText {
			break
		}
		line += " " + s
	}
	if line != "" {
		b.WriteString("search" + line + "\n")
	}
	line = ""
	for _, o := range options {
		line += " " + o.Name
		if o.Value != "" {
			line += ":" + o.Value
		}
	}
	if line != "" {
		b.WriteString("options" + line + "\n")
	}
	return b.String()
}
