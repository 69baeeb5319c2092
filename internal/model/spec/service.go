package spec

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// The values of ServiceSpec's fields, as in Kubernetes.
const (
	ClusterIPNone = "None"

	ServiceClusterIP    = "ClusterIP"
	ServiceNodePort     = "NodePort"
	ServiceLoadBalancer = "LoadBalancer"
	ServiceExternalName = "ExternalName"

	AffinityNone, AffinityClientIP = "None", "ClientIP"
	TrafficCluster, TrafficLocal   = "Cluster", "Local"
	MinNodePort, MaxNodePort       = 30000, 32767
)

const (
	defaultAffinitySeconds, maxAffinitySeconds = 10800, 86400
	// maxEndpoints limits the number of addresses in user-written Endpoints. Kubernetes truncates
	// its lists to the same length.
	maxEndpoints = 1000
)

// Service provides a DNS name and a virtual address for a set of ready pods.
type Service struct {
	Meta
	Spec ServiceSpec
}

// ServiceSpec is the desired state of a Service.
type ServiceSpec struct {
	// Selector selects pods by label. If it is empty, users write the Endpoints themselves.
	Selector map[string]string
	// Ports has at most 100 entries. A Service with a virtual address needs at least one port.
	Ports []ServicePort
	// ClusterIP is the virtual IPv4 address, or None for a headless Service. If it is empty, the
	// coordinator allocates an address.
	ClusterIP string
	// PublishNotReady treats unready and terminating pods as ready endpoints.
	PublishNotReady bool
	// Type is ClusterIP (the default), NodePort, LoadBalancer or ExternalName.
	Type string
	// ExternalName is used if Type is ServiceExternalName. The Service is then a DNS alias for this
	// host name.
	ExternalName string
	// Affinity is the session affinity, either None (the default) or ClientIP.
	Affinity string
	// AffinitySeconds is the timeout of a ClientIP affinity. It is between 1 and 86400, and
	// defaults to 10800.
	AffinitySeconds int32
	// InternalPolicy and ExternalPolicy are the traffic policies, either Cluster (the default) or
	// Local. ExternalPolicy is empty if the Service has no node ports.
	InternalPolicy, ExternalPolicy string
}

// NeedsAddress reports whether the Service is of a kind that has a virtual address.
func (s *ServiceSpec) NeedsAddress() bool {
	return s.ClusterIP != ClusterIPNone && s.Type != ServiceExternalName
}

// HasNodePorts reports whether the Service is of a type that has node ports.
func (s *ServiceSpec) HasNodePorts() bool {
	return s.Type == ServiceNodePort || s.Type == ServiceLoadBalancer
}

// SelectsPods reports whether the Service's endpoints are computed from pods.
func (s *ServiceSpec) SelectsPods() bool { return len(s.Selector) > 0 && s.Type != ServiceExternalName }

// Address returns the virtual address, or the zero Addr.
func (s *ServiceSpec) Address() netip.Addr {
	ip, _ := netip.ParseAddr(s.ClusterIP)
	return ip
}

// ServicePort is a port of a Service.
type ServicePort struct {
	// Name is a DNS-1123 label that is unique in the Service. It may be empty if the Service has
	// only one port.
	Name string
	// Protocol is TCP (the default) or UDP.
	Protocol string
	// Port is the port number, from 1 to 65535.
	Port int32
	// Target is the port on the pods. It defaults to Port.
	Target PortRef
	// NodePort is between MinNodePort and MaxNodePort. If it is 0 and the Service's type needs node
	// ports, the coordinator allocates a port.
	NodePort int32
}

// Endpoints lists the addresses that receive the traffic of one Service. It is usually computed by
// the package coordinator/network/endpoints, and not stored. Only an Endpoints object that a user
// created is stored.
type Endpoints struct {
	// Meta has the name, namespace and labels of the Service. Meta.Revision is the highest store
	// revision of the data from which the endpoints were computed.
	Meta
	// Endpoints are sorted by address.
	Endpoints []Endpoint
}

// Endpoint is one address behind a Service.
type Endpoint struct {
	IP string `json:"IP"`
	// Ready means that the endpoint should receive traffic.
	Ready bool `json:"Ready"`
	// Pod, PodUID, Hostname and Node describe the pod that has this address.
	Pod      string `json:"Pod"`
	PodUID   string `json:"PodUID"`
	Hostname string `json:"Hostname"`
	Node     string `json:"Node"`
	// HostnameIsAlias is true if SRV and PTR records do not use Hostname as the endpoint's name.
	// They then use the endpoint's address with dashes, such as "10-0-0-1". A DNS lookup of
	// Hostname still works.
	HostnameIsAlias bool `json:"HostnameIsAlias,omitzero"`
	// Ports lists the Service's ports that this endpoint serves.
	Ports []EndpointPort `json:"Ports"`
}

// EndpointPort is a port of a Service, resolved to the port number on an endpoint.
type EndpointPort struct {
	Name     string `json:"Name"`
	Protocol string `json:"Protocol"`
	Port     int32  `json:"Port"`
}

// Equal reports whether all fields of e and o are equal.
func (e Endpoint) Equal(o Endpoint) bool {
	return slices.Equal(e.Ports, o.Ports) && e.IP == o.IP && e.Ready == o.Ready &&
		e.Pod == o.Pod && e.PodUID == o.PodUID && e.Hostname == o.Hostname && e.HostnameIsAlias == o.HostnameIsAlias && e.Node == o.Node
}

// DefaultService sets the defaults of unset fields.
func DefaultService(s *Service) {
	s.Namespace = cmp.Or(s.Namespace, "default")
	s.Spec.Type = cmp.Or(s.Spec.Type, ServiceClusterIP)
	s.Spec.Affinity = cmp.Or(s.Spec.Affinity, AffinityNone)
	s.Spec.AffinitySeconds = cmp.Or(s.Spec.AffinitySeconds, defaultAffinitySeconds)
	if s.Spec.Affinity == AffinityNone {
		s.Spec.AffinitySeconds = 0
	}
	if s.Spec.Type != ServiceExternalName {
		s.Spec.InternalPolicy = cmp.Or(s.Spec.InternalPolicy, TrafficCluster)
	}
	if s.Spec.HasNodePorts() {
		s.Spec.ExternalPolicy = cmp.Or(s.Spec.ExternalPolicy, TrafficCluster)
	} else if s.Spec.ExternalPolicy == TrafficCluster {
		s.Spec.ExternalPolicy = ""
	}
	for i := range s.Spec.Ports {
		p := &s.Spec.Ports[i]
		p.Protocol = cmp.Or(p.Protocol, "TCP")
		p.Target = cmp.Or(p.Target, PortRef{Number: p.Port})
	}
}

// ValidateService validates a Service after defaulting.
func ValidateService(s *Service) []validation.FieldError {
	errs := ValidateMeta(&s.Meta)
	if why := validation.CheckDNSLabel(s.Name); s.Name != "" && why != "" {
		errs.Add("metadata.name", validation.Invalid, s.Name, why)
	} else if s.Name != "" && s.Name[0] >= '0' && s.Name[0] <= '9' {
		errs.Add("metadata.name", validation.Invalid, s.Name, "the name of a Service must start with a letter, as it is a name in DNS")
	}
	errs = append(errs, ValidateLabels("spec.selector", s.Spec.Selector)...)
	errs = append(errs, validateServiceType(&s.Spec)...)
	errs = append(errs, validateServiceCheck(s)...)
	errs = append(errs, validateServiceTraffic(&s.Spec)...)
	if len(s.Spec.Ports) == 0 && s.Spec.NeedsAddress() {
		errs.Add("spec.ports", validation.Required, nil, "")
	}
	errs.AtMost("spec.ports", len(s.Spec.Ports), maxPorts)
	type number struct {
		protocol string
		port     int32
	}
	names := map[string]bool{}
	numbers := map[number]bool{}
	nodePorts := map[number]bool{}
	for i, p := range s.Spec.Ports {
		at := fmt.Sprintf("spec.ports[%d]", i)
		if p.Name != "" || len(s.Spec.Ports) > 1 {
			errs = append(errs, validateUniqueName(at+".name", p.Name, names)...)
		}
		errs = append(errs, validatePortRef(at+".port", PortRef{Number: p.Port})...)
		errs = append(errs, validateProtocol(at+".protocol", p.Protocol)...)
		errs = append(errs, validatePortRef(at+".targetPort", p.Target)...)
		if n := (number{p.Protocol, p.Port}); numbers[n] {
			errs.Add(at, validation.Duplicate, fmt.Sprintf("%s/%d", p.Protocol, p.Port), "")
		} else {
			numbers[n] = true
		}
		switch n := (number{p.Protocol, p.NodePort}); {
		case p.NodePort == 0:
		case !s.Spec.HasNodePorts():
			errs.Add(at+".nodePort", validation.Forbidden, nil, "may not be used when `type` is '"+s.Spec.Type+"'")
		case p.NodePort < MinNodePort || p.NodePort > MaxNodePort:
			errs.Add(at+".nodePort", validation.Invalid, p.NodePort, fmt.Sprintf("must be between %d and %d, inclusive", MinNodePort, MaxNodePort))
		case nodePorts[n]:
			errs.Add(at+".nodePort", validation.Duplicate, p.NodePort, "")
		default:
			nodePorts[n] = true
		}
		// A headless Service does not translate ports, so warn if the target port differs from the
		// Service's port. Do not warn about a named port: only the pods know its number, and that
		// number usually equals the Service's port.
		if s.Spec.ClusterIP == ClusterIPNone && p.Target.Name == "" && p.Target.Number != p.Port {
			errs.Warn(at+".targetPort",
				fmt.Sprintf("clients have to dial port %d: a headless Service does not translate port %d", p.Target.Number, p.Port))
		}
	}
	return errs
}

func validateServiceCheck(s *Service) validation.List {
	const at = "metadata.annotations[" + AnnotationCheck + "]"
	check, ok := s.Annotations[AnnotationCheck]
	if !ok {
		return nil
	}
	var errs validation.List
	errs.RequiredSyntax(at, check, validation.CheckSubdomain)
	if len(s.Spec.Selector) > 0 || s.Spec.Type == ServiceExternalName {
		errs.Add(at, validation.Forbidden, nil, "the Service must have neither a selector nor the type ExternalName")
	}
	if i := slices.IndexFunc(s.Spec.Ports, func(p ServicePort) bool { return p.Target.Name != "" }); i >= 0 {
		errs.Add(fmt.Sprintf("spec.ports[%d].targetPort", i), validation.Invalid, s.Spec.Ports[i].Target.Name,
			"must be a number for the targets of a check")
	}
	return errs
}

func validateServiceType(s *ServiceSpec) validation.List {
	var errs validation.List
	errs.OneOfIfSet("spec.type", s.Type, ServiceClusterIP, ServiceExternalName, ServiceLoadBalancer, ServiceNodePort)
	switch {
	case s.ClusterIP == "":
	case s.Type == ServiceExternalName:
		errs.Add("spec.clusterIP", validation.Forbidden, nil, "may not be set for ExternalName services")
	case s.ClusterIP == ClusterIPNone && s.HasNodePorts():
		errs.Add("spec.clusterIP", validation.Invalid, s.ClusterIP, "may not be set to 'None' for "+s.Type+" services")
	case s.ClusterIP != ClusterIPNone && !s.Address().Is4():
		errs.Add("spec.clusterIP", validation.Invalid, s.ClusterIP, `must be empty, "None" or an IPv4 address`)
	}
	switch why := validation.CheckSubdomain(strings.TrimSuffix(s.ExternalName, ".")); {
	case s.Type == ServiceLoadBalancer:
		errs.Warn("spec.type", "LoadBalancer is treated as NodePort: point your own load balancer at the node ports")
	case s.Type != ServiceExternalName:
	case s.ExternalName == "":
		errs.Add("spec.externalName", validation.Required, nil, "")
	case why != "":
		errs.Add("spec.externalName", validation.Invalid, s.ExternalName, why)
	}
	return errs
}

func validateServiceTraffic(s *ServiceSpec) validation.List {
	var errs validation.List
	errs.OneOfIfSet("spec.sessionAffinity", s.Affinity, AffinityClientIP, AffinityNone)
	if n := s.AffinitySeconds; n < 0 || n > maxAffinitySeconds {
		errs.Add("spec.sessionAffinityConfig.clientIP.timeoutSeconds", validation.Invalid, n, "must be between 1 and 86400, inclusive")
	}
	errs.OneOfIfSet("spec.internalTrafficPolicy", s.InternalPolicy, TrafficCluster, TrafficLocal)
	errs.OneOfIfSet("spec.externalTrafficPolicy", s.ExternalPolicy, TrafficCluster, TrafficLocal)
	if s.ExternalPolicy == TrafficLocal && !s.HasNodePorts() {
		errs.Add("spec.externalTrafficPolicy", validation.Invalid, s.ExternalPolicy, "may only be set for NodePort and LoadBalancer services")
	}
	return errs
}

// InheritAllocations prepares the update of a Service. If the new version s omits the cluster IP or
// a node port, the value is copied from the old version. Ports are matched by name, as in
// Kubernetes. Changing the cluster IP is an error.
func InheritAllocations(old, s *Service) []validation.FieldError {
	if old.Spec.ClusterIP != "" && s.Spec.Type != ServiceExternalName {
		s.Spec.ClusterIP = cmp.Or(s.Spec.ClusterIP, old.Spec.ClusterIP)
		headlessWithNodePorts := s.Spec.HasNodePorts() && !s.Spec.NeedsAddress()
		if s.Spec.ClusterIP != old.Spec.ClusterIP || headlessWithNodePorts {
			return []validation.FieldError{{
				Path: "spec.clusterIP", Kind: validation.Invalid, Value: s.Spec.ClusterIP, Message: "field is immutable", Immutable: true,
			}}
		}
	}
	for _, was := range old.Spec.Ports {
		i := slices.IndexFunc(s.Spec.Ports, func(p ServicePort) bool { return p.Name == was.Name && p.NodePort == 0 })
		clashes := func(p ServicePort) bool { return p.NodePort == was.NodePort && p.Protocol == s.Spec.Ports[i].Protocol }
		if i >= 0 && s.Spec.HasNodePorts() && !slices.ContainsFunc(s.Spec.Ports, clashes) {
			s.Spec.Ports[i].NodePort = was.NodePort
		}
	}
	return nil
}

// ValidateEndpoints validates an Endpoints object that a user wrote. paths(i) must return the
// manifest's field paths for the address and the ports of e.Endpoints[i].
func ValidateEndpoints(e *Endpoints, paths func(i int) (address, ports string)) []validation.FieldError {
	errs := ValidateMeta(&e.Meta)
	errs.AtMost("subsets", len(e.Endpoints), maxEndpoints)
	previous := ""
	for i, x := range e.Endpoints[:min(len(e.Endpoints), maxEndpoints)] {
		at, ports := paths(i)
		errs.Syntax(at+".ip", x.IP, CheckEndpointIP)
		if why := validation.CheckDNSLabel(x.Hostname); x.Hostname != "" && why != "" {
			errs.Add(at+".hostname", validation.Invalid, x.Hostname, why)
		}
		if why := validation.CheckSubdomain(x.Node); x.Node != "" && why != "" {
			errs.Add(at+".nodeName", validation.Invalid, x.Node, why)
		}
		// All addresses of one EndpointSubset share their ports. Validate these ports only for the
		// first address.
		if ports != previous {
			errs = append(errs, validateEndpointPorts(ports, x.Ports)...)
		}
		previous = ports
	}
	return errs
}

// CheckEndpointIP returns why a Service must not route to an address, or "".
func CheckEndpointIP(text string) string {
	switch ip, _ := netip.ParseAddr(text); {
	case !ip.Is4():
		return "must be an IPv4 address"
	case !ip.IsGlobalUnicast():
		return "may not be an unspecified, loopback, link-local, multicast or broadcast address"
	case IsMetadata(ip, 80):
		// Nodes block connections from pods to these addresses. A pod could bypass that block
		// through a Service.
		return "may not be the address of a cloud's metadata service"
	}
	return ""
}

// Accepts reports whether an address may become an endpoint of a Service that takes its endpoints
// from a check (see AnnotationCheck). The parameter host is the address of one of the check's
// targets.
//
// A check can pass without ever connecting to that address, so a passing check does not prove that
// the address is safe. The address must therefore follow the same rules as in user-written
// Endpoints. As an exception, a loopback address is allowed if the Service's own address is
// loopback too, or if the Service has no address.
func (s *ServiceSpec) Accepts(host netip.Addr) bool {
	if host.Is4() && host.IsLoopback() {
		return s.Address().IsLoopback() || !s.NeedsAddress()
	}
	return CheckEndpointIP(host.String()) == ""
}

func validateEndpointPorts(at string, ports []EndpointPort) validation.List {
	var errs validation.List
	errs.AtMost(at, len(ports), maxPorts)
	names := map[string]bool{}
	for i, p := range ports {
		at := fmt.Sprintf("%s[%d]", at, i)
		if p.Name != "" || len(ports) > 1 {
			errs = append(errs, validateUniqueName(at+".name", p.Name, names)...)
		}
		errs = append(errs, validatePortRef(at+".port", PortRef{Number: p.Port})...)
		errs = append(errs, validateProtocol(at+".protocol", p.Protocol)...)
	}
	return errs
}

func validateProtocol(at, protocol string) validation.List {
	var errs validation.List
	switch protocol {
	case "TCP", "UDP":
	case "SCTP":
		errs.Add(at, validation.NotBuilt, protocol, "")
	default:
		errs.Add(at, validation.NotSupported, protocol, `supported values: "TCP", "UDP"`)
	}
	return errs
}

// PortOf returns the number of the pod's port that p targets. It returns false if the target is a
// name that the pod does not declare.
func (s *PodSpec) PortOf(p *ServicePort) (int32, bool) {
	if p.Target.Name == "" {
		return p.Target.Number, true
	}
	for _, c := range s.AllContainers() {
		for _, port := range c.Ports {
			if port.Name == p.Target.Name && port.Protocol == p.Protocol {
				return port.Number, true
			}
		}
	}
	return 0, false
}
