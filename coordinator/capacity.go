package coordinator

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// checkLimitProblems reports the limits on checks that are almost reached.
func (t *term) checkLimitProblems() (list []problems.Problem) {
	const remedy = "delete checks, or move some to another cluster"
	t.checks.Do(func(table *verdict.Table, _ time.Time) {
		list = problems.AlmostReached(
			problems.Limit{Of: "targets", Used: table.Len(), Max: check.MaxClusterTargets, Remedy: remedy},
			problems.Limit{Of: "push checks", Used: table.PushChecks(), Max: check.MaxPushChecks, Remedy: remedy},
		)
	})
	return list
}

// rangeProblems reports the ranges of addresses and ports that are almost used up.
func rangeProblems(view *store.View, podCIDR, serviceCIDR netip.Prefix) []problems.Problem {
	podRanges := problems.Limit{Of: "pod ranges", Max: 1 << (podnet.Bits - podCIDR.Bits()), Remedy: "delete nodes, or enlarge pod-cidr"}
	for network := range store.AllOf[*spec.NodeNetwork](view, store.NodeNetworks) {
		if podCIDR.Overlaps(network.PodCIDR) {
			podRanges.Used++
		}
	}
	// The first and the last address of the range are reserved.
	clusterIPs := problems.Limit{Of: "cluster IPs", Max: 1<<(32-serviceCIDR.Bits()) - 2, Remedy: "delete Services, or enlarge service-cidr"}
	nodePorts := problems.Limit{Of: "node ports", Max: spec.MaxNodePort - spec.MinNodePort + 1, Remedy: "delete Services that have some"}
	ports := map[int32]bool{}
	for service := range store.AllOf[*spec.Service](view, store.Services) {
		if service.Spec.NeedsAddress() {
			clusterIPs.Used++
		}
		for _, port := range service.Spec.Ports {
			if port.NodePort != 0 {
				ports[port.NodePort] = true
			}
		}
	}
	nodePorts.Used = len(ports)
	return problems.AlmostReached(podRanges, clusterIPs, nodePorts)
}

// nodeDiskProblems reports the nodes that renew their lease, but whose disk is full or not
// writable.
func nodeDiskProblems(view *store.View) []problems.Problem {
	var affected []string
	nodes := 0
	for record := range view.All(store.NodeInfo) {
		info := record.Value.(*spec.NodeInfo)
		if !info.Outpost {
			nodes++
		}
		if info.CannotStart == "" {
			continue
		}
		if status, ok := view.NodeStatus(record.Key.Name); ok && status.Verdict.Renews() {
			affected = append(affected, record.Key.Name)
		}
	}
	if len(affected) == 0 {
		return nil
	}
	slices.Sort(affected)
	first, _ := view.NodeInfo(affected[0])
	return []problems.Problem{{
		Name: problems.NodeDiskPressure, Nodes: affected,
		Summary: fmt.Sprintf("no pod can start on %d of %d nodes; on %s, %s", len(affected), nodes, affected[0], first.CannotStart),
		Remedy:  "free some space there, or repair the disk",
	}}
}

// diskProblems reports that the disk of this coordinator's store is almost full.
func (r *run) diskProblems() []problems.Problem {
	space, err := datadir.SpaceOf(r.dir.Path())
	if err != nil {
		return nil // the store reports the errors of its disk
	}
	return spaceProblems(r.cfg.Name, space)
}

// spaceProblems judges the disk of the named coordinator.
func spaceProblems(name string, space datadir.Space) []problems.Problem {
	// A small volume never has warnFreeBytes, so its share counts too.
	mostlyUsed := float64(space.Bytes-space.FreeBytes) > problems.FullShare*float64(space.Bytes)
	if !mostlyUsed || space.FreeBytes >= warnFreeBytes {
		return nil
	}
	return []problems.Problem{{
		Name: problems.DiskAlmostFull, Coordinator: name,
		Summary: fmt.Sprintf("coordinator %s has only %d MiB left on its disk", name, space.FreeBytes>>20),
		Remedy:  "free some space for its data directory",
	}}
}
