package failover

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// eventNamespace is where Kubernetes keeps the Events of objects that have no namespace.
	eventNamespace = "default"
	// maxSentence and maxVotes limit the two parts of an Event's message, in bytes. Kubernetes
	// allows 1,024 in all.
	maxSentence, maxVotes = 600, 400
	// eventLifetime limits the retries of an Event.
	eventLifetime = 10 * time.Minute
	// refusalDelay is how long a refusal must last before it is noted. The votes of a real loss
	// arrive within that time.
	refusalDelay = 900 * time.Millisecond
	// maxSteps and maxStepBytes limit the lines of spec.AnnotationFailoverSteps, which must fit
	// into an alert.
	maxSteps, maxStepBytes = 6, 200
	// stepsLifetime is how long the annotation stays on an outpost that is Ready.
	stepsLifetime = time.Minute
)

// notes is what an incident remembers of its explanations.
type notes struct {
	// said has the refusals and the reported writes that were already noted.
	said map[string]bool
	// refusal is the cause of the last round's refusal, and refusedSince is when that cause first
	// appeared.
	refusal      plan.Cause
	refusedSince time.Time
	// unsaved has the lines that are not yet in the outpost's annotation.
	unsaved            []string
	annotationFailures telemetry.Repeats
}

// Events with these reasons have the type Normal. All others have the type Warning.
const undoneReason, waitingReason = "FailoverUndone", "FailoverWaiting"

// stepTexts has the reason of each step's Event, and its words in the past and in a report. PODS
// stands for a text such as "2 pods".
var stepTexts = map[plan.Step]struct{ reason, did, would string }{
	plan.AddTaint:    {"FailoverTainted", "tainted the Node", "would taint the Node"},
	plan.SetNotReady: {"FailoverPodsNotReady", "took PODS out of traffic", "would take PODS out of traffic"},
	plan.Delete:      {"FailoverPodsDeleted", "deleted PODS", "would delete PODS"},
	plan.ForceDelete: {"FailoverPodsForceDeleted", "deleted PODS by force", "would delete PODS by force"},
	plan.RemoveTaint: {undoneReason, "removed its taint from the Node", "would remove its taint from the Node"},
}

// noteWrite explains a write that has succeeded.
func (i *incident) noteWrite(ctx context.Context, facts *plan.Facts, write plan.Write) {
	texts := stepTexts[write.Step]
	i.noteStep(ctx, facts, texts.reason, texts.did, write)
	if write.Step == plan.RemoveTaint {
		clear(i.notes.said)
	}
}

// report explains the writes that the mode Report leaves out. Each plan repeats them, so it skips
// those that it has explained.
func (i *incident) report(ctx context.Context, facts *plan.Facts, decision plan.Plan) {
	// A machine can return with a kubelet that still fails, so the incident goes on. The other
	// modes would now remove the taint, and begin again at the next loss.
	isAlive := slices.Contains([]plan.Cause{plan.MachineAnswers, plan.LeaseRenewed, plan.OutpostAnswers}, decision.Refusal.Cause)
	if isAlive && i.notes.said[fmt.Sprint(plan.AddTaint)] {
		clear(i.notes.said)
	}
	for _, write := range decision.Writes {
		isNew := i.notes.isFirst(fmt.Sprint(write.Step))
		write.Pods = slices.DeleteFunc(write.Pods, func(pod core.Pod) bool { return !i.notes.isFirst(fmt.Sprint(write.Step, pod.Metadata.UID)) })
		if isNew || len(write.Pods) > 0 {
			i.noteStep(ctx, facts, "FailoverReport", stepTexts[write.Step].would, write)
		}
	}
}

// isFirst reports whether this is the first call with that key.
func (n *notes) isFirst(key string) bool {
	wasSaid := n.said[key]
	n.said[key] = true
	return !wasSaid
}

func (i *incident) noteStep(ctx context.Context, facts *plan.Facts, reason, text string, write plan.Write) {
	var names string
	if len(write.Pods) > 0 {
		var pods []string
		for _, pod := range write.Pods {
			pods = append(pods, plan.PodName(&pod))
		}
		slices.Sort(pods)
		names = ". Pods: " + excerpt.List(pods)
	}
	action := "muster " + strings.ReplaceAll(text, "PODS", english.Plural(len(write.Pods), "pod", ""))
	i.queueStep(action)
	i.note(ctx, facts, reason, action+", because "+write.Reason+names)
}

// noteRefusal explains each cause of a refusal once.
func (i *incident) noteRefusal(ctx context.Context, facts *plan.Facts, refusal plan.Refusal) {
	if refusal.Cause != i.notes.refusal {
		i.notes.refusal, i.notes.refusedSince = refusal.Cause, time.Now()
	}
	if refusal.Cause == "" || time.Since(i.notes.refusedSince) < refusalDelay || !i.notes.isFirst(string(refusal.Cause)) {
		return
	}
	if refusal.Cause == plan.LeaseFresh {
		// This wait is part of most failovers, and is over long before the alert begins. So the
		// annotation leaves it out.
		i.note(ctx, facts, waitingReason, "muster deletes no pod yet, because "+refusal.Reason)
		return
	}
	sentence := "muster leaves the Node alone, because " + refusal.Reason
	if refusal.Cause == plan.PodsMustStay {
		sentence = "muster leaves pods on the Node, because " + refusal.Reason
	}
	i.queueStep(sentence)
	i.note(ctx, facts, "FailoverRefused", sentence)
}

// noteFailure names a request that keeps failing.
func (i *incident) noteFailure(ctx context.Context, err error) {
	sentence := "muster keeps trying, but a request fails: " + excerpt.OneLine(err.Error())
	i.Log.Warn("a request keeps failing: trying again", "node", i.name, "err", err)
	i.queueStep(sentence)
	i.sendEvent(ctx, "FailoverFailed", excerpt.Head(sentence, maxSentence))
}

// note writes a sentence to the log and to an Event, with the votes.
func (i *incident) note(ctx context.Context, facts *plan.Facts, reason, sentence string) {
	votes := facts.DescribeVotes()
	i.Log.Info("failover", "node", i.name, "reason", reason, "message", sentence, "votes", votes)
	i.sendEvent(ctx, reason, excerpt.Head(sentence, maxSentence)+". Votes: "+excerpt.Head(votes, maxVotes))
}

// sendEvent creates an Event of the Node in the background, so that it delays no step.
func (i *incident) sendEvent(ctx context.Context, reason, message string) {
	kind := "Warning"
	if reason == undoneReason || reason == waitingReason {
		kind = "Normal"
	}
	now := time.Now().UTC().Format(time.RFC3339)
	event := object{
		"apiVersion": "v1", "kind": "Event",
		// With a fixed name, a retry can't create the Event twice. Events of the same second are
		// listed by name.
		"metadata":       object{"name": fmt.Sprintf("muster.%x.%s", time.Now().UnixNano(), strings.ToLower(rand.Text()[:8]))},
		"involvedObject": object{"apiVersion": "v1", "kind": "Node", "name": i.name, "uid": i.node.Metadata.UID},
		"type":           kind, "reason": reason, "message": message, "source": object{"component": "muster"},
		"firstTimestamp": now, "lastTimestamp": now, "count": 1,
	}
	i.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, eventLifetime)
		defer cancel()
		var failed failures
		for {
			err := i.Kube.WithTimeout(failed.timeout()).In(eventNamespace).Create(ctx, kubeclient.Events, event)
			if err == nil || kubeclient.Code(err) == http.StatusConflict {
				return
			}
			if failed.record(err) {
				i.Log.Warn("cannot create an Event: trying again", "node", i.name, "reason", reason, "err", err)
			}
			if !wake.Sleep(ctx, failed.timeout()/2) {
				return
			}
		}
	})
}

// queueStep adds a line for the outpost's annotation.
func (i *incident) queueStep(text string) {
	i.notes.unsaved = lastSteps(append(i.notes.unsaved, spec.FormatUTC(time.Now())+": "+excerpt.Head(text, maxStepBytes)))
}

func lastSteps(lines []string) []string { return lines[max(0, len(lines)-maxSteps):] }

// annotateOutpost adds the unsaved lines to the annotation of the Node's outpost. After a failure,
// the next round tries again.
func (i *incident) annotateOutpost(ctx context.Context) {
	if len(i.notes.unsaved) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, minTimeout)
	defer cancel()
	outpost, err := i.getOutpost(ctx, i.name)
	if outpost != nil {
		if outpost.Meta.Annotations == nil {
			outpost.Meta.Annotations = map[string]string{}
		}
		outpost.Meta.Annotations[spec.AnnotationFailoverSteps] = strings.Join(lastSteps(append(stepsOf(outpost), i.notes.unsaved...)), "\n")
		_, err = i.Muster.Nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: outpost})
	}
	if err == nil {
		i.notes.unsaved = nil
	} else if i.notes.annotationFailures.Due(err.Error()) {
		i.Log.Warn("cannot annotate the outpost: trying again", "node", i.name, "err", err)
	}
}

func stepsOf(outpost *musterv1.Node) []string {
	return strings.FieldsFunc(outpost.GetMeta().GetAnnotations()[spec.AnnotationFailoverSteps], func(r rune) bool { return r == '\n' })
}

// ForgetSteps removes the steps of a past loss from an outpost that is Ready, so that its next
// alert does not show them. It reports whether it has changed the outpost.
func ForgetSteps(outpost *musterv1.Node, now time.Time) bool {
	steps := stepsOf(outpost)
	if len(steps) == 0 || outpost.GetStatus().GetVerdict() != musterv1.NodeVerdict_NODE_VERDICT_READY {
		return false
	}
	// Each line begins with its time, in a format that sorts like the times.
	if steps[len(steps)-1] > spec.FormatUTC(now.Add(-stepsLifetime)) {
		return false
	}
	delete(outpost.Meta.Annotations, spec.AnnotationFailoverSteps)
	return true
}
