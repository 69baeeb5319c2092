package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
)

var serviceKind = &kind{
	title: "Service", singular: "service", plural: "services", short: []string{"svc"}, namespaced: true,
	columns: []column{
		{name: "NAME"}, {name: "TYPE"}, {name: "CLUSTER-IP"}, {name: "EXTERNAL-IP"}, {name: "PORT(S)"}, {name: "AGE"}, {"SELECTOR", true},
	},
	lists: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		return listItems(serviceItem, func(token string) ([]*musterv1.Service, listResponse, error) {
			r, err := c.services.ListServices(ctx, &musterv1.ListServicesRequest{Filter: serviceFilter(q), PageSize: pageSize, PageToken: token})
			return r.GetServices(), r, err
		})
	},
	watches: func(ctx context.Context, c *client, q query, revision int64) (func() (change, error), error) {
		s, err := c.services.WatchServices(ctx, &musterv1.WatchServicesRequest{Filter: serviceFilter(q), Revision: revision})
		return changes(s, err, func(m *musterv1.WatchServicesResponse) item { return serviceItem(m.GetService()) })
	},
	gets: func(ctx context.Context, c *client, namespace, name string) (item, error) {
		r, err := c.services.GetService(ctx, &musterv1.GetServiceRequest{Namespace: namespace, Name: name})
		return serviceItem(r.GetService()), err
	},
	writes: &writer{
		tries: func(ctx context.Context, c *client, object proto.Message) (item, []string, error) {
			r, err := c.services.CreateService(ctx, &musterv1.CreateServiceRequest{Service: object.(*musterv1.Service), ValidateOnly: true})
			return serviceItem(r.GetService()), r.GetWarnings(), err
		},
		updates: func(ctx context.Context, c *client, object proto.Message, validateOnly bool) (item, musterv1.WriteResult, []string, error) {
			r, err := c.services.UpdateService(ctx, &musterv1.UpdateServiceRequest{
				Service: object.(*musterv1.Service), AllowMissing: true, ValidateOnly: validateOnly,
			})
			return serviceItem(r.GetService()), r.GetResult(), r.GetWarnings(), err
		},
		removes: func(ctx context.Context, c *client, namespace, name string) (string, error) {
			r, err := c.services.DeleteService(ctx, &musterv1.DeleteServiceRequest{Namespace: namespace, Name: name})
			return r.GetService().GetMeta().GetUid(), err
		},
	},
	edits: editing(
		func(ctx context.Context, c *client, namespace, name string) (*musterv1.Service, error) {
			r, err := c.services.GetService(ctx, &musterv1.GetServiceRequest{Namespace: namespace, Name: name})
			return r.GetService(), err
		},
		func(ctx context.Context, c *client, object *musterv1.Service) (*musterv1.Service, error) {
			r, err := c.services.UpdateService(ctx, &musterv1.UpdateServiceRequest{Service: object})
			return r.GetService(), err
		},
	),
}

func serviceFilter(q query) *musterv1.ServiceFilter {
	return &musterv1.ServiceFilter{Namespace: q.namespace, LabelSelector: q.selector, Name: q.name}
}

func serviceItem(s *musterv1.Service) item {
	m := s.GetMeta()
	var ports []string
	for _, p := range s.GetSpec().GetPorts() {
		text := fmt.Sprintf("%d/%s", p.GetPort(), p.GetProtocol())
		if p.GetNodePort() != 0 {
			text = fmt.Sprintf("%d:%d/%s", p.GetPort(), p.GetNodePort(), p.GetProtocol())
		}
		ports = append(ports, text)
	}
	in := s.GetSpec()
	external := map[string]string{spec.ServiceExternalName: in.GetExternalName(), spec.ServiceLoadBalancer: "<pending>"}[in.GetType()]
	return item{
		namespace: m.GetNamespace(), name: m.GetName(), uid: m.GetUid(),
		cells: []string{
			m.GetName(), cmp.Or(in.GetType(), spec.ServiceClusterIP), orNone(in.GetClusterIp()), orNone(external),
			orNone(strings.Join(ports, ",")), age(m.GetCreateTime()), orNone(strings.Join(labelTerms(in.GetSelector()), ",")),
		},
		value: func() any { return serviceValue(s) },
	}
}

var endpointsKind = &kind{
	title: "Endpoints", singular: "endpoints", plural: "endpoints", short: []string{"ep", "endpoint"}, namespaced: true,
	columns: []column{{name: "NAME"}, {name: "ENDPOINTS"}, {name: "AGE"}, {"NOT READY", true}},
	lists: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		return listItems(endpointsItem, func(token string) ([]*musterv1.Endpoints, listResponse, error) {
			r, err := c.endpoints.ListEndpoints(ctx, &musterv1.ListEndpointsRequest{Filter: serviceFilter(q), PageSize: pageSize, PageToken: token})
			return r.GetEndpoints(), r, err
		})
	},
	watches: func(ctx context.Context, c *client, q query, revision int64) (func() (change, error), error) {
		s, err := c.endpoints.WatchEndpoints(ctx, &musterv1.WatchEndpointsRequest{Filter: serviceFilter(q), Revision: revision})
		return changes(s, err, func(m *musterv1.WatchEndpointsResponse) item { return endpointsItem(m.GetEndpoints()) })
	},
	gets: func(ctx context.Context, c *client, namespace, name string) (item, error) {
		r, err := c.endpoints.GetEndpoints(ctx, &musterv1.GetEndpointsRequest{Namespace: namespace, Name: name})
		return endpointsItem(r.GetEndpoints()), err
	},
	writes: &writer{
		updates: func(ctx context.Context, c *client, object proto.Message, validateOnly bool) (item, musterv1.WriteResult, []string, error) {
			req := &musterv1.UpdateEndpointsRequest{Endpoints: object.(*musterv1.Endpoints), AllowMissing: true, ValidateOnly: validateOnly}
			r, err := c.endpoints.UpdateEndpoints(ctx, req)
			return endpointsItem(r.GetEndpoints()), r.GetResult(), r.GetWarnings(), err
		},
		removes: func(ctx context.Context, c *client, namespace, name string) (string, error) {
			r, err := c.endpoints.DeleteEndpoints(ctx, &musterv1.DeleteEndpointsRequest{Namespace: namespace, Name: name})
			return r.GetEndpoints().GetMeta().GetUid(), err
		},
	},
}

// endpointAddresses returns IP:PORT for each port of an endpoint, or the IP if it has none.
func endpointAddresses(x *musterv1.Endpoint) (all []string) {
	if len(x.GetPorts()) == 0 {
		return []string{x.GetIp()}
	}
	for _, p := range x.GetPorts() {
		all = append(all, fmt.Sprintf("%s:%d", x.GetIp(), p.GetPort()))
	}
	return all
}

// maxEndpoints is how many endpoints a row of a table has; it says how many more there are.
const maxEndpoints = 3

func endpointsItem(e *musterv1.Endpoints) item {
	m := e.GetMeta()
	var ready, unready []string
	for _, x := range e.GetEndpoints() {
		list := &unready
		if x.GetReady() {
			list = &ready
		}
		*list = append(*list, endpointAddresses(x)...)
	}
	few := func(all []string) string {
		if n := len(all) - maxEndpoints; n > 0 {
			return fmt.Sprintf("%s + %d more", strings.Join(all[:maxEndpoints], ","), n)
		}
		return orNone(strings.Join(all, ","))
	}
	return item{
		namespace: m.GetNamespace(), name: m.GetName(), uid: m.GetUid(),
		cells: []string{m.GetName(), few(ready), age(m.GetCreateTime()), few(unready)},
		value: func() any { return endpointsValue(e) },
	}
}

var configMapKind = &kind{
	title: "ConfigMap", singular: "configmap", plural: "configmaps", short: []string{"cm"}, namespaced: true,
	columns: []column{{name: "NAME"}, {name: "DATA"}, {name: "AGE"}},
	lists: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		return listItems(configMapItem, func(token string) ([]*musterv1.ConfigMap, listResponse, error) {
			r, err := c.configMaps.ListConfigMaps(ctx, &musterv1.ListConfigMapsRequest{Filter: configFilter(q), PageSize: pageSize, PageToken: token})
			return r.GetConfigMaps(), r, err
		})
	},
	watches: func(ctx context.Context, c *client, q query, revision int64) (func() (change, error), error) {
		s, err := c.configMaps.WatchConfigMaps(ctx, &musterv1.WatchConfigMapsRequest{Filter: configFilter(q), Revision: revision})
		return changes(s, err, func(m *musterv1.WatchConfigMapsResponse) item { return configMapItem(m.GetConfigMap()) })
	},
	gets: func(ctx context.Context, c *client, namespace, name string) (item, error) {
		r, err := c.configMaps.GetConfigMap(ctx, &musterv1.GetConfigMapRequest{Namespace: namespace, Name: name})
		return configMapItem(r.GetConfigMap()), err
	},
	writes: &writer{
		updates: func(ctx context.Context, c *client, object proto.Message, validateOnly bool) (item, musterv1.WriteResult, []string, error) {
			r, err := c.configMaps.UpdateConfigMap(ctx, &musterv1.UpdateConfigMapRequest{
				ConfigMap: object.(*musterv1.ConfigMap), AllowMissing: true, ValidateOnly: validateOnly,
			})
			return configMapItem(r.GetConfigMap()), r.GetResult(), r.GetWarnings(), err
		},
		removes: func(ctx context.Context, c *client, namespace, name string) (string, error) {
			r, err := c.configMaps.DeleteConfigMap(ctx, &musterv1.DeleteConfigMapRequest{Namespace: namespace, Name: name})
			return r.GetConfigMap().GetMeta().GetUid(), err
		},
	},
	edits: editing(
		func(ctx context.Context, c *client, namespace, name string) (*musterv1.ConfigMap, error) {
			r, err := c.configMaps.GetConfigMap(ctx, &musterv1.GetConfigMapRequest{Namespace: namespace, Name: name})
			return r.GetConfigMap(), err
		},
		func(ctx context.Context, c *client, object *musterv1.ConfigMap) (*musterv1.ConfigMap, error) {
			r, err := c.configMaps.UpdateConfigMap(ctx, &musterv1.UpdateConfigMapRequest{ConfigMap: object})
			return r.GetConfigMap(), err
		},
	),
}

func configFilter(q query) *musterv1.ConfigFilter {
	return &musterv1.ConfigFilter{Namespace: q.namespace, LabelSelector: q.selector, Name: q.name}
}

func configMapItem(x *musterv1.ConfigMap) item {
	m := x.GetMeta()
	return item{
		namespace: m.GetNamespace(), name: m.GetName(), uid: m.GetUid(),
		cells: []string{m.GetName(), strconv.Itoa(len(x.GetData()) + len(x.GetBinaryData())), age(m.GetCreateTime())},
		value: func() any { return configMapValue(x) },
	}
}

var secretKind = &kind{
	title: "Secret", singular: "secret", plural: "secrets", short: []string{}, namespaced: true,
	columns: []column{{name: "NAME"}, {name: "TYPE"}, {name: "DATA"}, {name: "AGE"}},
	lists: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		return listItems(secretItem, func(token string) ([]*musterv1.Secret, listResponse, error) {
			r, err := c.secrets.ListSecrets(ctx, &musterv1.ListSecretsRequest{Filter: configFilter(q), PageSize: pageSize, PageToken: token})
			return r.GetSecrets(), r, err
		})
	},
	watches: func(ctx context.Context, c *client, q query, revision int64) (func() (change, error), error) {
		s, err := c.secrets.WatchSecrets(ctx, &musterv1.WatchSecretsRequest{Filter: configFilter(q), Revision: revision})
		return changes(s, err, func(m *musterv1.WatchSecretsResponse) item { return secretItem(m.GetSecret()) })
	},
	gets: func(ctx context.Context, c *client, namespace, name string) (item, error) {
		r, err := c.secrets.GetSecret(ctx, &musterv1.GetSecretRequest{Namespace: namespace, Name: name})
		return secretItem(r.GetSecret()), err
	},
	writes: &writer{
		updates: func(ctx context.Context, c *client, object proto.Message, validateOnly bool) (item, musterv1.WriteResult, []string, error) {
			r, err := c.secrets.UpdateSecret(ctx, &musterv1.UpdateSecretRequest{
				Secret: object.(*musterv1.Secret), AllowMissing: true, ValidateOnly: validateOnly,
			})
			return secretItem(r.GetSecret()), r.GetResult(), r.GetWarnings(), err
		},
		removes: func(ctx context.Context, c *client, namespace, name string) (string, error) {
			r, err := c.secrets.DeleteSecret(ctx, &musterv1.DeleteSecretRequest{Namespace: namespace, Name: name})
			return r.GetSecret().GetMeta().GetUid(), err
		},
	},
	edits: editing(
		func(ctx context.Context, c *client, namespace, name string) (*musterv1.Secret, error) {
			r, err := c.secrets.GetSecret(ctx, &musterv1.GetSecretRequest{Namespace: namespace, Name: name})
			return r.GetSecret(), err
		},
		func(ctx context.Context, c *client, object *musterv1.Secret) (*musterv1.Secret, error) {
			r, err := c.secrets.UpdateSecret(ctx, &musterv1.UpdateSecretRequest{Secret: object})
			return r.GetSecret(), err
		},
	),
}

func secretItem(x *musterv1.Secret) item {
	m := x.GetMeta()
	return item{
		namespace: m.GetNamespace(), name: m.GetName(), uid: m.GetUid(),
		cells: []string{m.GetName(), orNone(x.GetType()), strconv.Itoa(len(x.GetData())), age(m.GetCreateTime())},
		value: func() any { return secretValue(x) },
	}
}

// service describes a Service with what is behind it.
func (d *description) service(s *musterv1.Service, e *musterv1.Endpoints) {
	d.meta(s.GetMeta())
	d.line(0, "Selector", labelTerms(s.GetSpec().GetSelector())...)
	m := s.GetMeta()
	d.line(0, "DNS name", fmt.Sprintf("%s.%s.svc.cluster.local", m.GetName(), m.GetNamespace()))
	optional := func(name, value string) {
		if value != "" {
			d.line(0, name, value)
		}
	}
	in := s.GetSpec()
	optional("Type", in.GetType())
	optional("IP", in.GetClusterIp())
	optional("External Name", in.GetExternalName())
	for _, p := range in.GetPorts() {
		name := cmp.Or(p.GetName(), "<unset>")
		d.line(0, "Port", fmt.Sprintf("%s  %d/%s", name, p.GetPort(), p.GetProtocol()))
		d.line(0, "TargetPort", fmt.Sprintf("%v/%s", portValue(p.GetTargetPort()), p.GetProtocol()))
		if p.GetNodePort() != 0 {
			d.line(0, "NodePort", fmt.Sprintf("%s  %d/%s", name, p.GetNodePort(), p.GetProtocol()))
		}
	}
	d.endpoints(e)
	optional("Session Affinity", in.GetSessionAffinity())
	optional("External Traffic Policy", in.GetExternalTrafficPolicy())
	optional("Internal Traffic Policy", in.GetInternalTrafficPolicy())
}

func (d *description) endpoints(e *musterv1.Endpoints) {
	var ready, unready []string
	for _, x := range e.GetEndpoints() {
		text := strings.Join(endpointAddresses(x), ",")
		if x.GetPod() != "" {
			text += fmt.Sprintf(" (pod %s on %s)", x.GetPod(), x.GetNode())
		}
		if x.GetReady() {
			ready = append(ready, text)
		} else {
			unready = append(unready, text)
		}
	}
	d.line(0, "Endpoints", ready...)
	if len(unready) > 0 {
		d.line(0, "Not Ready", unready...)
	}
}

// config describes a ConfigMap's values, and of a Secret only how long they are.
func (d *description) config(m *musterv1.ObjectMeta, texts map[string]string, sizes map[string]int) {
	d.meta(m)
	d.head(0, "Data")
	if len(texts)+len(sizes) == 0 {
		d.b.WriteString("  <none>\n")
	}
	for _, k := range slices.Sorted(maps.Keys(texts)) {
		fmt.Fprintf(&d.b, "  %s:\n", oneLine(k))
		for line := range strings.SplitSeq(strings.TrimRight(texts[k], "\n"), "\n") {
			fmt.Fprintf(&d.b, "    %s\n", oneLine(line))
		}
	}
	for _, k := range slices.Sorted(maps.Keys(sizes)) {
		fmt.Fprintf(&d.b, "  %s: %d bytes\n", oneLine(k), sizes[k])
	}
}

func sizesOf(values map[string][]byte) map[string]int {
	sizes := map[string]int{}
	for k, v := range values {
		sizes[k] = len(v)
	}
	return sizes
}
