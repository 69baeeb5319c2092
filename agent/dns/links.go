package dns

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

// maxLinkBytes limits the service links of a container to about 300 Services. In Kubernetes a large namespace can make every exec fail
// with E2BIG.
const maxLinkBytes = 32 << 10

// ServiceLinks returns NAME_SERVICE_HOST, NAME_SERVICE_PORT and NAME_SERVICE_PORT_PORTNAME for the Services of a namespace that have
// ports, as "NAME=value". Services are sorted by name, and those beyond 32 KiB are omitted. known is false before the first full update.
func (n *Names) ServiceLinks(namespace string) (links []string, known bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	size := 0
	for _, service := range slices.Sorted(maps.Keys(n.ports[namespace])) {
		ports, prefix := n.ports[namespace][service], variableName(service)+"_SERVICE_"
		own := []string{
			prefix + "HOST=" + service + "." + namespace + "." + strings.TrimSuffix(services, "."),
			fmt.Sprintf("%sPORT=%d", prefix, ports[0].Port),
		}
		for _, p := range ports {
			if p.Name != "" {
				own = append(own, fmt.Sprintf("%sPORT_%s=%d", prefix, variableName(p.Name), p.Port))
			}
		}
		if size += len(strings.Join(own, " ")); size > maxLinkBytes {
			break
		}
		links = append(links, own...)
	}
	return links, n.known
}

func variableName(label string) string { return strings.ToUpper(strings.ReplaceAll(label, "-", "_")) }

func (n *Names) setPortsLocked(name spec.ObjectName, ports []spec.EndpointPort) {
	if len(ports) == 0 {
		if delete(n.ports[name.Namespace], name.Name); len(n.ports[name.Namespace]) == 0 {
			delete(n.ports, name.Namespace)
		}
		return
	}
	if n.ports[name.Namespace] == nil {
		n.ports[name.Namespace] = map[string][]spec.EndpointPort{}
	}
	n.ports[name.Namespace][name.Name] = ports
}
