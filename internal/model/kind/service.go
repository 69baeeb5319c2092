package kind

import (
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Service is a DNS name and a virtual address for the ready pods that it selects.
var Service = declare(declaration[*spec.Service, *musterv1.Service]{
	Info: Info{
		Name: "Service", PluralName: "Services", ShortNames: []string{"svc"}, Namespaced: true,
		Family: "services", Form: manifest.ServiceForm, Roles: defaultRoles,
	},
	toProto:     wire.ServiceToProto,
	fromProto:   wire.ServiceFromProto,
	admitUpdate: spec.InheritAllocations,
	columns: []column[*musterv1.Service]{
		nameColumn[*musterv1.Service](),
		{"TYPE", always, func(s *musterv1.Service) string { return wire.Text(s.GetSpec().GetType()) }},
		{"CLUSTER-IP", always, func(s *musterv1.Service) string { return display.OrNone(s.GetSpec().GetClusterIp()) }},
		{"EXTERNAL-IP", always, externalAddress},
		{"PORT(S)", always, servicePorts},
		ageColumn[*musterv1.Service](),
		{"SELECTOR", wide, func(s *musterv1.Service) string {
			return display.OrNone(strings.Join(display.Labels(s.GetSpec().GetSelector()), ","))
		}},
	},
})

func externalAddress(s *musterv1.Service) string {
	byType := map[string]string{spec.ServiceExternalName: s.GetSpec().GetExternalName(), spec.ServiceLoadBalancer: "<pending>"}
	return display.OrNone(byType[wire.Text(s.GetSpec().GetType())])
}

func servicePorts(s *musterv1.Service) string {
	var ports []string
	for _, p := range s.GetSpec().GetPorts() {
		text := fmt.Sprintf("%d/%s", p.GetPort(), wire.Text(p.GetProtocol()))
		if p.GetNodePort() != 0 {
			text = fmt.Sprintf("%d:%d/%s", p.GetPort(), p.GetNodePort(), wire.Text(p.GetProtocol()))
		}
		ports = append(ports, text)
	}
	return display.OrNone(strings.Join(ports, ","))
}
