package spec

import (
	"net/netip"
	"time"
)

// ServiceProxyReady is the NodeInfo.ServiceProxy of a node on which virtual addresses work.
const ServiceProxyReady = "ready"

// ServiceUpdate tells a node how the cluster's Services have changed. Receivers may keep its contents and must not modify them.
type ServiceUpdate struct {
	// Full means that Services has all of them. The first update of a session is full.
	Full bool
	// CIDR contains every cluster IP. It is invalid if the coordinator allocates none.
	CIDR netip.Prefix
	// Services are the new and the changed ones, and nil for deleted ones. An address or a node port may move between them.
	Services map[ObjectName]*ServiceRoute
}

// ServiceRoute is what a node needs to know to resolve a Service's name and to forward its traffic.
type ServiceRoute struct {
	// ClusterIP is the virtual IPv4 address. It is invalid for headless and ExternalName Services.
	ClusterIP netip.Addr
	// ExternalName is the host name that the Service is an alias for, or empty.
	ExternalName string
	// Ports are in the Service's order.
	Ports []RoutePort
	// Endpoints are the ready ones, sorted by address, without Pod and PodUID. Node may be empty for those that users wrote.
	Endpoints []Endpoint
	// Unreachable counts the pods that are missing from Endpoints because their nodes do not answer.
	Unreachable int32
	// Affinity is how long an idle client stays with its endpoint; 0 means no session affinity.
	Affinity time.Duration
	// InternalLocal and ExternalLocal restrict traffic to the cluster IP and to the node ports to the endpoints on the same node.
	InternalLocal, ExternalLocal bool
}

// RoutePort is a port of a ServiceRoute.
type RoutePort struct {
	// Name is unique in the Service and may be empty. Protocol is TCP or UDP.
	Name, Protocol string
	// Port is the port of the cluster IP. NodePort is the port of every node's address, or 0.
	Port, NodePort int32
	// DirectPort is the port for clients that dial pods directly. To forward traffic use Endpoint.TargetPort: pods may differ.
	DirectPort int32
}

// TargetPort returns the endpoint's port for a port of its Service, or false if the endpoint does not serve that port.
func (e Endpoint) TargetPort(p RoutePort) (int32, bool) {
	for _, has := range e.Ports {
		if has.Name == p.Name && has.Protocol == p.Protocol {
			return has.Port, true
		}
	}
	return 0, false
}
