package agent

import (
	"fmt"
	"maps"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/version"
)

// nodeInfoFunc returns a function that describes the node for the coordinator. Properties that
// never change are read only once.
func (a *Agent) nodeInfoFunc() func() spec.NodeInfo {
	fixed := spec.NodeInfo{
		Labels: nodeLabels(a.cfg.Node, a.cfg.Labels), MaxPods: container.MaxPods,
		Capacity: a.capacity.ResourceList, Allocatable: a.allocatable.ResourceList,
		Isolation: a.runtimeInfo.Isolation, Images: a.images.mode, NoImages: a.images.reason,
		BootID: proc.BootID(), DataDirID: a.lease.Incarnation().DataDirID, Version: version.Version, OS: "linux", Arch: arch,
		Network: a.networkMode, PrivilegedPods: a.cfg.AllowPrivilegedPods, HostPathAllow: podconfig.WithResolvedPaths(a.cfg.HostPathAllow),
		HostPolicy: a.hostPolicy(), MissingCapabilities: missingCapabilities(), CheckHandlers: a.checkHandlers, CheckVersion: check.Version,
		CheckTrace: a.cfg.Checks.Trace, Capability: spec.OwnCapability,
	}
	if uts := new(unix.Utsname); unix.Uname(uts) == nil {
		fixed.Kernel = unix.ByteSliceToString(uts.Release[:])
	}
	if a.podNet != nil {
		fixed.MaxPods = network.MaxPods
	}
	return func() spec.NodeInfo {
		info := fixed
		at := a.advertised()
		info.Address = a.address.String()
		info.GuardAddress = at.Guard
		info.GossipAddress = at.Gossip
		info.HTTPAddress = at.HTTP
		info.CannotStart = a.disk.Problem()
		info.ServiceProxyUnavailable = *a.services.status.Load()
		info.ReservedPorts = a.ports.report()
		info.Volumes = a.volumes.List()
		info.Shared = a.shared.State()
		info.StoredImages, info.NoSpaceFor = a.inventory.report()
		info.ShuttingDown = a.shuttingDown.Load()
		if a.podNet != nil {
			info.NetworkUnavailable = a.podNet.Unavailable()
			info.ForwardingFails = a.podNet.ForwardingFails()
			info.OnlyDNSFails = a.podNet.OnlyDNSFails()
		}
		if number := a.guard.Info().Node; number != 0 {
			info.PodNet = fmt.Sprintf("127.77.%d.0", number)
			info.MaxPods = network.MaxLoopbackPods
		}
		if a.cfg.NoPods {
			info.MaxPods = 0
		}
		return info
	}
}

const arch = runtime.GOARCH

// nodeLabels returns Kubernetes' standard node labels, overridden by the given ones.
func nodeLabels(node string, given map[string]string) map[string]string {
	labels := map[string]string{
		spec.LabelHostname: spec.HostnameLabel(node), "kubernetes.io/os": "linux", "kubernetes.io/arch": arch,
		"beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": arch,
	}
	maps.Copy(labels, given)
	return labels
}

func (a *Agent) nodeEvent(warning bool, reason, message string) {
	kind := spec.EventNormal
	if warning {
		kind = spec.EventWarning
	}
	a.events.Record(spec.ObjectRef{Kind: "Node", Name: a.cfg.Node}, kind, reason, message)
}
