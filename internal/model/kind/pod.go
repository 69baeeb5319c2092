package kind

import (
	"errors"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Pod is a group of containers that are placed, run and moved together.
var Pod = declare(declaration[*spec.Pod, *musterv1.Pod]{
	Info: Info{
		Name: "Pod", PluralName: "Pods", ShortNames: []string{"po"}, Namespaced: true,
		Family: "pods", Form: manifest.PodForm, Roles: defaultRoles,
	},
	toProto:     wire.PodToProto,
	fromProto:   wire.PodFromProto,
	admitUpdate: spec.ValidatePodUpdate,
	encode:      encodePod,
	columns: []column[*musterv1.Pod]{
		nameColumn[*musterv1.Pod](),
		{"READY", always, display.PodReady},
		{"STATUS", always, display.PodStatus},
		{"RESTARTS", always, display.PodRestarts},
		ageColumn[*musterv1.Pod](),
		{"IP", wide, func(p *musterv1.Pod) string { return display.OrNone(p.GetStatus().GetPodIp()) }},
		{"NODE", wide, func(p *musterv1.Pod) string { return display.OrNone(p.GetNode()) }},
		{"FAILOVER", wide, func(p *musterv1.Pod) string { return display.FailoverClass(p.GetFailoverClass()) }},
	},
})

func encodePod(pb *musterv1.Pod) (manifest.JSON, error) {
	pod, podErr := wire.PodFromProto(pb)
	status, statusErr := wire.PodStatusFromProto(pb.GetStatus())
	if err := errors.Join(podErr, statusErr); err != nil {
		return nil, err
	}
	class := spec.FailoverClass(wire.Text(pb.GetFailoverClass()))
	return manifest.EncodePod(pod, &manifest.PodState{Status: status, Node: pb.GetNode(), Epoch: pb.GetEpoch(), Class: class}), nil
}
