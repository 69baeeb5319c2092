package workloads

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/alerts"
	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

func whyCommand(o *command.Options) *cobra.Command {
	container := ""
	cmd := &cobra.Command{
		Use: "why POD|TYPE/NAME", Args: cobra.ExactArgs(1), Short: "Explain a check's verdict, or a pod's last restart, unreadiness or move",
		Long: `Show the timeline that led to a pod's state: probe attempts, kills, container exits, restarts and moves. For a pending
pod, show why it fits no node. If the node's agent is unreachable, show the last state known to the coordinator.

For a workload, such as job/NAME, explain its newest pod that is not ready, or that has a probe that can't run.
For a check, show the vote of each node with its evidence.`,
		Example: "  muster why web\n  muster why web -c main -o json\n  muster why check/shop",
		RunE: runOnPodOrWorkload(o, choosePodToExplain, func(ctx context.Context, c *object.Client, name string) error {
			r, err := c.Pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Namespace: o.Namespace, Name: name, Container: container})
			if err != nil {
				return o.Ref(kind.Pod, name).WrapNotFound(err)
			}
			if !o.Printer.IsTable() {
				return o.Printer.Value(diagnosisValue(r.GetDiagnosis()))
			}
			diagnosis := r.GetDiagnosis()
			diagnosis.Notes = append(diagnosis.Notes, alerts.SilenceNotes(ctx, c, o.Ref(kind.Pod, name))...)
			return printDiagnosis(o.Env.Stdout, diagnosis)
		}),
	}
	checks.Accept(o, cmd, checks.Why)
	cmd.Flags().StringVarP(&container, "container", "c", "", "limit the diagnosis to this container")
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.OutputFlag(cmd, "table", "json", "yaml")
	return cmd
}

// choosePodToExplain picks the pod of a workload that "muster why" explains. It prefers a pod that
// is not ready. In text output, it first prints the workload's own state.
func choosePodToExplain(o *command.Options, t object.Name, workload object.Item, pods []*musterv1.Pod) (*musterv1.Pod, error) {
	state := object.WorkloadState(workload.Object)
	if d, ok := workload.Object.(*musterv1.Deployment); ok && deadlineExceeded(d) {
		state = strings.TrimSuffix("the rollout has exceeded its progress deadline; "+state, "; ")
	}
	if state == "" || o.Output == "json" || o.Output == "yaml" {
		return chooseBest(troubledPod)(o, t, workload, pods)
	}
	fmt.Fprintf(o.Env.Stdout, "%s: %s\n", workload.Ref(), state)
	// bestPod fails only if the workload has no pods. Ignore that error, because the line above is
	// then the whole explanation.
	pod, _ := bestPod(t, pods, troubledPod)
	return pod, nil
}

func printDiagnosis(out io.Writer, s *musterv1.PodDiagnosis) error {
	where := ""
	if s.GetNode() != "" {
		where = " on " + s.GetNode()
	}
	when := ""
	if s.GetSince() != nil {
		when = fmt.Sprintf(" (%s, %s ago)", stepTime(s.GetSince(), s), display.Duration(s.GetTime().AsTime().Sub(s.GetSince().AsTime())))
	}
	fmt.Fprintf(out, "pod %s/%s%s: %s%s\n", s.GetPod().GetNamespace(), s.GetPod().GetName(), where, excerpt.OneLine(s.GetSummary()), when)
	if len(s.GetSteps()) > 0 {
		fmt.Fprintln(out)
	}
	var rows [][]string
	for _, step := range s.GetSteps() {
		at, ago := "", ""
		if step.GetTime() != nil {
			at = stepTime(step.GetTime(), s)
			ago = agoText(s.GetTime().AsTime().Sub(step.GetTime().AsTime()))
		}
		rows = append(rows, []string{at, ago, cmp.Or(step.GetContainer(), "-"), excerpt.OneLine(step.GetText())})
	}
	if _, err := io.WriteString(out, output.Align(rows)); err != nil {
		return err
	}
	if len(s.GetNotes()) > 0 {
		_, err := fmt.Fprintf(out, "\nnote: %s\n", strings.Join(s.GetNotes(), "\nnote: "))
		return err
	}
	return nil
}

// stepTime formats t as a time of day. It adds the date if the diagnosis was made on a different
// day.
func stepTime(t *timestamppb.Timestamp, s *musterv1.PodDiagnosis) string {
	at, now := t.AsTime().Local(), s.GetTime().AsTime().Local()
	if at.Format(time.DateOnly) == now.Format(time.DateOnly) {
		return at.Format("15:04:05.000")
	}
	return at.Format("2006-01-02 15:04:05.000")
}

func agoText(d time.Duration) string {
	if d < 0 {
		return "in " + display.Duration(-d+time.Second-1)
	}
	return display.Duration(d) + " ago"
}

// diagnosisValue returns the output of "why -o json". Unknown times are null.
func diagnosisValue(s *musterv1.PodDiagnosis) any {
	steps := []manifest.JSON{}
	for _, step := range s.GetSteps() {
		f := manifest.WithOptional(
			manifest.JSON{"time": display.Timestamp(step.GetTime()), "kind": wire.Text(step.GetKind()), "text": step.GetText()},
			manifest.JSON{"container": step.GetContainer(), "phase": wire.Text(step.GetPhase()),
				"attempt": display.AttemptValue(step.GetAttempt())})
		if t := step.GetTerminated(); t != nil {
			f["terminated"] = object.TerminatedValue(t)
		}
		if step.GetDuration() != nil {
			f["duration_ms"] = step.GetDuration().AsDuration().Milliseconds()
		}
		steps = append(steps, f)
	}
	return manifest.JSON{
		"pod":  display.PodRefValue(s.GetPod()),
		"node": s.GetNode(), "kind": wire.Text(s.GetKind()), "summary": s.GetSummary(),
		"since": display.Timestamp(s.GetSince()),
		"time":  display.Timestamp(s.GetTime()), "from_agent": s.GetFromAgent(), "steps": steps, "notes": append([]string{}, s.GetNotes()...),
	}
}
