package dns

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxLinkBytes limits the total size of the Service environment variables in a container. It is
// enough for about 120 Services. Without a limit, many Services could make the environment so large
// that starting a program fails with E2BIG. Kubernetes has that problem.
const maxLinkBytes = 32 << 10

// ServiceLinks returns the environment variables for the Services of a namespace, as "NAME=value".
// It adds Services in the order of their names, and stops before the total size exceeds 32 KiB. The
// second result reports whether Update has received the full list of Services yet.
func (n *Names) ServiceLinks(namespace string) (links []string, known bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	size := 0
	for _, service := range slices.Sorted(maps.Keys(n.all[namespace])) {
		own := serviceLinks(namespace, service, n.all[namespace][service], n.virtual)
		size += len(strings.Join(own, " "))
		if size > maxLinkBytes {
			break
		}
		links = append(links, own...)
	}
	return links, n.known
}

func variableName(label string) string { return strings.ToUpper(strings.ReplaceAll(label, "-", "_")) }

// serviceLinks returns the environment variables that the kubelet would set for a Service. A
// Service without a working cluster IP gets only the NAME_SERVICE_* variables. They then contain
// the Service's DNS name and the ports of its pods.
func serviceLinks(namespace, service string, r *spec.ServiceRoute, virtual bool) (links []string) {
	if len(r.Ports) == 0 {
		return nil
	}
	add := func(suffix string, value any) {
		links = append(links, fmt.Sprintf("%s_%s=%v", variableName(service), suffix, value))
	}
	host := service + "." + namespace + "." + strings.TrimSuffix(services, ".")
	virtual = virtual && r.ClusterIP.IsValid()
	if virtual {
		host = r.ClusterIP.String()
	}
	add("SERVICE_HOST", host)
	for i, p := range r.Ports {
		port := p.DirectPort
		if virtual {
			port = p.Port
			protocol, prefix := strings.ToLower(p.Protocol), fmt.Sprintf("PORT_%d_%s", port, p.Protocol)
			url := fmt.Sprintf("%s://%s:%d", protocol, host, port)
			if i == 0 {
				add("PORT", url)
			}
			add(prefix, url)
			add(prefix+"_PROTO", protocol)
			add(prefix+"_PORT", port)
			add(prefix+"_ADDR", host)
		}
		if i == 0 {
			add("SERVICE_PORT", port)
		}
		if p.Name != "" {
			add("SERVICE_PORT_"+variableName(p.Name), port)
		}
	}
	return links
}
