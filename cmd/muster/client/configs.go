package client

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
)

// service describes a Service and its endpoints. e may be nil.
func (d *description) service(s *musterv1.Service, e *musterv1.Endpoints) {
	d.meta(s.GetMeta())
	d.line(0, "Selector", display.Labels(s.GetSpec().GetSelector())...)
	m := s.GetMeta()
	d.line(0, "DNS name", fmt.Sprintf("%s.%s.svc.cluster.local", m.GetName(), m.GetNamespace()))
	in := s.GetSpec()
	d.optional(0, "Type", in.GetType())
	d.optional(0, "IP", in.GetClusterIp())
	d.optional(0, "External Name", in.GetExternalName())
	for _, p := range in.GetPorts() {
		name := cmp.Or(p.GetName(), "<unset>")
		d.line(0, "Port", fmt.Sprintf("%s  %d/%s", name, p.GetPort(), p.GetProtocol()))
		d.line(0, "TargetPort", fmt.Sprintf("%v/%s", portValue(p.GetTargetPort()), p.GetProtocol()))
		if p.GetNodePort() != 0 {
			d.line(0, "NodePort", fmt.Sprintf("%s  %d/%s", name, p.GetNodePort(), p.GetProtocol()))
		}
	}
	d.endpoints(e)
	d.optional(0, "Session Affinity", in.GetSessionAffinity())
	d.optional(0, "External Traffic Policy", in.GetExternalTrafficPolicy())
	d.optional(0, "Internal Traffic Policy", in.GetInternalTrafficPolicy())
}

func (d *description) endpoints(e *musterv1.Endpoints) {
	var ready, unready []string
	for _, x := range e.GetEndpoints() {
		text := strings.Join(display.EndpointAddresses(x), ",")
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
	d.optional(0, "Not Ready", unready...)
}

// config describes a ConfigMap or Secret. It prints texts in full, and only the sizes of binary or secret values.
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
