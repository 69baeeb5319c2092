package workloads

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
)

// plannedReasons are the reasons of troubles that users cause, often while they repair another one.
var plannedReasons = []string{"Deleted", "Moved", "Drain", "Rollout"}

// workloadReport is the result of "muster why" for a workload.
type workloadReport struct {
	*workload
	// troubles has the newest trouble first.
	troubles []*musterv1.Trouble
	// pod is the diagnosis of one of the pods, or nil.
	pod   *musterv1.PodDiagnosis
	notes []string
}

// listTroubles returns the troubles of a workload, newest first. They always fit into one page.
// supported is false if the coordinator has version 0.1.0, which records none.
func listTroubles(ctx context.Context, c *object.Client, w *workload) (all []*musterv1.Trouble, supported bool, err error) {
	r, err := c.Pods.ListTroubles(ctx, &musterv1.ListTroublesRequest{Namespace: w.Object.GetMeta().GetNamespace(), Workload: w.name})
	if status.Code(err) == codes.Unimplemented {
		return nil, false, nil
	}
	return r.GetTroubles(), true, err
}

func (e *explainer) explainWorkload(ctx context.Context, c *object.Client, w *workload) error {
	troubles, supported, err := listTroubles(ctx, c, w)
	if err != nil {
		return err
	}
	r := &workloadReport{workload: w, troubles: troubles}
	if !supported {
		r.notes = append(r.notes, "this coordinator records no troubles of workloads: upgrade it")
	}
	if revision := blamedRevision(troubles); revision != "" {
		r.notes = append(r.notes, fmt.Sprintf(`"muster rollout history %s -n %s --revision %s" shows the template of that rollout`,
			w.name, e.Namespace, revision))
	}
	switch pod := bestPod(w.pods, affectedPod(troubles)); {
	case pod == nil:
	case e.container != "" || r.needsTimelineOf(pod):
		r.pod, err = e.diagnose(ctx, c, pod.GetMeta().GetName())
		// A rollout may have deleted the pod since it was listed.
		if _, gone := errors.AsType[*object.NotFoundError](err); err != nil && !gone {
			return err
		}
	case affects(troubles[0], pod.GetMeta().GetName()):
		r.notes = append(r.notes, fmt.Sprintf(`"muster why %s -n %s" shows the timeline of an affected pod`,
			pod.GetMeta().GetName(), pod.GetMeta().GetNamespace()))
	}
	if !e.Printer.IsTable() {
		return e.Printer.Value(r.value())
	}
	return e.printParagraphs(r.paragraphs(time.Now())...)
}

// rolloutRevision finds the revision in the message of a cause. The API has no field for it.
var rolloutRevision = regexp.MustCompile(`^the rollout of revision (\d+) (?:made|waited) `)

// blamedRevision returns the revision of the last rollout whose pods failed or were slow to start
// in the latest trouble, or "".
func blamedRevision(troubles []*musterv1.Trouble) string {
	if len(troubles) == 0 {
		return ""
	}
	for _, c := range slices.Backward(troubles[0].GetCauses()) {
		if match := rolloutRevision.FindStringSubmatch(c.GetMessage()); match != nil {
			return match[1]
		}
	}
	return ""
}

// needsTimelineOf reports whether the diagnosis of a pod adds to the troubles. That of a healthy
// pod would repeat a cause, or blame something unrelated.
func (r *workloadReport) needsTimelineOf(pod *musterv1.Pod) bool {
	if len(r.troubles) == 0 {
		return true
	}
	ended := r.troubles[0].GetEndTime() != nil
	isLeftOver := ended && pod.GetMeta().GetDeleteTime() != nil && r.state() == ""
	return troubledPod(pod) > 1 && !isLeftOver
}

// state returns what the workload waits for, or what a Job or a CronJob does, or "".
func (r *workloadReport) state() string {
	state := object.WorkloadState(r.Object)
	if d, ok := r.Object.(*musterv1.Deployment); ok && deadlineExceeded(d) {
		return strings.TrimSuffix("the rollout has exceeded its progress deadline; "+state, "; ")
	}
	return state
}

// present describes the workload as it is now.
func (r *workloadReport) present() string {
	switch r.Object.(type) {
	case *musterv1.Job, *musterv1.CronJob:
		return r.state()
	}
	ready := 0
	active := slices.DeleteFunc(slices.Clone(r.pods), isLeavingOrFinished)
	for _, p := range active {
		if isReady(p) {
			ready++
		}
	}
	return strings.TrimSuffix(fmt.Sprintf("%d of %d pods are ready; %s", ready, len(active), r.state()), "; ")
}

func (r *workloadReport) paragraphs(now time.Time) (all []string) {
	notes := slices.Concat(r.pod.GetNotes(), r.notes)
	if len(r.troubles) == 0 {
		all = []string{fmt.Sprintf("%s: %s\n", r.Ref(), r.present())}
	} else {
		all = []string{troubleText(r.Ref(), r.troubles[0], now)}
		earlier := worseEarlierTroubles(r.troubles)
		for _, t := range earlier {
			all = append(all, troubleText("earlier", t, now))
		}
		all = append(all, "now: "+r.present()+"\n")
		if omitted := len(r.troubles) - 1 - len(earlier); omitted > 0 {
			notes = append(notes, "-o yaml also shows "+english.Plural(omitted, "earlier trouble", ""))
		}
	}
	if r.pod != nil && !r.podRepeatsCause() {
		all = append(all, podText(r.pod))
	}
	return append(all, notesText(notes))
}

// podRepeatsCause reports whether the pod's timeline has only a failing readiness probe, which the
// lasting trouble has too.
func (r *workloadReport) podRepeatsCause() bool {
	lasts := len(r.troubles) > 0 && r.troubles[0].GetEndTime() == nil
	isUnready := func(c *musterv1.TroubleCause) bool { return c.GetReason() == "Unready" }
	return lasts && r.pod.GetKind() == musterv1.DiagnosisKind_DIAGNOSIS_KIND_UNREADY &&
		slices.ContainsFunc(r.troubles[0].GetCauses(), isUnready)
}

// worseEarlierTroubles returns the troubles that the latest one must not hide: each that left fewer
// pods ready than all later ones, and the last one that no user has planned.
func worseEarlierTroubles(troubles []*musterv1.Trouble) (worse []*musterv1.Trouble) {
	unplanned := func(c *musterv1.TroubleCause) bool { return !slices.Contains(plannedReasons, c.GetReason()) }
	lastUnplanned := slices.IndexFunc(troubles, func(t *musterv1.Trouble) bool { return slices.ContainsFunc(t.GetCauses(), unplanned) })
	fewest := troubles[0].GetReadyPods()
	for i := 1; i < len(troubles); i++ {
		if troubles[i].GetReadyPods() < fewest || i == lastUnplanned {
			worse = append(worse, troubles[i])
		}
		fewest = min(fewest, troubles[i].GetReadyPods())
	}
	return worse
}

// troubleText returns the summary of a trouble, and one line for each cause.
func troubleText(subject string, t *musterv1.Trouble, now time.Time) string {
	heading := fmt.Sprintf("%s: %s%s\n", subject, excerpt.OneLine(t.GetSummary()), whenText(t.GetStartTime(), t.GetEndTime(), now))
	rows := output.Map(t.GetCauses(), func(c *musterv1.TroubleCause) []string {
		text := c.GetMessage()
		if c.GetAnswer() != "" {
			text += ": " + c.GetAnswer()
		}
		if len(c.GetPods()) > 0 {
			text += " (" + strings.Join(c.GetPods(), ", ") + ")"
		}
		return timelineRow(c.GetFirstTime(), now, c.GetReason(), text)
	})
	return paragraphs(heading, output.Align(rows))
}

// value returns the output of "why -o json". The summary and its times are those of the latest
// trouble.
func (r *workloadReport) value() manifest.JSON {
	value := manifest.JSON{
		"namespace": r.Object.GetMeta().GetNamespace(), "workload": r.name, "summary": r.present(), "since": nil, "end": nil,
		"now": r.present(), "troubles": append([]manifest.JSON{}, output.Map(r.troubles, troubleValue)...),
		"pod_diagnosis": nil, "notes": append([]string{}, r.notes...),
	}
	if len(r.troubles) > 0 {
		value["summary"] = r.troubles[0].GetSummary()
		value["since"] = display.Timestamp(r.troubles[0].GetStartTime())
		value["end"] = display.Timestamp(r.troubles[0].GetEndTime())
	}
	if r.pod != nil {
		value["pod_diagnosis"] = diagnosisValue(r.pod)
	}
	return value
}

func troubleValue(t *musterv1.Trouble) manifest.JSON {
	causes := []manifest.JSON{}
	for _, c := range t.GetCauses() {
		causes = append(causes, manifest.WithOptional(
			manifest.JSON{
				"reason": c.GetReason(), "message": c.GetMessage(), "pods": append([]string{}, c.GetPods()...),
				"first_time": display.Timestamp(c.GetFirstTime()), "last_time": display.Timestamp(c.GetLastTime()),
			},
			manifest.JSON{"answer": c.GetAnswer(), "container": c.GetContainer(), "node": c.GetNode()}))
	}
	return manifest.JSON{
		"summary": t.GetSummary(), "since": display.Timestamp(t.GetStartTime()), "end": display.Timestamp(t.GetEndTime()),
		"ready_pods": t.GetReadyPods(), "desired_pods": t.GetDesiredPods(), "ready_duration_ms": t.GetReadyDuration().AsDuration().Milliseconds(),
		"count": t.GetCount(), "causes": causes,
	}
}
