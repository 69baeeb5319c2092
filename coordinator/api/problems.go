package api

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// Problems returns the whole list of muster's own problems, the most severe first. It adds entries
// to Deps.Problems that are found only on request. So each of them must have the severity Info, or
// an alert with a rule of its own.
func (a *API) Problems(ctx context.Context) []problems.Problem {
	list := a.deps.Problems(ctx)
	add := func(name string, severity problems.Severity, texts ...string) {
		list = append(list, problems.FromTexts(name, severity, texts...)...)
	}
	a.deps.Fleet.Read(func(f *fleet.Index) {
		add(problems.NodeNetworkUnavailable, problems.Info, unavailableWarning(f.Nodes)...)
		add(problems.NodePartitioned, problems.Critical, partitionWarning(f.Nodes)...)
		add(problems.NodeNetworkBlocked, problems.Warning, blockedWarnings(f.Nodes)...)
	})
	for _, w := range a.deps.Alerter.Warnings() {
		if w.ReceiverFails {
			add(problems.NotificationsFailing, problems.Critical, w.Text)
		} else {
			add(problems.HeartbeatStopped, problems.Info, w.Text)
		}
	}
	if a.lacksReceiver() {
		add(problems.NoReceiver, problems.Info, display.NoReceiver)
	}
	if a.deps.PodNetwork != nil {
		network := a.deps.PodNetwork()
		add(problems.PodNetworkIncomplete, problems.Info, network.Problems...)
		add(problems.PodNetworkExposed, problems.Info, network.Exposures...)
	}
	_, history := a.deps.Checks.HistoryStatus()
	add(problems.HistoryNotStored, problems.Info, history...)
	add(problems.TooFarAway, problems.Info, a.deps.Leader.DistanceWarning())
	add(problems.ReplicasOnOneNode, problems.Info, a.deps.Leader.ColocationWarnings()...)
	return problems.Merge(list)
}

// warningReasons has the problems whose warnings have a WarningDetail.
var warningReasons = map[string]musterv1.WarningReason{
	problems.NoReceiver:           musterv1.WarningReason_WARNING_REASON_NO_RECEIVER,
	problems.NotificationsFailing: musterv1.WarningReason_WARNING_REASON_RECEIVER_FAILS,
	problems.PodNetworkExposed:    musterv1.WarningReason_WARNING_REASON_POD_NETWORK_EXPOSED,
	problems.ReplicasOnOneNode:    musterv1.WarningReason_WARNING_REASON_REPLICAS_ON_ONE_NODE,
}

// addProblem adds a problem to all fields of the status that describe it.
func addProblem(resp *musterv1.GetStatusResponse, p problems.Problem) {
	if reason, ok := warningReasons[p.Name]; ok {
		resp.WarningDetails = append(resp.WarningDetails, &musterv1.WarningDetail{Index: int32(len(resp.Warnings)), Reason: reason})
	}
	resp.Warnings = append(resp.Warnings, p.String())
	resp.Problems = append(resp.Problems, &musterv1.Problem{
		Name: p.Name, Subject: p.Subject, Severity: p.Severity.String(), Summary: p.Summary, Remedy: p.Remedy, Coordinator: p.Coordinator,
	})
	if p.Key() == problems.StoreReadOnly {
		resp.Writable = false
	}
}

// unavailableWarning returns one warning about all nodes whose pod network is unavailable, or nil
// if there are none. It has the cause for the first one. Nodes that don't renew their lease are
// skipped.
func unavailableWarning(nodes []*fleet.Node) []string {
	affected := slices.DeleteFunc(slices.Clone(nodes), func(n *fleet.Node) bool {
		return !n.Verdict().Renews() || n.Info == nil || n.Info.NetworkUnavailable == ""
	})
	if len(affected) == 0 {
		return nil
	}
	first := affected[0]
	return []string{fmt.Sprintf("the pod network is unavailable on %d of %d nodes; on %s, %s",
		len(affected), len(nodes), first.Name, first.Info.NetworkUnavailable)}
}

// partitionWarning returns a warning about the Partitioned nodes, or nil if there are none. Such a
// node reaches the coordinator, but the other nodes can't reach it. The warning names the nodes,
// and gives the cause for the first one.
func partitionWarning(nodes []*fleet.Node) []string {
	affected := slices.DeleteFunc(slices.Clone(nodes), func(n *fleet.Node) bool { return n.Verdict() != spec.VerdictPartitioned })
	if len(affected) == 0 {
		return nil
	}
	first := affected[0]
	remedy := fmt.Sprintf(`. Check the network and the firewalls between the nodes; "muster describe node %s" names the ports`, first.Name)
	return []string{"the other nodes can't reach " + describeNodes(affected, first.Status.Cause) + remedy}
}

// blockedWarnings returns one warning for each cause of the condition NetworkBlocked. It omits
// nodes that are not Ready, because their verdict is the greater problem.
func blockedWarnings(nodes []*fleet.Node) (warnings []string) {
	byCause := map[string][]*fleet.Node{}
	for _, n := range nodes {
		if n.Verdict() != spec.VerdictReady {
			continue
		}
		if cause := n.Status.Paths.Cause(); cause != "" {
			byCause[cause] = append(byCause[cause], n)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		affected := byCause[cause]
		warnings = append(warnings, "the network is blocked for "+describeNodes(affected, affected[0].Status.Paths.Message))
	}
	return warnings
}

// describeNodes names some of the nodes, and adds a detail about the first.
func describeNodes(nodes []*fleet.Node, detail string) string {
	if len(nodes) == 1 {
		return "node " + nodes[0].Name + ": " + detail
	}
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return fmt.Sprintf("the nodes %s; on %s: %s", excerpt.List(names), names[0], detail)
}
