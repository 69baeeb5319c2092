package fleet

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// This file implements two phases: a Deployment rollout and the loss of nodes. Both are skipped
// if the coordinator is external, because its cluster contains real nodes and pods.

const (
	// deployedDivisor sets the size of the test's Deployment to a tenth of all pods.
	deployedDivisor = 10
	// maxDeployed limits the replicas of the test's Deployment.
	maxDeployed = 5000
	// spareDivisor gives each agent 10% spare capacity, so that it can take over pods from lost
	// nodes.
	spareDivisor = 10
	// deployment is the name of the test's Deployment. It is also the label key in the Deployment's
	// selector.
	deployment = "rolled"
)

// rolloutPods returns the number of replicas of the Deployment that the test rolls out, or 0 if
// there is no rollout.
func (f *fleet) rolloutPods() int {
	if f.job.IngestOnly || f.job.External != nil {
		return 0
	}
	return min(maxDeployed, max(1, f.job.Agents*f.job.Pods/deployedDivisor))
}

// nodesToLose returns the number of agents that loseNodes kills. They are at the end of f.agents.
func (f *fleet) nodesToLose() int {
	if f.job.IngestOnly || f.job.External != nil || f.job.Agents < 2 || f.job.LostPercent == 0 {
		return 0
	}
	return max(1, f.job.Agents*f.job.LostPercent/100)
}

// podCapacity returns the maximum number of pods per agent.
func (f *fleet) podCapacity() int {
	if f.nodesToLose() == 0 {
		return f.job.Pods
	}
	all := f.job.Agents * f.job.Pods
	left := f.job.Agents - f.nodesToLose()
	return max(f.job.Pods+max(1, f.job.Pods/spareDivisor), (all+left-1)/left)
}

// deploy creates or updates the test's Deployment. A call with a different version triggers a
// rollout.
func (f *fleet) deploy(ctx context.Context, version string) error {
	n := f.rolloutPods()
	if n == 0 {
		return nil
	}
	p := f.pod(0)
	p.Labels[deployment] = "yes"
	p.Spec.Containers[0].Env = []spec.EnvVar{{Name: "VERSION", Value: version}}
	d := &spec.Deployment{Meta: spec.Meta{Namespace: testNamespace, Name: deployment}, Spec: spec.DeploymentSpec{
		Replicas: int32(n), Selector: spec.Selector{Labels: map[string]string{deployment: "yes"}},
		Template: spec.PodTemplate{Labels: p.Labels, Spec: *p.Spec},
		Strategy: spec.Strategy{
			Type: spec.RollingUpdate, MaxSurge: &spec.IntOrPercent{}, MaxUnavailable: &spec.IntOrPercent{Value: 25, Percent: true},
		},
	}}
	return harness.Uninterrupted(ctx, func(ctx context.Context) error {
		_, err := f.deployments.UpdateDeployment(ctx, &musterv1.UpdateDeploymentRequest{
			Deployment: wire.DeploymentToProto(d), AllowMissing: true,
		})
		return err
	})
}

// rollOut replaces the Deployment's pods, and waits until all new pods are ready.
func (f *fleet) rollOut(ctx context.Context) error {
	old := &musterv1.ListPodsRequest{Filter: &musterv1.PodFilter{Namespace: testNamespace, LabelSelector: deployment}}
	for p, err := range client.List[*musterv1.Pod](ctx, f.conn, old) {
		if err != nil {
			return fmt.Errorf("list pods: %w", err)
		}
		f.monitor.disrupted.Store(p.GetMeta().GetUid(), true)
	}
	began := time.Now()
	if err := f.deploy(ctx, "2"); err != nil {
		return fmt.Errorf("update the Deployment: %w", err)
	}
	n := int32(f.rolloutPods())
	err := f.waitFor(ctx, "pods to be replaced", func() (int, error) {
		r, err := f.deployments.GetDeployment(ctx, &musterv1.GetDeploymentRequest{Namespace: testNamespace, Name: deployment})
		s := r.GetDeployment().GetStatus()
		if s.GetObservedGeneration() != r.GetDeployment().GetMeta().GetGeneration() {
			return int(n), nil
		}
		return int(max(n, s.GetReplicas()) - min(s.GetUpdatedReplicas(), s.GetReadyReplicas())), err
	})
	f.churned.RolloutPods = int(n)
	f.churned.RolloutTime = new(msOf(time.Since(began)))
	return err
}

// loseNodes simulates a power cut for the nodes in f.rack: they stop responding, but don't close
// their connections. It waits until their pods are assigned to other nodes, and then deletes the
// dead nodes.
func (f *fleet) loseNodes(ctx context.Context) error {
	first := len(f.agents) - f.nodesToLose()
	gone := f.agents[first:]
	f.agents = f.agents[:first]
	for _, a := range gone {
		f.monitor.disrupted.Store(a.node, true)
		f.churned.MovedPods += a.pods.count()
	}
	began := time.Now()
	f.rack.dead.Store(true)
	for _, a := range gone {
		a.stop()
	}
	if err := f.ask(ctx, agentsMessage{Lost: nodeNames(first, f.job.Agents)}); err != nil {
		return err
	}
	err := f.waitAssigned(ctx)
	f.churned.Lost = len(gone)
	f.churned.MoveTime = new(msOf(time.Since(began)))
	// Close the dead nodes' connections now, because a node that still has a session can't be
	// deleted.
	f.rack.closeSockets()
	for _, a := range gone {
		if err == nil {
			err = f.deleteNode(ctx, a.node)
		}
	}
	return err
}

// waitFor polls the callback until it returns 0. It shows any other number in the progress line,
// followed by the given words.
func (f *fleet) waitFor(ctx context.Context, what string, missing func() (int, error)) error {
	for {
		n, err := missing()
		if n == 0 || err != nil {
			return err
		}
		f.progress("waiting for %d %s", n, what)
		if !wake.Sleep(ctx, max(pollInterval, time.Duration(len(f.agents))*pollPerAgent)) {
			return fmt.Errorf("wait for %d %s: %w", n, what, ctx.Err())
		}
	}
}
