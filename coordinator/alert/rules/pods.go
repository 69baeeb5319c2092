package rules

// This file has the rules for trouble that can leave a workload with ready pods: a probe that can't
// run, a node without its DaemonSet's pod, a stuck rollout, and missing replicas.

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	// daemonPodWait is how long a node must be without a ready pod of a DaemonSet before the alert
	// DaemonSetPodNotReady begins. It is long enough for a rollout to stop and start the node's
	// pod.
	daemonPodWait = unavailableWait
	// deadlineWait is how long a Deployment must be past its progress deadline before the alert
	// RolloutStuck begins. The deadline also passes while the cluster has no leader, so the next
	// leader needs a moment to notice the progress.
	deadlineWait = 10 * time.Second
	// shortageWait is how long a workload must lack replicas before the alert ReplicasMissing
	// begins. It is longer than the default deadline of a rollout, so RolloutStuck comes first.
	shortageWait = 15 * time.Minute
	// daemonNode is the Key.Name of the Wait for one node of a DaemonSet. No alert has this name.
	// It sorts after the names of all alerts, so [Cluster.Waits] drops these waits first if there
	// are too many.
	daemonNode = "daemonNode"
)

// Rollout is a rollout that has not finished, and that does not wait for a user.
type Rollout struct {
	// Revision identifies the template that is rolled out.
	Revision string
	// Updated is the number of pods that have this template. The rollout makes progress when the
	// number reaches a new maximum.
	Updated int32
	// Deadline is how long the rollout may make no progress. It is 0 for a Deployment, whose status
	// says that its own deadline has passed.
	Deadline time.Duration
}

// Shortage describes a workload that has fewer ready pods than replicas.
type Shortage struct {
	Ready, Desired int32
	// Revision identifies the newest template.
	Revision string
	// Progress grows while a healthy workload starts or replaces its pods one by one.
	Progress int32
}

// reportsCause reports whether a firing alert already names the reason why a pod is not ready.
func (c *Cluster) reportsCause(subject string, p Pod) bool {
	crashes := p.Restarted && c.covers(PodCrashLooping, subject)
	waits := p.Waits && c.covers(FailoverWaiting, subject)
	blocked := p.BlockedByProbe && c.covers(ProbeErrored, subject)
	return crashes || waits || blocked || c.explainsPodsOn(p.Node)
}

// warnsAboutPod reports whether DaemonSetPodNotReady, RolloutStuck or ReplicasMissing fires, and
// explains a pod for which hasProblem is true. These alerts can begin before the alert about the
// pod's own problem.
// That second alert would only repeat the cause.
func (c *Cluster) warnsAboutPod(subject string, w *Workload, hasProblem func(Pod) bool) bool {
	for _, name := range []string{DaemonSetPodNotReady, RolloutStuck, ReplicasMissing} {
		alert := c.Firing[keyOf(name, subject)]
		isNamed := func(p Pod) bool { return p.Name.Name == alert.Labels["pod"] && hasProblem(p) }
		if c.covers(name, subject) && slices.ContainsFunc(w.Pods, isNamed) {
			return true
		}
	}
	return false
}

// judgeProbes is the rule for the alert ProbeErrored.
func (c *Cluster) judgeProbes(subject string, w *Workload) {
	if len(w.ErroredPods) == 0 {
		return
	}
	isBlocked := func(p Pod) bool { return p.BlockedByProbe }
	blockedAreReported := c.covers(WorkloadUnavailable, subject) || c.warnsAboutPod(subject, w, isBlocked)
	var cause *Pod
	for i, p := range w.ErroredPods {
		// A probe also can't run if its container crashes during the attempt.
		crashes := p.Restarted && c.covers(PodCrashLooping, subject)
		reported := p.BlockedByProbe && blockedAreReported
		if p.NodeIsAway || crashes || reported {
			continue
		}
		if cause == nil || p.BlockedByProbe {
			cause = &w.ErroredPods[i]
		}
	}
	key := keyOf(ProbeErrored, subject)
	if !c.due(problem{key: key, wait: effectWait, covered: cause == nil, version: w.Version}) {
		return
	}
	// If the probe leaves the workload without a ready pod, this alert takes the place of
	// WorkloadUnavailable.
	severity := Warning
	if w.Unavailable && cause.BlockedByProbe {
		severity = Critical
	}
	c.beginWithCause(key, w, severity, "has a probe that can't run", cause)
}

// judgeDaemonPods is the rule for the alert DaemonSetPodNotReady.
//
// During a healthy rollout or a series of reboots, some node is always without a ready pod. So each
// node has its own Wait until the alert begins. The alert then fires until all Ready nodes have a
// ready pod.
func (c *Cluster) judgeDaemonPods(subject string, w *Workload) {
	if len(w.UnservedNodes) == 0 {
		return
	}
	key := keyOf(DaemonSetPodNotReady, subject)
	nodeKey := func(node string) Key { return keyOf(daemonNode, subject+"/"+node) }
	if c.fires(DaemonSetPodNotReady, subject) {
		// The alert has begun, so the wait only decides whether a later relapse counts as flapping.
		c.due(problem{key: key, wait: notableTime, version: w.Version})
		for _, node := range w.UnservedNodes {
			delete(c.waits, nodeKey(node))
		}
		return
	}
	pods := map[string]*Pod{}
	for i, p := range w.Pods {
		pods[p.Node] = &w.Pods[i]
	}
	var overdue []string
	for _, node := range w.UnservedNodes {
		causeIsReported := pods[node] != nil && c.reportsCause(subject, *pods[node])
		covered := causeIsReported || c.explainsPodsOn(node) || c.expectsAbsence(node)
		if c.due(problem{key: nodeKey(node), wait: daemonPodWait, covered: covered, version: w.Version}) {
			overdue = append(overdue, node)
		}
	}
	if len(overdue) == 0 {
		return
	}
	node := overdue[0]
	nodeWait := c.waits[nodeKey(node)]
	// A DaemonSet without any ready pod gets WorkloadUnavailable, which has the same wait.
	getsOutage := w.Unavailable && !c.withholds(WorkloadUnavailable, subject)
	unavailable := getsOutage || c.covers(WorkloadUnavailable, subject)
	rolloutIsReported := c.warnsAboutPod(subject, w, func(p Pod) bool { return p.Node == node })
	if !c.due(problem{key: key, hold: nodeWait.Hold, covered: unavailable || rolloutIsReported, version: w.Version}) {
		return
	}
	state := "has no ready pod on node " + node
	if others := len(w.UnservedNodes) - 1; others > 0 {
		state += fmt.Sprintf(" and %d more", others)
	}
	if alert := c.beginWithCause(key, w, Warning, state, pods[node]); alert != nil {
		alert.StartsAt = nodeWait.start
	}
}

// judgeRollout is the rule for the alert RolloutStuck.
func (c *Cluster) judgeRollout(subject string, w *Workload) {
	r := w.Rollout
	if r == nil {
		return
	}
	key := keyOf(RolloutStuck, subject)
	// The deadline limits one period without progress. So the Wait begins again with each step of
	// the rollout. Unlike other problems, separate periods don't add up: a StatefulSet also lacks a
	// pod for a moment at each eviction.
	if wait := c.waits[key]; wait != nil && r.Deadline > 0 {
		progressed := wait.Version != r.Revision || r.Updated > wait.Updated
		interrupted := wait.Good >= minBreak && !c.fires(RolloutStuck, subject)
		if progressed || interrupted {
			c.End(key, "resolved", c.Now)
			delete(c.waits, key)
		}
	}
	cause := c.newestUnreported(subject, w)
	podsAreReported := len(w.Pods) > 0 && cause == nil
	if cause != nil && c.covers(ReplicasMissing, subject) {
		podsAreReported = c.Firing[keyOf(ReplicasMissing, subject)].Labels["pod"] == cause.Name.Name
	}
	covered := podsAreReported || c.covers(WorkloadUnavailable, subject) || c.covers(DaemonSetPodNotReady, subject)
	due := c.due(problem{key: key, wait: cmp.Or(r.Deadline, deadlineWait), covered: covered, version: r.Revision})
	c.waits[key].Updated = max(c.waits[key].Updated, r.Updated)
	if !due {
		return
	}
	// If the workload has no ready pod, this alert takes the place of WorkloadUnavailable.
	severity := Warning
	if w.Unavailable {
		severity = Critical
	}
	c.beginWithCause(key, w, severity, "is stuck in a rollout", cause)
}

// judgeShortage is the rule for the alert ReplicasMissing.
func (c *Cluster) judgeShortage(subject string, w *Workload) {
	s := w.Shortage
	if s == nil {
		return
	}
	key := keyOf(ReplicasMissing, subject)
	// A long rollout always lacks some pod. So the Wait begins again with each of its steps.
	if wait := c.waits[key]; wait != nil && !c.fires(ReplicasMissing, subject) {
		if wait.Version != s.Revision || s.Progress > wait.Updated {
			delete(c.waits, key)
		}
	}
	cause := c.newestUnreported(subject, w)
	podsAreReported := len(w.Pods) > 0 && cause == nil
	covered := podsAreReported || w.Unavailable || c.covers(RolloutStuck, subject)
	due := c.due(problem{key: key, wait: shortageWait, covered: covered, version: s.Revision, oftenBrief: true})
	c.waits[key].Updated = max(c.waits[key].Updated, s.Progress)
	if due {
		c.beginWithCause(key, w, Warning, fmt.Sprintf("has only %d of %d replicas ready", s.Ready, s.Desired), cause)
	}
}

// newestUnreported returns the newest unready pod whose cause no alert names, or nil. In a rollout,
// that is a pod with the new template, if there is one.
func (c *Cluster) newestUnreported(subject string, w *Workload) (newest *Pod) {
	for i, p := range w.Pods {
		isNewest := newest == nil || p.Created.After(newest.Created)
		if isNewest && !c.reportsCause(subject, p) {
			newest = &w.Pods[i]
		}
	}
	return newest
}
