package discovery

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/integrations/kubeclient"
)

// This file finds the port at which clients reach a listener of a Gateway. That is usually the
// listener's own port. But the listeners of Traefik have the ports of its pod, such as 8443, and
// its Service maps 443 to that port.

// servicePort is a port of a Service.
type servicePort struct {
	Protocol string
	Port     int
	// TargetPort is a name or a number. A number from JSON is a float64.
	TargetPort any
}

func (p servicePort) isTCP() bool { return cmp.Or(p.Protocol, "TCP") == "TCP" }

// leadsTo reports whether the port's target is a listener. Traefik's chart names the target port,
// and gives the listener the same name.
func (p servicePort) leadsTo(l listener) bool {
	return p.TargetPort == l.Name || p.TargetPort == float64(l.Port)
}

// parseListenerPorts reads the values of --listener-port. The result has the port for clients by
// the port of the listener.
func parseListenerPorts(pairs []string) (map[int]int, error) {
	ports := map[int]int{}
	for _, pair := range pairs {
		left, right, _ := strings.Cut(pair, "=")
		inner, innerErr := strconv.ParseUint(left, 10, 16)
		outer, outerErr := strconv.ParseUint(right, 10, 16)
		if innerErr != nil || outerErr != nil || inner == 0 || outer == 0 {
			return nil, fmt.Errorf("--listener-port %q: want two ports from 1 to 65535, such as 8443=443", pair)
		}
		ports[int(inner)] = int(outer)
	}
	return ports, nil
}

// clientPort returns the port at which clients reach a listener. It looks for the Gateway's Service
// in the namespace scope, or in all namespaces if that is "". It returns an error only if a request
// to the API server fails.
func (k *kubernetes) clientPort(ctx context.Context, r *round, gateway kubeObject, l listener, scope string) (int, error) {
	if port, isSet := k.listenerPorts[l.Port]; isSet {
		return port, nil
	}
	if l.Port == defaultPorts[l.Protocol] {
		return l.Port, nil
	}
	services, err := k.listAll(ctx, kubeclient.Services, scope)
	if kubeclient.Code(err) == http.StatusForbidden {
		r.warn("gateway "+gateway.Metadata.Namespace+"/"+gateway.Metadata.Name,
			fmt.Sprintf("probing the listener's port %d, although a Service may map another one to it: "+
				"allow discovery to list Services, or pass --listener-port", l.Port))
		return l.Port, nil
	}
	if err != nil {
		return 0, err
	}
	var mapped []int
	for _, service := range servicesOf(gateway, services) {
		for _, port := range service.Spec.Ports {
			if port.isTCP() && port.Port == l.Port {
				return l.Port, nil
			}
			if port.isTCP() && port.leadsTo(l) {
				mapped = append(mapped, port.Port)
			}
		}
	}
	if len(mapped) == 0 {
		return l.Port, nil
	}
	if slices.Contains(mapped, defaultPorts[l.Protocol]) {
		return defaultPorts[l.Protocol], nil
	}
	return slices.Min(mapped), nil
}

// servicesOf returns the Services that may stand in front of a Gateway. The Gateway API has no
// reference for that. So these are the Services that have one of the Gateway's addresses. If there
// are none, they are the LoadBalancers in the Gateway's namespace.
func servicesOf(gateway kubeObject, services []kubeObject) []kubeObject {
	isOwn := map[string]bool{}
	for _, address := range gateway.Status.Addresses {
		isOwn[address.Value] = true
	}
	var byAddress, byNamespace []kubeObject
	for _, service := range services {
		if slices.ContainsFunc(service.outsideAddresses(), func(address string) bool { return isOwn[address] }) {
			byAddress = append(byAddress, service)
		}
		if service.Spec.Type == "LoadBalancer" && service.Metadata.Namespace == gateway.Metadata.Namespace {
			byNamespace = append(byNamespace, service)
		}
	}
	if byAddress != nil {
		return byAddress
	}
	return byNamespace
}

// outsideAddresses returns the IP addresses and host names at which a Service is reached from
// outside of its cluster.
func (o *kubeObject) outsideAddresses() []string {
	addresses := slices.Clone(o.Spec.ExternalIPs)
	for _, entry := range o.Status.LoadBalancer.Ingress {
		addresses = append(addresses, cmp.Or(entry.IP, entry.Hostname))
	}
	return addresses
}
