package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/utils/ptr"

	"github.com/musterhq/muster/internal/spec"
)

func (d *decoder) service(k *corev1.Service) *spec.Service {
	out := &spec.Service{Meta: meta(&k.ObjectMeta), Spec: spec.ServiceSpec{
		Selector: k.Spec.Selector, ClusterIP: k.Spec.ClusterIP, PublishNotReady: k.Spec.PublishNotReadyAddresses,
		Type: string(k.Spec.Type), ExternalName: k.Spec.ExternalName, Affinity: string(k.Spec.SessionAffinity),
		InternalPolicy: string(ptr.Deref(k.Spec.InternalTrafficPolicy, "")), ExternalPolicy: string(k.Spec.ExternalTrafficPolicy),
	}}
	if c := k.Spec.SessionAffinityConfig; c != nil && c.ClientIP != nil && c.ClientIP.TimeoutSeconds != nil {
		if out.Spec.AffinitySeconds = *c.ClientIP.TimeoutSeconds; out.Spec.AffinitySeconds == 0 && out.Spec.Affinity == spec.AffinityClientIP {
			d.add("spec.sessionAffinityConfig.clientIP.timeoutSeconds", spec.Invalid, 0, "must be greater than 0")
		}
	}
	for i, ip := range k.Spec.ClusterIPs {
		if out.Spec.ClusterIP = cmp.Or(out.Spec.ClusterIP, ip); i > 0 || ip != out.Spec.ClusterIP {
			d.add(fmt.Sprintf("spec.clusterIPs[%d]", i), spec.Invalid, ip, "must be the only address and equal clusterIP")
		}
	}
	for _, p := range k.Spec.Ports {
		out.Spec.Ports = append(out.Spec.Ports, spec.ServicePort{
			Name: p.Name, Protocol: string(p.Protocol), Port: p.Port, Target: portRef(p.TargetPort), NodePort: p.NodePort,
		})
	}
	return out
}

// endpoints flattens the subsets and validates the result.
func endpoints(k *corev1.Endpoints) (*spec.Endpoints, []spec.FieldError) { //nolint:staticcheck // deprecated, but manifests use it
	out := &spec.Endpoints{Meta: meta(&k.ObjectMeta)}
	var paths [][2]string
	for i, subset := range k.Subsets {
		var ports []spec.EndpointPort
		for _, p := range subset.Ports {
			ports = append(ports, spec.EndpointPort{Name: p.Name, Protocol: cmp.Or(string(p.Protocol), "TCP"), Port: p.Port})
		}
		add := func(field string, all []corev1.EndpointAddress, ready bool) {
			for j, a := range all {
				node := ptr.Deref(a.NodeName, "")
				out.Endpoints = append(out.Endpoints, spec.Endpoint{IP: a.IP, Ready: ready, Hostname: a.Hostname, Node: node, Ports: ports})
				paths = append(paths, [2]string{fmt.Sprintf("subsets[%d].%s[%d]", i, field, j), fmt.Sprintf("subsets[%d].ports", i)})
			}
		}
		add("addresses", subset.Addresses, true)
		add("notReadyAddresses", subset.NotReadyAddresses, false)
	}
	full := *out
	full.Namespace = cmp.Or(full.Namespace, "default")
	return out, spec.ValidateEndpoints(&full, func(i int) (address, ports string) { return paths[i][0], paths[i][1] })
}

// is reports whether an optional field is true.
func is(p *bool) bool { return ptr.Deref(p, false) }

func configMap(k *corev1.ConfigMap) *spec.ConfigMap {
	return &spec.ConfigMap{Meta: meta(&k.ObjectMeta), Data: k.Data, Binary: k.BinaryData, Immutable: is(k.Immutable)}
}

func secret(k *corev1.Secret) *spec.Secret {
	out := &spec.Secret{Meta: meta(&k.ObjectMeta), Data: k.Data, Type: string(k.Type), Immutable: is(k.Immutable)}
	if len(k.StringData) > 0 {
		out.Data = maps.Clone(out.Data)
		if out.Data == nil {
			out.Data = map[string][]byte{}
		}
		for key, text := range k.StringData {
			out.Data[key] = []byte(text)
		}
	}
	return out
}

// oneSource finds the sources of a volume beyond its first: an object has room for one.
func (d *decoder) oneSource(at string, k *corev1.VolumeSource) {
	first := false
	for _, s := range []struct {
		name string
		set  bool
	}{
		{"emptyDir", k.EmptyDir != nil}, {"hostPath", k.HostPath != nil}, {"secret", k.Secret != nil},
		{"downwardAPI", k.DownwardAPI != nil}, {"configMap", k.ConfigMap != nil}, {"projected", k.Projected != nil},
	} {
		if s.set && first {
			d.add(at+"."+s.name, spec.Forbidden, nil, "may not specify more than 1 volume type")
		}
		first = first || s.set
	}
}

// files is a volume's source of files; nil where it has none of them.
func (d *decoder) files(at string, k *corev1.VolumeSource) *spec.Files {
	mode := func(at string, m *int32) int32 {
		if m == nil {
			return 0
		}
		if *m == 0 {
			d.add(at+".defaultMode", spec.NotBuilt, 0, "files that nobody may read")
		}
		return *m
	}
	switch {
	case k.ConfigMap != nil:
		at += ".configMap"
		return &spec.Files{Kind: spec.FilesConfigMap, DefaultMode: mode(at, k.ConfigMap.DefaultMode), Sources: []spec.FileSource{{
			Kind: spec.FilesConfigMap, Name: k.ConfigMap.Name, Optional: is(k.ConfigMap.Optional), Items: items(k.ConfigMap.Items),
		}}}
	case k.Secret != nil:
		at += ".secret"
		return &spec.Files{Kind: spec.FilesSecret, DefaultMode: mode(at, k.Secret.DefaultMode), Sources: []spec.FileSource{{
			Kind: spec.FilesSecret, Name: k.Secret.SecretName, Optional: is(k.Secret.Optional), Items: items(k.Secret.Items),
		}}}
	case k.DownwardAPI != nil:
		at += ".downwardAPI"
		return &spec.Files{Kind: spec.FilesDownwardAPI, DefaultMode: mode(at, k.DownwardAPI.DefaultMode), Sources: []spec.FileSource{{
			Kind: spec.FilesDownwardAPI, Items: d.downward(at, k.DownwardAPI.Items),
		}}}
	case k.Projected != nil:
		at += ".projected"
		out := &spec.Files{Kind: spec.FilesProjected, DefaultMode: mode(at, k.Projected.DefaultMode)}
		for i, s := range k.Projected.Sources {
			at := fmt.Sprintf("%s.sources[%d]", at, i)
			n := len(out.Sources)
			if c := s.ConfigMap; c != nil {
				out.Sources = append(out.Sources, spec.FileSource{Kind: spec.FilesConfigMap, Name: c.Name, Optional: is(c.Optional), Items: items(c.Items)})
			}
			if c := s.Secret; c != nil {
				out.Sources = append(out.Sources, spec.FileSource{Kind: spec.FilesSecret, Name: c.Name, Optional: is(c.Optional), Items: items(c.Items)})
			}
			if c := s.DownwardAPI; c != nil {
				out.Sources = append(out.Sources, spec.FileSource{Kind: spec.FilesDownwardAPI, Items: d.downward(at+".downwardAPI", c.Items)})
			}
			if len(out.Sources) > n+1 {
				d.add(at, spec.Forbidden, nil, "may not specify more than 1 volume type per source")
			}
		}
		return out
	}
	return nil
}

func items(all []corev1.KeyToPath) (out []spec.FileItem) {
	for _, i := range all {
		out = append(out, spec.FileItem{Key: i.Key, Path: i.Path, Mode: i.Mode})
	}
	return out
}

func (d *decoder) downward(at string, all []corev1.DownwardAPIVolumeFile) (out []spec.FileItem) {
	for i, f := range all {
		at := fmt.Sprintf("%s.items[%d]", at, i)
		item := spec.FileItem{Path: f.Path, Mode: f.Mode}
		if r := f.FieldRef; r != nil && d.refVersion(at+".fieldRef", r) {
			item.FieldPath = r.FieldPath
		}
		if r := f.ResourceFieldRef; r != nil {
			item.Resource = d.resourceRef(at+".resourceFieldRef", r)
		}
		out = append(out, item)
	}
	return out
}

// refVersion checks what a reference to a field has besides its path, and tells whether that can be looked at.
func (d *decoder) refVersion(at string, r *corev1.ObjectFieldSelector) bool {
	known := r.APIVersion == "" || r.APIVersion == "v1"
	if !known {
		d.add(at+".apiVersion", spec.NotSupported, r.APIVersion, `supported values: "v1"`)
	}
	if r.FieldPath == "" {
		d.add(at+".fieldPath", spec.Required, nil, "")
	}
	return known && r.FieldPath != ""
}

func (d *decoder) resourceRef(at string, k *corev1.ResourceFieldSelector) *spec.ResourceRef {
	out := &spec.ResourceRef{Container: k.ContainerName, Resource: k.Resource}
	if !k.Divisor.IsZero() {
		out.DivisorMilli = d.amount(at+".divisor", k.Divisor, resource.Milli, maxMemory)
	}
	return out
}

// keyRef is the value of a ConfigMap or Secret that a variable takes; nil for none.
func keyRef(k *corev1.EnvVarSource) *spec.KeyRef {
	switch {
	case k.ConfigMapKeyRef != nil:
		r := k.ConfigMapKeyRef
		return &spec.KeyRef{Kind: spec.KindConfigMap, Name: r.Name, Key: r.Key, Optional: is(r.Optional)}
	case k.SecretKeyRef != nil:
		r := k.SecretKeyRef
		return &spec.KeyRef{Kind: spec.KindSecret, Name: r.Name, Key: r.Key, Optional: is(r.Optional)}
	}
	return nil
}

func (d *decoder) envFrom(at string, all []corev1.EnvFromSource) (out []spec.EnvFrom) {
	for i, e := range all {
		from := spec.EnvFrom{Prefix: e.Prefix}
		if r := e.ConfigMapRef; r != nil {
			from.Kind, from.Name, from.Optional = spec.KindConfigMap, r.Name, is(r.Optional)
		}
		if r := e.SecretRef; r != nil {
			if from.Kind != "" {
				d.add(fmt.Sprintf("%s[%d]", at, i), spec.Invalid, nil, "may not have more than one field specified at a time")
			}
			from.Kind, from.Name, from.Optional = spec.KindSecret, r.Name, is(r.Optional)
		}
		out = append(out, from)
	}
	return out
}

func dnsConfig(k *corev1.PodDNSConfig) *spec.DNSConfig {
	if k == nil {
		return nil
	}
	out := &spec.DNSConfig{Nameservers: slices.Clone(k.Nameservers), Searches: slices.Clone(k.Searches)}
	for _, o := range k.Options {
		out.Options = append(out.Options, spec.DNSOption{Name: o.Name, Value: ptr.Deref(o.Value, "")})
	}
	return out
}
