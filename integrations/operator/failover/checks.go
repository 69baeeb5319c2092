package failover

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkLabel marks the checks of the kubelets. Its value is Config.Name.
	checkLabel     = "muster.dev/kubelets"
	checkNamespace = "default"
	// listInterval is the pause between two lists of the Nodes. A new Node is probed after at most
	// this time.
	listInterval = 10 * time.Second
	// retryPause is the pause after a failure.
	retryPause = time.Second
)

// targetKey identifies a target. Any editor can give another check the same label and the same URL.
type targetKey struct{ check, url string }

func keyOf(target *musterv1.CheckTarget) targetKey {
	return targetKey{target.GetCheck(), target.GetTarget()}
}

// keepChecks keeps one target for each Node, until ctx ends.
func (c *controller) keepChecks(ctx context.Context) {
	var failed failures
	for {
		err := c.updateChecks(ctx, failed.timeout())
		if failed.record(err) && ctx.Err() == nil {
			c.Log.Warn("cannot update the check of the kubelets: trying again", "err", err)
		}
		if !wake.Sleep(ctx, retryPause) {
			return
		}
		if err == nil {
			wake.WaitAtMost(ctx, c.checkChanged, listInterval-retryPause)
		}
	}
}

// updateChecks lists the Nodes, and writes the checks for them. It also finds the taints that an
// earlier operator has left.
func (c *controller) updateChecks(ctx context.Context, timeout time.Duration) error {
	nodes, err := kubeclient.List[core.Node](ctx, c.Kube.WithTimeout(timeout), kubeclient.Nodes, "", "")
	if err != nil {
		return err
	}
	names := map[string]string{}
	for _, node := range nodes {
		if url := plan.TargetURL(&node); url != "" {
			names[url] = node.Metadata.Name
		}
	}
	c.mu.Lock()
	previous := c.written
	c.mu.Unlock()
	writeCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	written, err := writeChecks(writeCtx, c.Config, previous, splitTargets(c.Name, slices.Sorted(maps.Keys(names))))

	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = names
	if written != nil {
		c.written = written
	}
	for _, node := range nodes {
		if node.FindTaint(plan.TaintKey) != nil {
			c.examineLocked(ctx, node.Metadata.Name)
		}
	}
	c.examineFailingLocked(ctx)
	return err
}

// splitTargets returns the URLs of each check, by its name. It splits them by a hash, so that a new
// Node seldom moves other targets. A moved target has no votes for a second or two.
func splitTargets(release string, urls []string) map[string][]string {
	for count := uint32(1); ; count *= 2 {
		checks := map[string][]string{}
		fits := true
		for _, url := range urls {
			name := release + "-kubelets"
			if index := crc32.ChecksumIEEE([]byte(url)) % count; index > 0 {
				name = fmt.Sprintf("%s-%d", name, index+1)
			}
			checks[name] = append(checks[name], url)
			fits = fits && len(checks[name]) <= check.MaxTargets
		}
		if fits {
			return checks
		}
	}
}

// RemoveChecks deletes the checks that Run has made. It uses only the fields Name, Muster and Log.
func RemoveChecks(ctx context.Context, cfg Config) error {
	_, err := writeChecks(ctx, cfg, nil, nil)
	return err
}

// writeChecks makes the stored checks equal to the wanted ones, and returns those that it has
// confirmed. That result is nil if the stored checks are unknown. The parameter previous is an
// earlier result.
func writeChecks(ctx context.Context, cfg Config, previous map[string]*musterv1.Check, wanted map[string][]string) (
	written map[string]*musterv1.Check, errs error,
) {
	stored := map[string]*musterv1.Check{}
	filter := &musterv1.CheckFilter{Namespace: checkNamespace, LabelSelector: checkLabel + "=" + cfg.Name}
	for found, err := range client.List[*musterv1.Check](ctx, cfg.Muster, &musterv1.ListChecksRequest{Filter: filter}) {
		if err != nil {
			return nil, err
		}
		stored[found.GetMeta().GetName()] = found
	}
	written = map[string]*musterv1.Check{}
	for name, urls := range wanted {
		isIntact := isSameVersion(previous[name], stored[name])
		if isIntact && slices.Equal(previous[name].GetSpec().GetTargets(), urls) {
			written[name] = previous[name]
			continue
		}
		if previous[name] != nil && !isIntact {
			cfg.Log.Warn("someone else has changed the check of the kubelets: writing it again", "check", name)
		}
		resp, err := cfg.Muster.Checks.UpdateCheck(ctx, &musterv1.UpdateCheckRequest{Check: newCheck(cfg.Name, name, urls), AllowMissing: true})
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("write the check %s: %w", name, err))
			if isIntact {
				// The check only lacks a new Node, and still serves for the others.
				written[name] = previous[name]
			}
			continue
		}
		written[name] = resp.GetCheck()
	}
	for name := range stored {
		if wanted[name] == nil {
			cfg.Log.Info("deleting a check of the kubelets", "check", name)
			_, err := cfg.Muster.Checks.DeleteCheck(ctx, &musterv1.DeleteCheckRequest{Namespace: checkNamespace, Name: name})
			errs = errors.Join(errs, err)
		}
	}
	return written, errs
}

// isSameVersion reports whether both checks exist, and nothing was changed between them. Each
// change raises the generation.
func isSameVersion(a, b *musterv1.Check) bool {
	return a != nil && a.GetMeta().GetUid() == b.GetMeta().GetUid() && a.GetMeta().GetGeneration() == b.GetMeta().GetGeneration()
}

// newCheck returns a check that a kubelet passes without credentials. It uses HTTPS, because a
// kubelet logs each connection without TLS.
func newCheck(release, name string, urls []string) *musterv1.Check {
	return &musterv1.Check{
		Meta: &musterv1.ObjectMeta{Namespace: checkNamespace, Name: name, Labels: map[string]string{checkLabel: release}},
		Spec: &musterv1.CheckSpec{
			Targets: urls,
			Probe: &musterv1.CheckProbe{
				Period: durationpb.New(time.Second), Timeout: durationpb.New(time.Second), FailureThreshold: 2,
				CertificateWarningDays: new(int32(0)), WarnFailurePercent: new(int32(0)),
				Tls: &musterv1.CheckTls{InsecureSkipVerify: true},
				Http: &musterv1.HttpCheck{
					NoRedirects: true, ValidStatusCodes: []int32{http.StatusOK, http.StatusUnauthorized, http.StatusForbidden},
				},
			},
			// One of the nodes may be the Node's own outpost, whose vote does not count.
			From: &musterv1.CheckFrom{Nodes: plan.Quorum + 1, Quorum: plan.Quorum, NodeSelector: map[string]string{OwnerLabel: release}},
			// The alert NodeLost already reports the loss.
			NoAlert: true,
		},
	}
}

func (c *controller) targetFilter(verdict musterv1.CheckVerdict) *musterv1.CheckTargetFilter {
	return &musterv1.CheckTargetFilter{Namespace: checkNamespace, LabelSelector: checkLabel + "=" + c.Name, Verdict: verdict}
}

// watchTargets keeps c.watched up to date and wakes the incidents, until ctx ends.
func (c *controller) watchTargets(ctx context.Context) {
	req := &musterv1.WatchCheckTargetsRequest{Filter: c.targetFilter(musterv1.CheckVerdict_CHECK_VERDICT_UNSPECIFIED)}
	var failed failures
	for {
		for event, err := range client.Watch[*musterv1.CheckTarget](ctx, c.Muster, req) {
			if err == nil {
				c.observe(ctx, event)
				err = event.Err
			}
			if failed.record(err) && ctx.Err() == nil {
				c.Log.Warn("cannot watch the check of the kubelets: trying again", "err", err)
			}
		}
		c.mu.Lock()
		clear(c.watched)
		c.isSynced = false
		c.mu.Unlock()
		if !wake.Sleep(ctx, retryPause) {
			return
		}
	}
}

func (c *controller) observe(ctx context.Context, event client.Event[*musterv1.CheckTarget]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch event.Type {
	case client.Disconnected:
		c.isSynced = false
	case client.Synced:
		c.isSynced = true
		c.examineFailingLocked(ctx)
	case client.Deleted:
		delete(c.watched, keyOf(event.Object))
	case client.Added, client.Modified:
		target := targetOf(event.Object)
		c.watched[keyOf(event.Object)] = target
		if woken := c.incidents[c.nodes[target.URL]]; woken != nil {
			wake.Notify(woken)
		} else if target.MayBeFailing() {
			c.examineFailingLocked(ctx)
		}
	}
}

// targetsLocked returns the watched state of each Node's target, or nil while it is unknown.
func (c *controller) targetsLocked() plan.Targets {
	if !c.isSynced || c.written == nil {
		return nil
	}
	targets := plan.Targets{}
	for _, node := range c.nodes {
		targets[node] = plan.Target{}
	}
	for key, target := range c.watched {
		if node := c.nodes[key.url]; node != "" && c.written[key.check] != nil {
			targets[node] = target
		}
	}
	return targets
}

// readTargets returns the targets for a decision about one Node. The result is nil if they are
// unknown, or if someone else has changed the Node's check.
//
// The watch is not enough for that. It may lag, and it reports nothing if a failing vote only gets
// another cause.
func (c *controller) readTargets(ctx context.Context, node string) (plan.Targets, error) {
	c.mu.Lock()
	targets := c.targetsLocked()
	nodes, written := c.nodes, c.written
	c.mu.Unlock()
	own := targets[node]
	// In a mass loss, nothing is decided from a failing vote, and the list would be long.
	if own.URL == "" || targets.IsMassLoss() {
		return targets, nil
	}
	// Only the list below may say that the Node is Down.
	own.Down = false
	targets[node] = own
	var ownCheck *musterv1.Check
	req := &musterv1.ListCheckTargetsRequest{Filter: c.targetFilter(musterv1.CheckVerdict_CHECK_VERDICT_DOWN)}
	for down, err := range client.List[*musterv1.CheckTarget](ctx, c.Muster, req) {
		if err != nil {
			return nil, err
		}
		name := nodes[down.GetTarget()]
		if name == "" || written[down.GetCheck()] == nil {
			continue
		}
		targets[name] = targetOf(down)
		if name == node {
			ownCheck = written[down.GetCheck()]
		}
	}
	if ownCheck == nil {
		return targets, nil
	}
	// The check was as written before the list. If it still is, it was so all the time.
	resp, err := c.Muster.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: checkNamespace, Name: ownCheck.GetMeta().GetName()})
	if err != nil {
		return nil, err
	}
	if !isSameVersion(ownCheck, resp.GetCheck()) {
		wake.Notify(c.checkChanged)
		return nil, nil //nolint:nilnil // nil means unknown
	}
	return targets, nil
}

func targetOf(pb *musterv1.CheckTarget) plan.Target {
	isDown := pb.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_DOWN
	target := plan.Target{URL: pb.GetTarget(), Down: isDown, Since: pb.GetSince().AsTime()}
	for _, vote := range pb.GetVotes() {
		target.Votes = append(target.Votes, plan.Vote{Outpost: vote.GetNode(), Evidence: evidenceOf(vote), Since: vote.GetSince().AsTime()})
	}
	return target
}

func evidenceOf(vote *musterv1.NodeVote) plan.Evidence {
	reason, phase := vote.GetCause().GetReason(), vote.GetCause().GetFailedPhase()
	hasNoResponse := reason == musterv1.CheckReason_CHECK_REASON_TIMEOUT || reason == musterv1.CheckReason_CHECK_REASON_UNREACHABLE
	switch {
	case reason == musterv1.CheckReason_CHECK_REASON_DENIED:
		return plan.Denied
	case vote.GetVote() == musterv1.Vote_VOTE_MISSING:
		return plan.NoEvidence
	case vote.GetVote() != musterv1.Vote_VOTE_FAIL || !hasNoResponse || phase == musterv1.CheckFailedPhase_CHECK_FAILED_PHASE_EXCHANGE:
		return plan.Reached
	case phase == musterv1.CheckFailedPhase_CHECK_FAILED_PHASE_CONNECT:
		return plan.CannotConnect
	}
	// The attempt has no phase, for example because it had no address.
	return plan.NoEvidence
}
