package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxHostname is the length to which the kubelet cuts a host name. It is the limit of a DNS
	// label.
	maxHostname = 63
	// maxFQDN is the longest host name that Linux accepts (HOST_NAME_MAX).
	maxFQDN   = 64
	nodeHosts = "/etc/hosts"
	// standardHosts has the lines that the kubelet writes for every pod without hostNetwork.
	standardHosts = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n" +
		"fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n"
)

// hostname returns the host name inside a pod. With hostNetwork it is the machine's, even if the
// pod sets a name.
func hostname(p *spec.Pod) string {
	if p.Spec.HostNetwork {
		name, _ := os.Hostname() // uname does not fail
		return name
	}
	names := podNames(p)
	if p.Spec.SetHostnameAsFQDN {
		return names[0]
	}
	return names[len(names)-1]
}

// podNames returns the host names that /etc/hosts lists for the pod's address. The first name is
// what "hostname -f" prints in the pod. If that name includes a domain, the second name is the
// short form without the domain.
func podNames(p *spec.Pod) []string {
	name := cmp.Or(p.Spec.HostnameOverride, p.Spec.Hostname, p.Name)
	name = strings.TrimRight(name[:min(len(name), maxHostname)], "-.")
	if p.Spec.Subdomain == "" || p.Spec.HostnameOverride != "" {
		return []string{name}
	}
	return []string{fmt.Sprintf("%s.%s.%s.svc.%s", name, p.Spec.Subdomain, p.Namespace, spec.ClusterDomain), name}
}

// hosts returns the content of a pod's /etc/hosts. If the pod uses hostNetwork, the content begins
// with a copy of nodeFile. The comment lines in the result are the same as the kubelet's, because
// some programs search for them to detect that they run in a pod.
func hosts(p Pod, nodeFile string) (string, error) {
	var b strings.Builder
	if p.Spec.HostNetwork {
		node, err := os.ReadFile(nodeFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", fmt.Errorf("hostNetwork: %w", err)
		}
		fmt.Fprintf(&b, "# Kubernetes-managed hosts file (host network).\n%s", node)
	} else {
		fmt.Fprintf(&b, "# Kubernetes-managed hosts file.\n%s%s\t%s\n", standardHosts, p.IP, strings.Join(podNames(p.Pod), "\t"))
	}
	if len(p.Spec.HostAliases) > 0 {
		b.WriteString("\n# Entries added by HostAliases.\n")
	}
	for _, a := range p.Spec.HostAliases {
		fmt.Fprintf(&b, "%s\t%s\n", a.IP, strings.Join(a.Hostnames, "\t"))
	}
	return b.String(), nil
}
