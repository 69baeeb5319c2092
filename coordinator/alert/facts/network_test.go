package facts

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

var split = rules.Control{SplitGroups: "n1 | n2", SplitNodes: []string{"n1", "n2"}}

func (f *fixture) setPartitioned(node string, partitioned bool) {
	if partitioned {
		f.setBlocked(node, spec.VerdictPartitioned, true)
	} else {
		f.setLost(node, false)
	}
}

// setBlocked writes the status of a node, with or without a blocked path to its guard.
func (f *fixture) setBlocked(node string, verdict spec.Verdict, blocked bool) {
	status := &spec.NodeStatus{Verdict: verdict, Since: time.Now(), Cause: "evidence", PodsNotReady: verdict != spec.VerdictReady}
	if blocked {
		status.Paths = &spec.NodePaths{Blocked: []spec.BlockedNodePath{silent(spec.PathGuard)}, Message: "open port 7704"}
	}
	f.put(store.NodeStatus, node, status)
}

func silent(path spec.NodePath) spec.BlockedNodePath {
	return spec.BlockedNodePath{Path: path, Direction: spec.FromNodes, Outcome: spec.PathSilent}
}

func TestPartitionedNodeIsOneAlertUntilItIsReady(t *testing.T) {
	inCluster(t, "names the pods that stay", func(f *fixture) {
		daemon := &spec.Pod{Meta: meta("logs"), Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways}}
		daemon.Owner = &spec.OwnerRef{Kind: spec.KindDaemonSet, Name: "logs", UID: "logs"}
		f.put(store.Pods, "logs", daemon)
		f.put(store.Bindings, "logs", &spec.Binding{UID: "logs", Node: "n1"})
		f.setPod("web-2", "n1", ready)
		epoch := f.put(store.Bindings, "web-2", &spec.Binding{UID: "web-2", Node: "n1"})
		f.setPartitioned("n1", true)
		f.put(store.DeployState, "web", &spec.DeploymentStatus{})
		f.expect(32*time.Second, "")
		f.put(store.Stops, "web-2", &spec.Stop{Epoch: epoch, Reason: "Partitioned"})
		f.expect(4*time.Second, "+NodePartitioned", "node:n1 severity:critical", "(pods: 2 staying)",
			"Pod default/logs stays: cause of logs. Pod default/web-1 stays: cause of web-1. Node n1 is Partitioned: evidence")
		f.run(time.Minute)
		revision := f.deps.Cache.View().Revision()
		f.expect(someMinutes, "")
		if writes := f.deps.Cache.View().Revision() - revision; writes > 0 {
			f.Errorf("%d writes in a steady cluster", writes)
		}
		for _, verdict := range []spec.Verdict{spec.VerdictAgentDown, spec.VerdictLost} {
			f.setBlocked("n1", verdict, true)
			f.takeOver(0)
			f.expect(someMinutes, "")
		}
		f.setPod("web-2", "n2", ready)
		f.setPartitioned("n1", false)
		f.expect(someMinutes, "-NodePartitioned", "resolution:resolved")
	})
	inCluster(t, "replaces NodeLost", func(f *fixture) {
		f.setLost("n2", true)
		f.expect(time.Minute, "+NodeLost")
		f.setPartitioned("n2", true)
		f.expect(time.Minute, "+NodePartitioned -NodeLost", "now partitioned")
	})
	inCluster(t, "does not hide its coordinator", func(f *fixture) {
		f.setPartitioned("n1", true)
		f.control.Store(&absentCoordinator)
		f.expect(someMinutes, "+CoordinatorUnreachable +NodePartitioned")
	})
	inCluster(t, "drained", func(f *fixture) {
		f.drain("n2", time.Hour)
		f.setPartitioned("n2", true)
		f.expect(someMinutes, "")
	})
}

func TestFailedForwardingIsOneAlertWithOrWithoutAVerdict(t *testing.T) {
	broken := &spec.NodeInfo{NetworkUnavailable: "open the forward chain", ForwardingFails: true}
	inCluster(t, "on all nodes", func(f *fixture) {
		f.put(store.NodeInfo, "n1", broken)
		f.put(store.NodeInfo, "n2", broken)
		f.expect(someMinutes, "+NodeNetworkBlocked", "n1, n2", "open the forward chain")
		f.put(store.NodeInfo, "n1", &spec.NodeInfo{})
		f.put(store.NodeInfo, "n2", &spec.NodeInfo{NetworkUnavailable: "only DNS fails"})
		f.expect(someMinutes, "-NodeNetworkBlocked")
	})
	inCluster(t, "on a Partitioned node", func(f *fixture) {
		f.put(store.NodeInfo, "n2", broken)
		f.run(10 * time.Second)
		f.setPartitioned("n2", true)
		f.expect(someMinutes, "+NodePartitioned")
	})
}

func TestSplitIsOneAlertThatCoversOnlyTheBlockedPathsOfItsNodes(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.setBlocked("n1", spec.VerdictReady, true)
		f.control.Store(&split)
		f.expect(40*time.Second, "+NodePartitioned", "map[alertname:NodePartitioned severity:critical]", "description:n1 | n2")
		for range 5 { // each new leader has to find the groups again
			f.control.Store(&rules.Control{})
			f.takeOver(0)
			f.run(15 * time.Second)
			f.control.Store(&split)
			f.expect(time.Minute, "")
		}
		f.put(store.NodeInfo, "n3", &spec.NodeInfo{})
		f.setBlocked("n3", spec.VerdictReady, true)
		f.expect(someMinutes, "+NodeNetworkBlocked", "for node n3")
	})
}

func TestNodesWithTheSameBlockedPathsShareOneWarning(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		f.setBlocked("n1", spec.VerdictReady, true)
		f.setBlocked("n2", spec.VerdictReady, true)
		f.expect(someMinutes, "+NodeNetworkBlocked", "paths:guard/silent severity:warning", "nodes n1, n2 ", "On n1: open port 7704")
		for i := range 10 {
			node := fmt.Sprint("x", i)
			f.put(store.NodeInfo, node, &spec.NodeInfo{})
			f.setBlocked(node, spec.VerdictReady, true)
		}
		f.expect(time.Minute, "+NodeNetworkBlocked", "x7 and 2 more") // a new text of the same alert
		f.put(store.NodeInfo, "udp", &spec.NodeInfo{})
		paths := &spec.NodePaths{Blocked: []spec.BlockedNodePath{silent(spec.PathGossipUDP)}}
		f.put(store.NodeStatus, "udp", &spec.NodeStatus{Verdict: spec.VerdictReady, Paths: paths})
		f.expect(someMinutes, "+NodeNetworkBlocked", "paths:gossip-udp/silent")
	})
}

func TestBlockedPathOfALostNodeNeitherBeginsNorEndsItsWarning(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		for _, step := range []struct {
			verdict spec.Verdict
			want    string
		}{{spec.VerdictLost, "+NodeLost"}, {spec.VerdictReady, "+NodeNetworkBlocked -NodeLost"}, {spec.VerdictLost, "+NodeLost"}} {
			f.setBlocked("n2", step.verdict, true)
			f.expect(someMinutes, step.want)
		}
	})
}

func TestNetworkAlertsEndAtOnceWhenTheirNodeIsMutedOrDeleted(t *testing.T) {
	changes := map[string]func(*fixture){
		"turned off": func(f *fixture) { f.put(store.Nodes, "n2", &spec.Node{Meta: spec.Meta{Name: "n2", Annotations: off}}) },
		"turned off by a load test": func(f *fixture) {
			f.put(store.NodeInfo, "n2", &spec.NodeInfo{Labels: map[string]string{loadTestLabel: "x"}})
		},
		"deleted": func(f *fixture) {
			f.put(store.NodeInfo, "n2", nil)
			f.put(store.NodeStatus, "n2", nil)
		},
	}
	verdicts := map[string]spec.Verdict{rules.NodePartitioned: spec.VerdictPartitioned, rules.NodeNetworkBlocked: spec.VerdictReady}
	for alert, verdict := range verdicts {
		for name, change := range changes {
			inCluster(t, alert+" "+name, func(f *fixture) {
				f.setBlocked("n2", verdict, true)
				f.expect(70*time.Second, "+"+alert)
				change(f)
				f.control.Store(&rules.Control{SplitGroups: "only n2", SplitNodes: []string{"n2"}})
				f.expect(time.Second, "-"+alert, "resolution:"+strings.TrimSuffix(name, " by a load test"))
				f.expect(someMinutes, "")
			})
		}
	}
}
