package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapService(m *Mapper, s *spec.Service) {
	mapServiceSpec(m.Object("spec"), &s.Spec)
	m.Ignore("status")
	m.emit(JSON{"status": JSON{"loadBalancer": JSON{}}})
}

func mapServiceSpec(m *Mapper, s *spec.ServiceSpec) {
	m.Field("type", &s.Type)
	m.emit(JSON{"type": spec.ServiceClusterIP})
	m.Field("selector", &s.Selector)
	List(m, "ports", &s.Ports, mapServicePort)
	m.Field("publishNotReadyAddresses", &s.PublishNotReady)
	m.Field("externalName", &s.ExternalName)
	m.Field("internalTrafficPolicy", &s.InternalPolicy)
	m.Field("externalTrafficPolicy", &s.ExternalPolicy)
	m.Field("sessionAffinity", &s.Affinity)
	affinity := m.Object("sessionAffinityConfig").Object("clientIP")
	if affinity.Field("timeoutSeconds", &s.AffinitySeconds) && s.AffinitySeconds == 0 && s.Affinity == spec.AffinityClientIP {
		affinity.fail("timeoutSeconds", validation.Invalid, 0, "must be greater than 0")
	}
	m.Field("clusterIP", &s.ClusterIP)
	var clusterIPs []string
	m.Field("clusterIPs", &clusterIPs)
	for i, ip := range clusterIPs {
		s.ClusterIP = cmp.Or(s.ClusterIP, ip)
		if i > 0 || ip != s.ClusterIP {
			m.fail(fmt.Sprintf("clusterIPs[%d]", i), validation.Invalid, ip, "must be the only address and equal clusterIP")
		}
	}
	if s.ClusterIP != "" {
		m.emit(JSON{"clusterIPs": []string{s.ClusterIP}, "ipFamilies": []string{"IPv4"}, "ipFamilyPolicy": "SingleStack"})
	}
	m.Ignore("loadBalancerClass loadBalancerIP loadBalancerSourceRanges healthCheckNodePort allocateLoadBalancerNodePorts")
	m.Ignore("trafficDistribution ports.appProtocol")
}

func mapServicePort(m *Mapper, p *spec.ServicePort) {
	m.Field("name", &p.Name)
	m.Field("protocol", &p.Protocol)
	m.Field("port", &p.Port)
	m.port("targetPort", &p.Target)
	m.Field("nodePort", &p.NodePort)
}

// subset is a group of endpoints with the same ports. Kubernetes groups endpoints in this way, but
// spec.Endpoints has a single list.
type subset struct {
	ready, notReady []spec.Endpoint
	ports           []spec.EndpointPort
}

// mapEndpoints maps an Endpoints object and also validates it. Validation errors need the manifest
// path of each endpoint, which only this function knows.
func mapEndpoints(m *Mapper, e *spec.Endpoints) {
	var addressPaths, portPaths []string
	List(m, "subsets", new(groupByPorts(e.Endpoints)), func(m *Mapper, s *subset) {
		List(m, "ports", &s.ports, mapEndpointPort)
		addresses := func(field string, list *[]spec.Endpoint, ready bool) {
			List(m, field, list, func(address *Mapper, x *spec.Endpoint) {
				mapEndpointAddress(address, x, e.Namespace)
				if !m.encoding() {
					x.Ready = ready
					x.Ports = s.ports
					e.Endpoints = append(e.Endpoints, *x)
					addressPaths = append(addressPaths, address.path)
					portPaths = append(portPaths, m.path+".ports")
				}
			})
		}
		addresses("addresses", &s.ready, true)
		addresses("notReadyAddresses", &s.notReady, false)
	})
	m.emit(JSON{"subsets": []JSON{}})
	if m.validating {
		e.Namespace = cmp.Or(e.Namespace, "default")
		m.decoder.addValidationErrors(spec.ValidateEndpoints(e, func(i int) (address, ports string) { return addressPaths[i], portPaths[i] }))
	}
}

func mapEndpointAddress(m *Mapper, e *spec.Endpoint, namespace string) {
	m.Field("ip", &e.IP)
	m.Field("hostname", &e.Hostname)
	m.Field("nodeName", &e.Node)
	m.Ignore("targetRef")
	if e.Pod != "" {
		m.emit(JSON{"targetRef": JSON{"kind": "Pod", "namespace": namespace, "name": e.Pod, "uid": e.PodUID}})
	}
}

func mapEndpointPort(m *Mapper, p *spec.EndpointPort) {
	m.Field("name", &p.Name)
	m.Field("port", &p.Port)
	m.Field("protocol", &p.Protocol)
	m.Ignore("appProtocol")
	if !m.encoding() {
		p.Protocol = cmp.Or(p.Protocol, "TCP")
	}
}

// groupByPorts groups the endpoints that have the same ports. The order of the groups is
// deterministic.
func groupByPorts(endpoints []spec.Endpoint) (subsets []subset) {
	byPorts := map[string]subset{}
	for _, e := range endpoints {
		key := fmt.Sprint(each(e.Ports, func(p *spec.EndpointPort) JSON { return encode(p, mapEndpointPort) }))
		s := byPorts[key]
		s.ports = e.Ports
		if e.Ready {
			s.ready = append(s.ready, e)
		} else {
			s.notReady = append(s.notReady, e)
		}
		byPorts[key] = s
	}
	for _, key := range slices.Sorted(maps.Keys(byPorts)) {
		subsets = append(subsets, byPorts[key])
	}
	return subsets
}
