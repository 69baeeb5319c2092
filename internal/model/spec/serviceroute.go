package spec

import (
	"net/netip"
	"time"
)

// ServiceUpdate notifies a node of changes to the cluster's Services. A receiver may keep
// references to the data, but must not modify it.
type ServiceUpdate struct {
	// Full is true if the update lists every Service, and not only the changes. The first update
	// after an agent connects is always full.
	Full bool
	// CIDR is the range that contains every cluster IP. It is the zero Prefix if the coordinator
	// does not allocate cluster IPs.
	CIDR netip.Prefix
	// Services maps each new or changed Service to its route, and each deleted Service to nil.
	// Within one update, a cluster IP or node port may move from one Service to another.
	Services map[ObjectName]*ServiceRoute
}

// ServiceRoute contains the data that a node needs to resolve a Service's name and forward its
// traffic.
type ServiceRoute struct {
	// ClusterIP is the virtual IPv4 address. It is the zero Addr for headless and ExternalName
	// Services.
	ClusterIP netip.Addr `json:"ClusterIP"`
	// ExternalName is the host name that the Service is an alias for, or empty.
	ExternalName string `json:"ExternalName"`
	// Ports has the same order as ServiceSpec.Ports.
	Ports []RoutePort `json:"Ports"`
	// Endpoints lists the ready endpoints, sorted by address. Their Pod and PodUID fields are not
	// set. Their Node field may be empty if a user wrote the endpoints.
	Endpoints []Endpoint `json:"Endpoints"`
	// Terminating lists the terminating pods that still pass their readiness probes, in the same
	// form as Endpoints. As in kube-proxy, these pods get traffic only if no ready endpoint can
	// take it. The list is empty for a Service without a cluster IP.
	Terminating []Endpoint `json:"Terminating"`
	// Unreachable counts the Service's pods whose nodes do not answer. These pods are in neither
	// Endpoints nor Terminating.
	Unreachable int32 `json:"Unreachable"`
	// Affinity is how long an idle client remains assigned to the same endpoint. A value of 0
	// disables session affinity.
	Affinity time.Duration `json:"Affinity"`
	// InternalLocal makes each node send cluster IP traffic only to the endpoints on that node.
	InternalLocal bool `json:"InternalLocal"`
	// ExternalLocal makes each node send NodePort traffic only to the endpoints on that node.
	ExternalLocal bool `json:"ExternalLocal"`
}

// RoutePort is a port of a ServiceRoute.
type RoutePort struct {
	// Name is unique in the Service and may be empty.
	Name string `json:"Name"`
	// Protocol is TCP or UDP.
	Protocol string `json:"Protocol"`
	// Port is the port number at the cluster IP.
	Port int32 `json:"Port"`
	// NodePort is the port that is opened on every node, or 0 if there is none.
	NodePort int32 `json:"NodePort"`
	// DirectPort is the port for clients that connect to pods directly. Proxies must use
	// Endpoint.TargetPort instead, because the port may differ between pods.
	DirectPort int32 `json:"DirectPort"`
}

// TargetPort returns the port number on which the endpoint serves the Service port p. It returns
// false if the endpoint does not serve p.
func (e Endpoint) TargetPort(p RoutePort) (int32, bool) {
	for _, has := range e.Ports {
		if has.Name == p.Name && has.Protocol == p.Protocol {
			return has.Port, true
		}
	}
	return 0, false
}
