package fleet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
	"github.com/musterhq/muster/loadtest/harness"
)

// This file implements the last two steps of the churn phase: a Deployment rollout and the loss of nodes. Both steps are skipped
// if the coordinator is external, because its cluster contains real nodes and pods.

const (
	// deployedDivisor sets the size of the test's Deployment to a tenth of all pods.
	deployedDivisor = 10
	// maxDeployed limits the replicas of the test's Deployment.
	maxDeployed = 5000
	// lostDivisor makes the test simulate the loss of 1% of the nodes.
	lostDivisor = 100
	// spareDivisor gives each agent 10% spare capacity, so that it can take over pods from lost nodes.
	spareDivisor = 10
	// deployment is the name of the test's Deployment. It is also the label key in the Deployment's selector.
	deployment = "rolled"
	// rolloutTimeout limits the wait for a rollout, and for pods to move off lost nodes.
	rolloutTimeout = 5 * time.Minute
)

// serveFakeGuard starts a server that imitates a guard and always reports that the agent is running. The nodes that loseNodes
// disconnects share one server, and all other nodes share another.
func serveFakeGuard() (net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	answer := fence.GuardStatus{BootID: "simulated", Agent: fence.AgentRunning, Supervisors: 1}.String() + "\n"
	go func() { // exits when l is closed
		for {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				_, _ = io.WriteString(conn, answer) // the client may have disconnected
				conn.Close()
			}
		}
	}()
	return l, nil
}

// rolloutPods returns the number of replicas of the Deployment that the test rolls out, or 0 if there is no rollout.
func (f *fleet) rolloutPods() int {
	if f.job.IngestOnly || f.job.External != nil {
		return 0
	}
	return min(maxDeployed, max(1, f.job.Agents*f.job.Pods/deployedDivisor))
}

// nodesToLose returns the number of agents that loseNodes disconnects. They are at the end of f.agents.
func (f *fleet) nodesToLose() int {
	if f.job.IngestOnly || f.job.External != nil || f.job.Agents < 2 {
		return 0
	}
	return max(1, f.job.Agents/lostDivisor)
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

// deploy creates or updates the test's Deployment. A call with a different version triggers a rollout.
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
		Template: spec.PodTemplate{Labels: p.Labels, Spec: p.Spec},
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

// rollOut replaces the Deployment's pods and returns the time until all new pods were ready, in ms.
func (f *fleet) rollOut(ctx context.Context) (*float64, error) {
	began := time.Now()
	if err := f.deploy(ctx, "2"); err != nil {
		return nil, fmt.Errorf("update the Deployment: %w", err)
	}
	n := int32(f.rolloutPods())
	err := f.waitFor(ctx, "the Deployment's rollout", func() (string, error) {
		r, err := f.deployments.GetDeployment(ctx, &musterv1.GetDeploymentRequest{Namespace: testNamespace, Name: deployment})
		s := r.GetDeployment().GetStatus()
		if err != nil || s.GetObservedGeneration() == r.GetDeployment().GetMeta().GetGeneration() &&
			s.GetUpdatedReplicas() == n && s.GetReadyReplicas() == n && s.GetReplicas() == n {
			return "", err
		}
		return fmt.Sprintf("%d of %d are up to date, %d ready", s.GetUpdatedReplicas(), n, s.GetReadyReplicas()), nil
	})
	return new(msOf(time.Since(began))), err
}

// loseNodes abruptly disconnects the last f.nodesToLose() agents. It waits until their pods are reassigned, and then deletes
// their nodes. It returns the number of moved pods and the duration of the move in ms.
func (f *fleet) loseNodes(ctx context.Context) (pods int, took *float64, err error) {
	all := f.job.Agents * f.job.Pods
	first := len(f.agents) - f.nodesToLose()
	gone := f.agents[first:]
	f.agents = f.agents[:first:first]
	f.lost = gone
	f.guardToLose.Close()
	began := time.Now()
	for _, a := range gone {
		pods += a.pods.count()
		a.lose()
	}
	err = f.waitFor(ctx, "the pods of lost nodes to be placed again", func() (string, error) {
		if assigned := f.assigned(); assigned != all {
			return fmt.Sprintf("%d of %d are assigned", assigned, all), nil
		}
		return "", nil
	})
	took = new(msOf(time.Since(began)))
	for i := range gone {
		if err == nil {
			err = f.deleteNode(ctx, f.nodeName(first+i))
		}
	}
	return pods, took, err
}

// waitFor polls the callback until the result is an empty string. Any other result describes what is still missing, and is shown
// as a progress message.
func (f *fleet) waitFor(ctx context.Context, what string, missing func() (string, error)) error {
	limit := rolloutTimeout + f.job.LeaseTTL
	reported := time.Now()
	for end := reported.Add(limit); ; {
		left, err := missing()
		switch {
		case err != nil:
			return fmt.Errorf("wait for %s: %w", what, err)
		case left == "":
			return nil
		case time.Now().After(end):
			return fmt.Errorf("wait for %s: %s after %v", what, left, limit)
		case time.Since(reported) >= harness.SampleInterval:
			reported = time.Now()
			f.progress("waiting for %s: %s", what, left)
		case !wake.Sleep(ctx, 50*time.Millisecond):
			return ctx.Err()
		}
	}
}
