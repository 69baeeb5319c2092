package discover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/kube"
	"github.com/musterhq/muster/internal/model/check"
)

// resources maps each value of --kinds to its resource.
var resources = map[string]kube.Resource{"httproute": kube.HTTPRoutes, "ingress": kube.Ingresses, "service": kube.Services}

// kubeObject has the fields that matter of HTTPRoutes, Gateways, Ingresses and Services.
type kubeObject struct {
	Metadata struct {
		Namespace, Name     string
		Labels, Annotations map[string]string
	}
	Spec struct {
		Hostnames  []string
		ParentRefs []struct {
			Group, Kind, Namespace, Name, SectionName string
			Port                                      int
		}
		Listeners []listener

		Rules []struct{ Host string }
		TLS   []struct{ Hosts []string }

		Type        string
		ExternalIPs []string
		Ports       []struct {
			Protocol string
			Port     int
		}
	}
	Status struct {
		LoadBalancer struct {
			Ingress []struct{ IP, Hostname string }
		}
	}
	// err is set if a field has the wrong type, which a loose CRD allows.
	err error
}

// UnmarshalJSON never fails, because one bad object must not fail its list.
func (o *kubeObject) UnmarshalJSON(data []byte) error {
	type plain kubeObject
	o.err = json.Unmarshal(data, (*plain)(o))
	return nil
}

type listener struct {
	Name, Hostname, Protocol string
	Port                     int
}

// kubernetes is the source for the objects of a Kubernetes cluster.
type kubernetes struct {
	client              *kube.Client
	namespace, selector string
	// kinds is empty without --kinds.
	kinds []string
	// gateways has the Gateways that the round has listed, by the namespace of the request.
	gateways map[string][]kubeObject
}

func kubernetesCommand(env cli.Env) *cobra.Command {
	var k kubernetes
	cmd := &cobra.Command{
		Use: "kubernetes --name NAME", Args: cobra.NoArgs, Short: "Follow the HTTPRoutes, Ingresses or Services of Kubernetes",
		Long: `Keep a check for each HTTPRoute and Ingress. This needs only the verb list, also for Gateways.
An object may have the annotations muster.dev/probe: "false", muster.dev/path and muster.dev/valid-status-codes.`,
		Example: "  muster discover kubernetes --name prod --dry-run\n  muster discover kubernetes --name prod --kinds ingress,service",
	}
	f := cmd.Flags()
	kubeconfig := f.String("kubeconfig", "", "kubeconfig `file` (default: $KUBECONFIG, ~/.kube/config or the pod's service account)")
	f.StringVar(&k.namespace, "kube-namespace", "", "read only this namespace of Kubernetes (default: all)")
	f.StringVarP(&k.selector, "selector", "l", "", "read only the objects that match this label selector")
	f.StringSliceVar(&k.kinds, "kinds", nil, "any of httproute, ingress and service (default: ingress, and httproute if the cluster has it)")
	return withSource(env, cmd, func([]string) (_ source, err error) {
		for _, kind := range k.kinds {
			if _, isKnown := resources[kind]; !isKnown {
				return nil, fmt.Errorf("--kinds %q: want httproute, ingress or service", kind)
			}
		}
		if k.namespace != "" && !isDNSLabel(k.namespace) {
			return nil, fmt.Errorf("--kube-namespace %q: want the name of one namespace", k.namespace)
		}
		k.client, err = kube.New(*kubeconfig)
		return k.read, err
	})
}

func (k *kubernetes) read(ctx context.Context, r *round) error {
	k.gateways = map[string][]kubeObject{}
	count := 0
	for kind, resource := range resources {
		if !slices.Contains(k.kinds, kind) && (len(k.kinds) > 0 || kind == "service") {
			continue
		}
		objects, err := kube.List[kubeObject](ctx, k.client, resource, k.namespace, k.selector)
		if err != nil && (kind != "httproute" || !k.mayLackRoutes(ctx, r, err)) {
			return err
		}
		count += len(objects)
		for _, o := range objects {
			if err := k.add(ctx, r, kind, o); err != nil {
				return err
			}
		}
	}
	r.listed("kubernetes", count)
	return nil
}

// mayLackRoutes reports whether a failed list of HTTPRoutes only means that the cluster has never had them.
func (k *kubernetes) mayLackRoutes(ctx context.Context, r *round, err error) bool {
	if kube.Code(err) == http.StatusForbidden { // The server checks the rights first, but every user may ask which APIs exist.
		err = k.client.CheckAPI(ctx, kube.HTTPRoutes)
	}
	for name := range r.stored {
		if strings.HasPrefix(name, r.name+".httproute.") {
			return false
		}
	}
	return kube.Code(err) == http.StatusNotFound && len(k.kinds) == 0
}

// add adds the check of an object. It fails only if a request fails.
func (k *kubernetes) add(ctx context.Context, r *round, kind string, object kubeObject) error {
	m := object.Metadata
	o := origin{r.checkName(kind, m.Namespace, m.Name), kind + " " + m.Namespace + "/" + m.Name, m.Labels, nil, r.template.Spec}
	switch probe := cmp.Or(m.Annotations["muster.dev/probe"], "true"); {
	case probe == "false":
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
	addresses := service.Spec.ExternalIPs
	for _, entry := range service.Status.LoadBalancer.Ingress {
		addresses = append(addresses, cmp.Or(entry.IP, entry.Hostname))
	}
	if len(addresses) == 0 { // If the load balancer has failed, the check must report that.
		r.keep(o, "it has no outside address")
		return
	}
	for _, address := range addresses {
		for _, port := range service.Spec.Ports {
			if cmp.Or(port.Protocol, "TCP") == "TCP" {
				o.targets = append(o.targets, "tcp://"+net.JoinHostPort(address, strconv.Itoa(port.Port)))
			}
		}
	}
	r.add(o)
}

// addSites adds the check of an Ingress or HTTPRoute. Each site is a listener with the host to probe.
func (r *round) addSites(o origin, object kubeObject, sites []listener) {
	annotations := object.Metadata.Annotations
	page := cmp.Or(annotations["muster.dev/path"], "/")
	err := setStatusCodes(&o.spec.Probe, annotations["muster.dev/valid-status-codes"])
	if page[0] != '/' { // Any other text would continue the host.
		err = errors.New("the annotation muster.dev/path must start with /")
	}
	if err != nil {
		r.reject(o, err.Error())
		return
	}
	for _, site := range sites {
		base := strings.ToLower(site.Protocol) + "://" + site.Hostname
		if site.Port != defaultPorts[site.Protocol] {
			base += ":" + strconv.Itoa(site.Port)
		}
		if site.Hostname == "" || strings.Contains(site.Hostname, "*") {
			r.warn(o.title, fmt.Sprintf("skipped the wildcard or empty host %q", site.Hostname))
		} else {
			o.targets = append(o.targets, base+page)
		}
	}
	r.add(o)
}

var defaultPorts = map[string]int{"HTTP": 80, "HTTPS": 443}

// setStatusCodes reads a list such as "200,404". As in "muster create check", a 3xx code turns off redirects.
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

func ingressSites(ingress kubeObject) (sites []listener) {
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
		sites = append(sites, listener{Hostname: rule.Host, Protocol: protocol, Port: defaultPorts[protocol]})
	}
	return sites
}

// addRoute adds the check of a route, with the HTTP and HTTPS listeners that it selects.
func (k *kubernetes) addRoute(ctx context.Context, r *round, o origin, route kubeObject) error {
	var listeners []listener
	hasGateway := false
	for _, ref := range route.Spec.ParentRefs {
		if cmp.Or(ref.Group, kube.Gateways.Group) != kube.Gateways.Group || cmp.Or(ref.Kind, "Gateway") != "Gateway" {
			continue
		}
		hasGateway = true
		namespace, scope := cmp.Or(ref.Namespace, route.Metadata.Namespace), ""
		if k.namespace != "" && isDNSLabel(namespace) { // The rights may be only for some namespaces.
			scope = namespace
		}
		if _, isListed := k.gateways[scope]; !isListed {
			gateways, err := kube.List[kubeObject](ctx, k.client, kube.Gateways, scope, "")
			if kube.Code(err) == http.StatusForbidden && scope != k.namespace { // The route's owner has chosen that namespace.
				r.reject(o, err.Error())
				return nil
			}
			if err != nil {
				return err
			}
			k.gateways[scope] = gateways
		}
		for _, gateway := range k.gateways[scope] {
			for _, l := range gateway.Spec.Listeners {
				isParent := gateway.Metadata.Namespace == namespace && gateway.Metadata.Name == ref.Name && gateway.err == nil
				if isParent && cmp.Or(ref.SectionName, l.Name) == l.Name && cmp.Or(ref.Port, l.Port) == l.Port && defaultPorts[l.Protocol] != 0 {
					listeners = append(listeners, l)
				}
			}
		}
	}
	switch {
	case listeners != nil:
		r.addSites(o, route, routeSites(route.Spec.Hostnames, listeners))
	case hasGateway:
		r.keep(o, "spec.parentRefs selects no HTTP or HTTPS listener of an existing Gateway")
	default:
		r.add(o)
	}
	return nil
}

// routeSites returns the best listener for each host of a route: one that serves the host, and among those the first with HTTPS.
func routeSites(hostnames []string, listeners []listener) (sites []listener) {
	slices.SortStableFunc(listeners, func(a, b listener) int { return cmp.Compare(b.Protocol, a.Protocol) })
	hosts := slices.Clone(hostnames)
	for _, l := range listeners {
		if len(hostnames) == 0 || slices.ContainsFunc(hostnames, func(pattern string) bool { return covers(pattern, l.Hostname) }) {
			hosts = append(hosts, l.Hostname)
		}
	}
	for _, host := range hosts {
		best := slices.IndexFunc(listeners, func(l listener) bool { return l.Hostname == "" || covers(l.Hostname, host) })
		site := listeners[max(best, 0)]
		site.Hostname = host
		sites = append(sites, site)
	}
	return sites
}

// covers reports whether a name of the Gateway API matches a host. Unlike in an Ingress, a wildcard matches several labels.
func covers(pattern, host string) bool {
	suffix, isWildcard := strings.CutPrefix(pattern, "*")
	return pattern == host || isWildcard && strings.HasSuffix(host, suffix)
}
