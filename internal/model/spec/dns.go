package spec

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// ClusterDomain is the cluster's DNS domain.
const ClusterDomain = "cluster.local"

// These are Kubernetes' limits for a pod's resolv.conf.
const (
	// MaxNameservers limits the number of name servers.
	MaxNameservers = 3
	// MaxSearches limits the number of search domains.
	MaxSearches = 32
	// MaxSearchBytes limits the total length of the search domains, including the spaces between
	// them.
	MaxSearchBytes = 2048
)

const (
	maxDNSOptions  = 32
	maxHostAliases = 1024
)

// isPlainIP reports whether s is an IP address in a form that Kubernetes accepts. Kubernetes
// rejects an address with a zone, such as "fe80::1%eth0", and an IPv4-mapped address, such as
// "::ffff:10.0.0.1".
func isPlainIP(s string) bool {
	ip, err := netip.ParseAddr(s)
	return err == nil && ip.Zone() == "" && !ip.Is4In6()
}

func validateHosts(at string, s *PodSpec) validation.List {
	var errs validation.List
	if s.Subdomain != "" {
		errs.Syntax(at+".subdomain", s.Subdomain, validation.CheckDNSLabel)
	}
	errs.AtMost(at+".hostAliases", len(s.HostAliases), maxHostAliases)
	for i, a := range s.HostAliases {
		at := fmt.Sprintf("%s.hostAliases[%d]", at, i)
		if !isPlainIP(a.IP) {
			errs.Add(at+".ip", validation.Invalid, a.IP, "must be a valid IP address")
		}
		for j, name := range a.Hostnames {
			errs.Syntax(fmt.Sprintf("%s.hostnames[%d]", at, j), name, validation.CheckSubdomain)
		}
	}
	return errs
}

func validateDNS(at string, s *PodSpec) validation.List {
	errs := validateHosts(at, s)
	switch s.DNSPolicy {
	case "", DNSClusterFirst, DNSClusterFirstWithHostNet, DNSDefault:
	case DNSNone:
		if s.DNS == nil || len(s.DNS.Nameservers) == 0 {
			errs.Add(at+".dnsConfig.nameservers", validation.Required, nil, `must provide at least one DNS nameserver when dnsPolicy is "None"`)
		}
	default:
		errs.Add(at+".dnsPolicy", validation.NotSupported, s.DNSPolicy,
			`supported values: "ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"`)
	}
	if s.DNS == nil {
		return errs
	}
	at += ".dnsConfig"
	errs.AtMost(at+".nameservers", len(s.DNS.Nameservers), MaxNameservers)
	for i, n := range s.DNS.Nameservers {
		if !isPlainIP(n) {
			errs.Add(fmt.Sprintf("%s.nameservers[%d]", at, i), validation.Invalid, n, "must be a valid IP address")
		}
	}
	errs.AtMost(at+".searches", len(s.DNS.Searches), MaxSearches)
	if n := len(strings.Join(s.DNS.Searches, " ")); n > MaxSearchBytes {
		errs.Add(at+".searches", validation.Invalid, n, fmt.Sprintf("must not have more than %d characters, including spaces", MaxSearchBytes))
	}
	for i, n := range s.DNS.Searches {
		// In a search domain, Kubernetes allows underscores inside a DNS label, and one underscore
		// at the start of a label. CheckSubdomain rejects underscores, so remove or replace them
		// first.
		plain := strings.NewReplacer("._", ".", "_", "-").Replace("." + strings.TrimSuffix(n, "."))[1:]
		if why := validation.CheckSubdomain(plain); n != "." && why != "" {
			errs.Add(fmt.Sprintf("%s.searches[%d]", at, i), validation.Invalid, n, why)
		}
	}
	errs.AtMost(at+".options", len(s.DNS.Options), maxDNSOptions)
	for i, o := range s.DNS.Options {
		at := fmt.Sprintf("%s.options[%d]", at, i)
		if o.Name == "" {
			errs.Add(at, validation.Required, nil, "must not be empty")
		}
		if strings.ContainsAny(o.Name+o.Value, " \t\n\r\x00") || len(o.Name)+len(o.Value) > 255 {
			errs.Add(at, validation.Invalid, o.Name, "must be at most 255 characters and contain no whitespace")
		}
	}
	return errs
}

// The values of PodSpec.DNSPolicy, as in Kubernetes.
const (
	DNSClusterFirst            = "ClusterFirst"
	DNSClusterFirstWithHostNet = "ClusterFirstWithHostNet"
	DNSDefault                 = "Default"
	DNSNone                    = "None"
)

// DNSConfig contains additional entries for a pod's /etc/resolv.conf.
type DNSConfig struct {
	// Nameservers lists up to 3 IP addresses.
	Nameservers []string `json:"Nameservers"`
	// Searches lists up to 32 search domains.
	Searches []string `json:"Searches"`
	// Options lists up to 32 resolver options.
	Options []DNSOption `json:"Options"`
}

// HostAlias is a line in a pod's /etc/hosts.
type HostAlias struct {
	// IP is an IPv4 or IPv6 address.
	IP string `json:"IP"`
	// Hostnames lists the names of the address. Each is a DNS subdomain.
	Hostnames []string `json:"Hostnames"`
}

// DNSOption is a resolver option such as ndots. Value may be empty.
type DNSOption struct {
	Name  string `json:"Name"`
	Value string `json:"Value"`
}

// ClusterDNS reports whether the pod uses the cluster's DNS server.
func (s *PodSpec) ClusterDNS() bool {
	switch s.DNSPolicy {
	case DNSClusterFirstWithHostNet:
		return true
	case "", DNSClusterFirst:
		return !s.HostNetwork
	}
	return false
}
