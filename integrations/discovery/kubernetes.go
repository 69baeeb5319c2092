package discovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/model/check"
)

// resources maps each value of --kinds to its resource.
var resources = map[string]kubeclient.Resource{
	"httproute": kubeclient.HTTPRoutes, "ingress": kubeclient.Ingresses, "service": kubeclient.Services,
}

// kubeObject has the fields that discovery reads from HTTPRoutes, Gateways, Ingresses and Services.
type kubeObject struct {
	Metadata struct {
		Namespace, Name     string
		Labels, Annotations map[string]string
		// DeletionTimestamp is set if the object has been deleted, and only waits for its
		// finalizers.
		DeletionTimestamp string
	}
	Spec struct {
		Hostnames  []string
		ParentRefs []parentRef
		Listeners  []listener

		Rules          []rule
		TLS            []struct{ Hosts []string }
		DefaultBackend *struct{}

		Type        string
		ExternalIPs []string
		Ports       []servicePort
	}
	Status struct {
		Addresses    []struct{ Value string }
		LoadBalancer struct {
			Ingress []struct{ IP, Hostname string }
		}
	}
	// err is set if a field has the wrong type. That is possible if the schema of a custom resource
	// does not check types.
	err error
}

// UnmarshalJSON stores an error in o.err instead of returning it, because one bad object must not
// make the whole list fail.
func (o *kubeObject) UnmarshalJSON(data []byte) error {
	type plain kubeObject
	o.err = json.Unmarshal(data, (*plain)(o))
	return nil
}

// parentRef is a reference from a route to the object that serves it, which is usually a Gateway.
// Only Name is required.
type parentRef struct {
	Group, Kind, Namespace, Name, SectionName string
	Port                                      int
}

// isGateway reports whether the parent is a Gateway. In a service mesh, it may be a Service
// instead.
func (ref parentRef) isGateway() bool {
	return cmp.Or(ref.Group, kubeclient.Gateways.Group) == kubeclient.Gateways.Group && cmp.Or(ref.Kind, "Gateway") == "Gateway"
}

// selects reports whether the reference applies to a listener of its Gateway.
func (ref parentRef) selects(l listener) bool {
	matchesName := ref.SectionName == "" || ref.SectionName == l.Name
	matchesPort := ref.Port == 0 || ref.Port == l.Port
	return matchesName && matchesPort
}

// listener is a port of a Gateway. If Hostname is empty, it serves all hosts.
type listener struct {
	Name, Hostname, Protocol string
	Port                     int
}

// site is a protocol, a host and a port at which an Ingress or a route is served, with the pages
// that reach its backends.
type site struct {
	listener
	pages []page
}

// listKey names a list of objects. The namespace is "" for all namespaces.
type listKey struct {
	resource  kubeclient.Resource
	namespace string
}

// listResult is the response to the request for a list.
type listResult struct {
	objects []kubeObject
	err     error
}

// kubernetes finds the targets for checks in the Ingresses, HTTPRoutes and Services of a Kubernetes
// cluster.
type kubernetes struct {
	client              *kubeclient.Client
	namespace, selector string
	// kinds is the value of --kinds. It is empty if the flag is not set.
	kinds []string
	// listenerPorts is the value of --listener-port; see parseListenerPorts.
	listenerPorts map[int]int
	// lists caches the results of listAll during one round.
	lists map[listKey]listResult
}

// Kubernetes is a [Source] that gives a check for each HTTPRoute, Ingress or Service of a
// Kubernetes cluster. All fields are optional.
type Kubernetes struct {
	// Kubeconfig is the file for [kubeclient.New].
	Kubeconfig string
	// Namespace and the label selector limit the objects.
	Namespace, Selector string
	// Kinds has any of httproute, ingress and service. The default is ingress, and httproute if the
	// cluster has it.
	Kinds []string
	// ListenerPorts has pairs such as "8443=443": the port of a Gateway's listener, and the port
	// that its clients use.
	ListenerPorts []string
}

func (s Kubernetes) open() (_ reader, err error) {
	k := kubernetes{namespace: s.Namespace, selector: s.Selector, kinds: s.Kinds}
	if k.listenerPorts, err = parseListenerPorts(s.ListenerPorts); err != nil {
		return nil, err
	}
	for _, kind := range k.kinds {
		if _, isKnown := resources[kind]; !isKnown {
			return nil, fmt.Errorf("--kinds %q: want httproute, ingress or service", kind)
		}
	}
	if k.namespace != "" && !isDNSLabel(k.namespace) {
		return nil, fmt.Errorf("--kube-namespace %q: want the name of one namespace", k.namespace)
	}
	k.client, err = kubeclient.New(s.Kubeconfig)
	return k.read, err
}

func (k *kubernetes) read(ctx context.Context, r *round) error {
	k.lists = map[listKey]listResult{}
	count := 0
	for kind, resource := range resources {
		if !k.follows(kind) {
			continue
		}
		objects, err := kubeclient.List[kubeObject](ctx, k.client, resource, k.namespace, k.selector)
		if err != nil {
			isHarmless := kind == "httproute" && k.mayLackRoutes(ctx, r, err)
			if !isHarmless {
				return err
			}
		}
		count += len(objects)
		for _, o := range objects {
			if err := k.add(ctx, r, kind, o); err != nil {
				return err
			}
		}
	}
	r.listed("kubernetes", count)
	r.warnOfSharedURLs()
	return nil
}

// listAll lists the objects that routes refer to, without the label selector. Each list is
// requested once in a round.
func (k *kubernetes) listAll(ctx context.Context, resource kubeclient.Resource, namespace string) ([]kubeObject, error) {
	key := listKey{resource, namespace}
	result, isListed := k.lists[key]
	if !isListed {
		result.objects, result.err = kubeclient.List[kubeObject](ctx, k.client, resource, namespace, "")
		k.lists[key] = result
	}
	return result.objects, result.err
}

// warnOfSharedURLs names the objects that have the same URL, such as a canary and its main Ingress.
// A request reaches only one of them.
func (r *round) warnOfSharedURLs() {
	owners := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(r.wanted)) {
		c := r.wanted[name]
		if c == nil || c.Handler() != check.HandlerHTTP {
			continue
		}
		for _, target := range c.Spec.Targets {
			if owner := owners[target]; owner != "" {
				address, _, _ := strings.Cut(target, "?")
				r.warn("check/"+name, "check/"+owner+" also has the URL "+address+", so one of them may probe the other's backend")
			} else {
				owners[target] = name
			}
		}
	}
}

// follows reports whether the source reads the objects of a kind. By default, it reads all kinds
// except Services.
func (k *kubernetes) follows(kind string) bool {
	if len(k.kinds) == 0 {
		return kind != "service"
	}
	return slices.Contains(k.kinds, kind)
}

// mayLackRoutes reports whether err, the error from listing HTTPRoutes, can be ignored. Many
// clusters don't have the Gateway API, so a missing API is normally ignored. There are two
// exceptions. The first is that the user has asked for HTTPRoutes with --kinds. The second is that
// a stored check came from an HTTPRoute, because ignoring the error would delete that check.
func (k *kubernetes) mayLackRoutes(ctx context.Context, r *round, err error) bool {
	// The Kubernetes API server checks the user's rights before it looks for the API. So a 403 does
	// not show whether the Gateway API exists.
	// Find that out with a separate request, which needs no rights.
	if kubeclient.Code(err) == http.StatusForbidden {
		err = k.client.CheckAPI(ctx, kubeclient.HTTPRoutes)
	}
	for name := range r.stored {
		if strings.HasPrefix(name, r.Name+".httproute.") {
			return false
		}
	}
	return kubeclient.Code(err) == http.StatusNotFound && len(k.kinds) == 0
}

// add adds the check of an object to the round. It returns an error only if a request to the API
// server fails.
func (k *kubernetes) add(ctx context.Context, r *round, kind string, object kubeObject) error {
	m := object.Metadata
	o := origin{name: r.checkName(kind, m.Namespace, m.Name), title: kind + " " + m.Namespace + "/" + m.Name, labels: m.Labels}
	o.spec = r.template.Spec
	switch probe := cmp.Or(m.Annotations["muster.dev/probe"], "true"); {
	case probe == "false" || m.DeletionTimestamp != "":
	case probe != "true":
		r.reject(o, `the annotation muster.dev/probe must be "true" or "false"`)
	case object.err != nil:
		r.reject(o, object.err.Error())
	case kind == "service":
		r.addService(o, object)
	case kind == "ingress":
		r.addSites(o, object, ingressSites(object))
	default:
		return k.addRoute(ctx, r, o, object)
	}
	return nil
}

func (r *round) addService(o origin, service kubeObject) {
	if service.Spec.Type != "LoadBalancer" {
		return
	}
	addresses := service.outsideAddresses()
	// A Service may lose its address because its load balancer has failed. The stored check must
	// stay, so that it reports this failure.
	if len(addresses) == 0 {
		r.keep(o, "it has no outside address")
		return
	}
	for _, address := range addresses {
		for _, port := range service.Spec.Ports {
			if port.isTCP() {
				o.targets = append(o.targets, "tcp://"+net.JoinHostPort(address, strconv.Itoa(port.Port)))
			}
		}
	}
	r.add(o)
}

// addSites adds the check of an Ingress or HTTPRoute. Each page of each site becomes one target of
// the check.
func (r *round) addSites(o origin, object kubeObject, sites []site) {
	annotations := object.Metadata.Annotations
	fixedPath := annotations["muster.dev/path"]
	err := setStatusCodes(&o.spec.Probe, annotations["muster.dev/valid-status-codes"])
	// The path is appended to the host. Without a leading slash, a path such as ".evil.test/" would
	// change the host.
	if fixedPath != "" && fixedPath[0] != '/' {
		err = errors.New("the annotation muster.dev/path must start with /")
	}
	if err != nil {
		r.reject(o, err.Error())
		return
	}
	// A check of only the certificate sends no request, so one target for each host is enough.
	if tls := o.spec.Probe.TLS; tls != nil && tls.CertificateOnly {
		fixedPath = cmp.Or(fixedPath, "/")
	}
	for _, s := range sites {
		if s.Hostname == "" || strings.Contains(s.Hostname, "*") {
			r.warn(o.title, fmt.Sprintf("skipped the wildcard or empty host %q", s.Hostname))
			continue
		}
		if fixedPath != "" {
			s.pages = []page{{uri: fixedPath}}
		}
		for _, p := range s.pages {
			if p.problem != "" {
				r.warn(o.title, p.problem)
				continue
			}
			if p.fromRule {
				passBelow500(&o.spec.Probe)
			}
			o.targets = append(o.targets, s.baseURL()+p.uri)
		}
		// A route has a target for each pair of a host and a path, so a small object can give very
		// many.
		if len(o.targets) > maxPages {
			r.reject(o, fmt.Sprintf("it has more than %d pairs of a host and a path", maxPages))
			return
		}
	}
	r.add(o)
}

// maxPages limits the URLs of one object. It is above check.MaxTargets, because it counts repeated
// URLs too.
const maxPages = 10 * check.MaxTargets

// baseURL returns the URL of the listener's host, without a path.
func (l listener) baseURL() string {
	base := strings.ToLower(l.Protocol) + "://" + l.Hostname
	if l.Port != defaultPorts[l.Protocol] {
		base += ":" + strconv.Itoa(l.Port)
	}
	return base
}

var defaultPorts = map[string]int{"HTTP": 80, "HTTPS": 443}

// setStatusCodes reads a list such as "200,404". As in "muster create check", a 3xx code turns off
// redirects.
func setStatusCodes(probe *check.Probe, list string) error {
	if list == "" {
		return nil
	}
	settings := *cmp.Or(probe.HTTP, &check.HTTP{})
	settings.ValidStatusCodes = nil
	for text := range strings.SplitSeq(list, ",") {
		code, _ := strconv.Atoi(strings.TrimSpace(text))
		if code < 100 || code > 599 {
			return errors.New(`the annotation muster.dev/valid-status-codes must have codes from 100 to 599, such as "200,404"`)
		}
		settings.ValidStatusCodes = append(settings.ValidStatusCodes, int32(code))
		settings.NoRedirects = settings.NoRedirects || code/100 == 3
	}
	probe.HTTP = &settings
	return nil
}

func ingressSites(ingress kubeObject) (sites []site) {
	secure := map[string]bool{}
	for _, tls := range ingress.Spec.TLS {
		for _, host := range tls.Hosts {
			secure[host] = true
		}
	}
	for _, rule := range ingress.Spec.Rules {
		protocol := "HTTP"
		if _, domain, _ := strings.Cut(rule.Host, "."); secure[rule.Host] || secure["*."+domain] {
			protocol = "HTTPS"
		}
		l := listener{Hostname: rule.Host, Protocol: protocol, Port: defaultPorts[protocol]}
		sites = append(sites, site{l, ingressPages(rule, ingress.Spec.DefaultBackend != nil)})
	}
	return sites
}

// addRoute adds the check of a route, with the HTTP and HTTPS listeners that it selects.
func (k *kubernetes) addRoute(ctx context.Context, r *round, o origin, route kubeObject) error {
	var listeners []listener
	hasGateway := false
	for _, ref := range route.Spec.ParentRefs {
		if !ref.isGateway() {
			continue
		}
		hasGateway = true
		namespace := cmp.Or(ref.Namespace, route.Metadata.Namespace)
		scope := ""
		// With --kube-namespace, the user may lack the right to list all namespaces. So list only
		// the namespace of the Gateway.
		if k.namespace != "" && isDNSLabel(namespace) {
			scope = namespace
		}
		gateways, err := k.listAll(ctx, kubeclient.Gateways, scope)
		// The owner of a route can refer to a Gateway in any namespace, even in a namespace that
		// this client may not read. In that case, reject only this route, and continue with the
		// other objects.
		if kubeclient.Code(err) == http.StatusForbidden && scope != k.namespace {
			r.reject(o, err.Error())
			return nil
		}
		if err != nil {
			return err
		}
		for _, gateway := range gateways {
			isParent := gateway.Metadata.Namespace == namespace && gateway.Metadata.Name == ref.Name
			if !isParent || gateway.err != nil {
				continue
			}
			for _, l := range gateway.Spec.Listeners {
				if _, isWeb := defaultPorts[l.Protocol]; !isWeb || !ref.selects(l) {
					continue
				}
				if l.Port, err = k.clientPort(ctx, r, gateway, l, scope); err != nil {
					return err
				}
				listeners = append(listeners, l)
			}
		}
	}
	switch {
	case listeners != nil:
		pages := routePages(route.Spec.Rules, o.spec.Probe.HTTP.WithDefaults().Method)
		r.addSites(o, route, routeSites(route.Spec.Hostnames, listeners, pages))
	case hasGateway:
		r.keep(o, "spec.parentRefs selects no HTTP or HTTPS listener of an existing Gateway")
	default:
		r.add(o)
	}
	return nil
}

// routeSites returns one site with the given pages for each host of a route. The hosts are the
// route's own hostnames, plus each listener's hostname that matches one of them. If the route has
// no hostnames, the hostnames of all listeners are used.
//
// A site gets its protocol and port from the first listener that serves the host. HTTPS listeners
// are sorted before HTTP listeners. If no listener serves the host, the first of all listeners is
// used.
func routeSites(hostnames []string, listeners []listener, pages []page) (sites []site) {
	slices.SortStableFunc(listeners, func(a, b listener) int { return cmp.Compare(b.Protocol, a.Protocol) })
	hosts := slices.Clone(hostnames)
	for _, l := range listeners {
		if len(hostnames) == 0 || slices.ContainsFunc(hostnames, func(pattern string) bool { return covers(pattern, l.Hostname) }) {
			hosts = append(hosts, l.Hostname)
		}
	}
	for _, host := range hosts {
		best := slices.IndexFunc(listeners, func(l listener) bool { return l.Hostname == "" || covers(l.Hostname, host) })
		l := listeners[max(best, 0)]
		l.Hostname = host
		sites = append(sites, site{l, pages})
	}
	return sites
}

// covers reports whether a hostname of the Gateway API, such as "*.example.com", matches a host.
// The wildcard can stand for several DNS labels, so "a.b.example.com" matches too. This differs
// from an Ingress, where the wildcard stands for only one label.
func covers(pattern, host string) bool {
	if suffix, isWildcard := strings.CutPrefix(pattern, "*"); isWildcard {
		return strings.HasSuffix(host, suffix)
	}
	return pattern == host
}
