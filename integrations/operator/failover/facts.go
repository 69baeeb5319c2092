package failover

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	leaseNamespace = "kube-node-lease"
	// answerTime is how long an outpost may take to answer.
	answerTime = time.Second
	// askPause is the pause between two requests to an outpost that is not connected. It may be
	// about to connect to a new leader.
	askPause = 250 * time.Millisecond
	// silentAfter is how long an outpost must be away and disconnected before it counts as silent
	// without a request. Each request adds a line to the audit log.
	silentAfter = 12 * time.Second
)

// collect reads the facts. The parameter response is that of the Node's own outpost. The result is
// nil if the Node is gone, or can't be read. After any other error, it has the facts that are
// known, because those may be enough to remove the taint.
func (i *incident) collect(ctx context.Context, response plan.Response) (*plan.Facts, error) {
	api := i.Kube.WithTimeout(i.failed.timeout())
	nodes, err := kubeclient.ListCached[core.Node](ctx, api, kubeclient.Nodes, "metadata.name", i.name)
	index := slices.IndexFunc(nodes, func(node core.Node) bool { return node.Metadata.Name == i.name })
	if index < 0 {
		return nil, err
	}
	i.node = nodes[index]
	facts := &plan.Facts{Mode: i.Mode, Node: i.node, ReachedUntil: i.reachedUntil}
	facts.Pods, err = kubeclient.ListCached[core.Pod](ctx, api, kubeclient.Pods, "spec.nodeName", i.name)
	votesErr := i.collectVotes(ctx, facts, response)
	// The Lease comes last, so that little time passes between its reading and a deletion.
	leaseErr := i.readLease(ctx, api)
	if leaseErr == nil {
		facts.Lease = &i.lease
	}
	return facts, errors.Join(err, votesErr, leaseErr)
}

// collectVotes sets the fields Targets and Outposts, or neither.
func (i *incident) collectVotes(ctx context.Context, facts *plan.Facts, response plan.Response) error {
	ctx, cancel := context.WithTimeout(ctx, i.failed.timeout())
	defer cancel()
	targets, err := i.readTargets(ctx, i.name)
	if err != nil {
		return fmt.Errorf("read the votes: %w", err)
	}
	names := []string{i.name}
	for _, vote := range targets[i.name].Votes {
		if vote.Outpost != i.name {
			names = append(names, vote.Outpost)
		}
	}
	outposts := map[string]plan.Outpost{}
	for _, name := range names {
		found, err := i.getOutpost(ctx, name)
		if err != nil {
			return err
		}
		if found != nil {
			outposts[name] = outpostOf(found)
		}
	}
	if own, ok := outposts[i.name]; ok && response != plan.NotAsked {
		own.Response = response
		outposts[i.name] = own
	}
	facts.Targets, facts.Outposts = targets, outposts
	return nil
}

// getOutpost returns the chart's outpost with this name, or nil if there is none.
func (c *controller) getOutpost(ctx context.Context, name string) (*musterv1.Node, error) {
	resp, err := c.Muster.Nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: name})
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return nil, fmt.Errorf("read the outpost %s: %w", name, err)
	}
	found := resp.GetNode()
	if !found.GetInfo().GetOutpost() || found.GetMeta().GetLabels()[OwnerLabel] != c.Name {
		return nil, nil //nolint:nilnil // nil means none
	}
	return found, nil
}

func outpostOf(node *musterv1.Node) (outpost plan.Outpost) {
	status := node.GetStatus()
	if status.GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY || status.GetSince() == nil {
		return outpost
	}
	outpost.AwaySince = status.GetSince().AsTime()
	if !node.GetSessionUp() && time.Since(outpost.AwaySince) > silentAfter {
		outpost.Response = plan.Silent
	}
	return outpost
}

func (i *incident) readLease(ctx context.Context, api *kubeclient.Client) (err error) {
	reading := plan.LeaseReading{Sent: time.Now()}
	reading.ServerTime, err = api.In(leaseNamespace).GetWithTime(ctx, kubeclient.Leases, i.name, &reading.Object)
	if err != nil && kubeclient.Code(err) != http.StatusNotFound {
		return err
	}
	reading.Received = time.Now()
	i.lease = i.lease.Observe(reading)
	return nil
}

// askOutpost sends a request to the Node's own outpost, and waits up to answerTime for the
// response.
//
// A slow coordinator or a slow operator would make any outpost look silent. So the outposts that
// vote get the same request, and one of them must answer.
func (i *incident) askOutpost(ctx context.Context, facts *plan.Facts) (plan.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	var asking sync.WaitGroup
	var otherAnswered atomic.Bool
	for name := range facts.Outposts {
		if name == i.name {
			continue
		}
		asking.Go(func() {
			if answered, _ := i.ask(ctx, name); answered {
				otherAnswered.Store(true)
			}
		})
	}
	answered, err := i.ask(ctx, i.name)
	asking.Wait()
	switch {
	case answered:
		return plan.Answered, nil
	case err != nil:
		return plan.NotAsked, fmt.Errorf("ask the outpost %s: %w", i.name, err)
	case !otherAnswered.Load():
		return plan.NotAsked, fmt.Errorf("ask the outposts: none has answered within %v", answerTime)
	}
	return plan.Silent, nil
}

// ask reports whether an outpost answers before ctx ends. The request is an attempt at the
// outpost's own loopback address. It ends at once, whether the outpost denies that address or not.
func (c *controller) ask(ctx context.Context, outpost string) (answered bool, err error) {
	req := &musterv1.RunCheckRequest{Check: &musterv1.Check{
		Meta: &musterv1.ObjectMeta{Namespace: checkNamespace, Name: c.Name + "-outpost-answers"},
		Spec: &musterv1.CheckSpec{
			Targets: []string{"tcp://127.0.0.1:9"},
			Probe:   &musterv1.CheckProbe{Timeout: durationpb.New(answerTime)},
			From:    &musterv1.CheckFrom{NodeSelector: map[string]string{OwnerLabel: c.Name, spec.LabelHostname: spec.HostnameLabel(outpost)}},
		},
	}}
	for {
		resp, err := c.Muster.Checks.RunCheck(ctx, req)
		if errors.Is(err, context.DeadlineExceeded) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(resp.GetResults(), isFromOutpost) {
			return true, nil
		}
		if !wake.Sleep(ctx, askPause) {
			return false, nil
		}
	}
}

// isFromOutpost reports whether an outpost has sent a result. For a silent one, the coordinator
// makes up an errored attempt without a reason or a duration.
func isFromOutpost(result *musterv1.CheckResult) bool {
	attempt := result.GetAttempt()
	isErrored := attempt.GetOutcome() == musterv1.ProbeOutcome_PROBE_OUTCOME_ERRORED
	return !isErrored || attempt.GetReason() != musterv1.CheckReason_CHECK_REASON_UNSPECIFIED || attempt.GetDuration().AsDuration() > 0
}
