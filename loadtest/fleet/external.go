package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// simulatedLabel is the label key of the test's nodes and pods. On an external cluster, the
	// same key is also used in a taint and a node selector. The taint keeps real pods off the
	// simulated nodes, and the selector keeps the test's pods off real nodes.
	simulatedLabel = "muster.dev/loadtest"
	// maxConcurrentCalls limits parallel API requests.
	maxConcurrentCalls = 16
	// cleanupTimePerPod is added to the cleanup timeout for each pod.
	cleanupTimePerPod = 20 * time.Millisecond
)

// cleanupTimeout returns the time allowed for deleting the given number of pods and their nodes.
func cleanupTimeout(pods int) time.Duration {
	return time.Minute + time.Duration(pods)*cleanupTimePerPod
}

// ExternalCoordinator describes a coordinator that was already running before the test.
type ExternalCoordinator struct {
	// Server is the coordinator's address, and Version is its muster version.
	Server  string `json:"server"`
	Version string `json:"version"`
	// Unmeasured explains why CPU and memory usage are unknown. It is empty if the metrics were
	// readable.
	Unmeasured string `json:"unmeasured"`
}

// coordinatorUsage returns the coordinator's CPU and memory usage. If the test started the
// coordinator, the values come from the kernel. For an external coordinator, they come from its
// metrics.
func (f *fleet) coordinatorUsage(ctx context.Context) (harness.Usage, error) {
	switch {
	case f.job.External == nil:
		return f.leaderUsage(), nil
	case f.metrics == nil:
		return harness.UnknownUsage, nil
	}
	return f.metrics.Usage(ctx)
}

// checkExternal reads an external coordinator's version, and checks whether its metrics are
// readable. It fails if one of the test's node names is already in use, or if the test's namespace
// contains pods.
func (f *fleet) checkExternal(ctx context.Context) error {
	r, err := f.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return fmt.Errorf("get the coordinator's status: %w", err)
	}
	external := &ExternalCoordinator{Server: f.target.Server, Version: r.GetVersion()}
	if f.metrics, err = harness.CoordinatorMetrics(&f.target, r.GetAddresses()); err == nil {
		_, err = f.metrics.Usage(ctx)
	}
	if err != nil {
		f.metrics = nil
		external.Unmeasured = err.Error()
	}
	nodes := map[string]bool{}
	for i := range f.job.Agents {
		nodes[nodeName(i)] = true
	}
	for n, err := range client.List[*musterv1.Node](ctx, f.conn, &musterv1.ListNodesRequest{}) {
		if err != nil {
			return fmt.Errorf("list nodes: %w", err)
		}
		if name := n.GetMeta().GetName(); nodes[name] {
			return fmt.Errorf("node %s already exists: another load test is running or was killed; to clean up, run \"muster resume\", "+
				"\"muster delete pods -n %s -l %s\" and \"muster delete nodes -l %s\"", name, testNamespace, simulatedLabel, simulatedLabel)
		}
	}
	pods, err := f.pods.ListPods(ctx, &musterv1.ListPodsRequest{PageSize: 1, Filter: &musterv1.PodFilter{Namespace: testNamespace}})
	switch {
	case err != nil:
		return fmt.Errorf("list pods: %w", err)
	case len(pods.GetPods()) > 0:
		return fmt.Errorf("pod %s/%s already exists: the test needs this namespace to be empty",
			testNamespace, pods.GetPods()[0].GetMeta().GetName())
	}
	return f.send(agentsMessage{External: external})
}

// taintNodes taints each simulated node and then raises its capacity. The nodes start with a
// capacity of 0, so that they receive no real pods before they are tainted.
func (f *fleet) taintNodes(ctx context.Context) error {
	return harness.Parallel(ctx, maxConcurrentCalls, len(f.agents), func(ctx context.Context, i int) error {
		for {
			r, err := f.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: nodeName(i)})
			if err == nil {
				n := r.GetNode()
				n.Taints = wire.TaintsToProto([]spec.Taint{{Key: simulatedLabel, Effect: spec.NoSchedule}})
				err = harness.Uninterrupted(ctx, func(ctx context.Context) error {
					_, err := f.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: n})
					return err
				})
			}
			switch code := status.Code(err); {
			case err == nil:
				f.agents[i].admit(ctx)
				return nil
			case code != codes.NotFound && code != codes.Aborted:
				return fmt.Errorf("taint node %s: %w", nodeName(i), err)
			case !wake.Sleep(ctx, 50*time.Millisecond):
				return ctx.Err()
			}
		}
	})
}

// cleanUp removes the test's pods, nodes and tokens from an external cluster. It works even if ctx
// is canceled.
func (f *fleet) cleanUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout(f.job.Agents*f.job.Pods))
	defer cancel()
	f.progress("removing pods and nodes")
	err := f.deletePods(ctx)
	var mu sync.Mutex
	var left []error
	_ = harness.Parallel(ctx, maxConcurrentCalls, len(f.agents), func(ctx context.Context, i int) error {
		f.agents[i].close()
		if err := f.deleteNode(ctx, f.agents[i].node); err != nil {
			mu.Lock()
			defer mu.Unlock()
			left = append(left, err)
		}
		return nil
	})
	// Look for nodes once more. An agent that was still connecting may have recreated its node
	// after the deletion.
	if len(left) == 0 {
		left = append(left, f.deleteRemainingNodes(ctx)...)
	}
	if len(left) > 0 {
		err = errors.Join(err, fmt.Errorf("%d nodes are left: %w", len(left), left[0]))
	}
	for _, id := range f.tokens {
		if _, revoked := f.cluster.RevokeToken(ctx, &musterv1.RevokeTokenRequest{Id: id}); revoked != nil &&
			status.Code(revoked) != codes.NotFound {
			err = errors.Join(err, fmt.Errorf("revoke token %s: %w", id, revoked))
		}
	}
	if err != nil {
		return fmt.Errorf("clean up after the test: %w", err)
	}
	return nil
}

// deletePods deletes the test's pods, and waits until they are gone.
func (f *fleet) deletePods(ctx context.Context) error {
	for {
		r, err := f.pods.ListPods(ctx, &musterv1.ListPodsRequest{
			PageSize: 5000, Filter: &musterv1.PodFilter{Namespace: testNamespace, LabelSelector: simulatedLabel + "=" + f.label},
		})
		if err != nil {
			return fmt.Errorf("list pods: %w", err)
		}
		if len(r.GetPods()) == 0 {
			return nil
		}
		err = harness.Parallel(ctx, maxConcurrentCalls, len(r.GetPods()), func(ctx context.Context, i int) error {
			m := r.GetPods()[i].GetMeta()
			if m.GetDeleteTime() != nil {
				return nil
			}
			_, err := f.pods.DeletePod(ctx, &musterv1.DeletePodRequest{
				Namespace: m.GetNamespace(), Name: m.GetName(), Uid: m.GetUid(), Grace: durationpb.New(0),
			})
			if err != nil && !slices.Contains([]codes.Code{codes.NotFound, codes.Aborted}, status.Code(err)) {
				return fmt.Errorf("delete pod %s: %w", m.GetName(), err)
			}
			return nil
		})
		if err != nil {
			return err
		}
		if !wake.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%d pods are left: %w", len(r.GetPods()), ctx.Err())
		}
	}
}

// deleteRemainingNodes deletes all nodes that have this test's label.
func (f *fleet) deleteRemainingNodes(ctx context.Context) (left []error) {
	r, err := f.nodes.ListNodes(ctx, &musterv1.ListNodesRequest{LabelSelector: simulatedLabel + "=" + f.label, PageSize: 5000})
	if err != nil {
		return []error{fmt.Errorf("list nodes: %w", err)}
	}
	for _, n := range r.GetNodes() {
		if err := f.deleteNode(ctx, n.GetMeta().GetName()); err != nil {
			left = append(left, err)
		}
	}
	return left
}

// deleteNode deletes a node. The coordinator refuses the deletion until it has noticed that the
// node's session has ended, so deleteNode retries.
func (f *fleet) deleteNode(ctx context.Context, name string) error {
	for {
		_, err := f.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: name})
		switch code := status.Code(err); {
		case err == nil, code == codes.NotFound: // NotFound means that the node never registered
			return nil
		case code != codes.FailedPrecondition && code != codes.Aborted:
			return fmt.Errorf("delete node %s: %w", name, err)
		}
		if !wake.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("delete node %s: %w", name, err)
		}
	}
}
