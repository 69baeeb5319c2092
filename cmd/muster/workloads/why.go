package workloads

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/alerts"
	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli"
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
	e := &explainer{Options: o}
	cmd := &cobra.Command{
		Use: "why POD|TYPE/NAME", Args: cobra.ExactArgs(1), Short: "Explain the latest trouble of a pod, workload or node, or a check's verdict",
		Long: `Explain the latest trouble, also after its end.

For a pod, show the timeline: probe attempts, kills, container exits, restarts and moves. For a pending pod, show why it
fits no node. If the node's agent is unreachable, show the last state known to the coordinator.

For a workload, show how many pods were ready and for how long, and each cause. Then explain a pod that still fails.
For a node, show its loss, partition or drain, and where its pods went.
For a check, show the vote of each node with its evidence.`,
		Example: "  muster why web\n  muster why web -c main -o json\n  muster why deployment/web\n" +
			"  muster why node/node-1\n  muster why check/shop",
		RunE: e.run,
	}
	checks.Accept(o, cmd, checks.Why)
	cmd.Flags().StringVarP(&e.container, "container", "c", "", "limit the diagnosis to this container")
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.OutputFlag(cmd, "table", "json", "yaml")
	return cmd
}

// explainer runs "muster why" for all kinds but checks.
type explainer struct {
	*command.Options
	container string
}

func (e *explainer) run(cmd *cobra.Command, args []string) error {
	t, err := command.ParsePodOrObject(args[0])
	switch {
	case err != nil:
		return err
	case t.Kind == kind.Pod || t.Kind.IsWorkload():
		return runByKind(e.Options, e.explainPod, e.explainWorkload)(cmd, args)
	case t.Kind != kind.Node:
		return cli.Usagef("%s: want a pod, a workload, a node or a check", args[0])
	case e.container != "":
		return cli.Usagef("--container applies only to pods")
	}
	return e.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return e.explainNode(ctx, c, t.Name) })
}

func (e *explainer) diagnose(ctx context.Context, c *object.Client, pod string) (*musterv1.PodDiagnosis, error) {
	r, err := c.Pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Namespace: e.Namespace, Name: pod, Container: e.container})
	if err != nil {
		return nil, e.Ref(kind.Pod, pod).WrapNotFound(err)
	}
	d := r.GetDiagnosis()
	if e.Printer.IsTable() {
		d.Notes = append(d.Notes, alerts.SilenceNotes(ctx, c, e.Ref(kind.Pod, pod))...)
	}
	return d, nil
}

func (e *explainer) explainPod(ctx context.Context, c *object.Client, name string) error {
	d, err := e.diagnose(ctx, c, name)
	if err != nil {
		return err
	}
	if !e.Printer.IsTable() {
		return e.Printer.Value(diagnosisValue(d))
	}
	return e.printParagraphs(podText(d), notesText(d.GetNotes()))
}

func (e *explainer) explainNode(ctx context.Context, c *object.Client, name string) error {
	r, err := c.Nodes.GetNodeDiagnosis(ctx, &musterv1.GetNodeDiagnosisRequest{Name: name})
	if err != nil {
		return object.Ref{Kind: kind.Node, Name: name}.WrapNotFound(err)
	}
	d := r.GetDiagnosis()
	if !e.Printer.IsTable() {
		return e.Printer.Value(manifest.JSON{
			"node": d.GetNode(), "summary": d.GetSummary(), "since": display.Timestamp(d.GetSince()), "end": display.Timestamp(d.GetEndTime()),
			"time": display.Timestamp(d.GetTime()), "steps": stepValues(d.GetSteps()), "notes": append([]string{}, d.GetNotes()...),
		})
	}
	now := d.GetTime().AsTime()
	rows := output.Map(d.GetSteps(), func(step *musterv1.DiagnosisStep) []string { return timelineRow(step.GetTime(), now, step.GetText()) })
	heading := fmt.Sprintf("node %s: %s%s\n", name, excerpt.OneLine(d.GetSummary()), whenText(d.GetSince(), d.GetEndTime(), now))
	return e.printParagraphs(heading, output.Align(rows), notesText(d.GetNotes()))
}

func (e *explainer) printParagraphs(all ...string) error {
	_, err := io.WriteString(e.Env.Stdout, paragraphs(all...))
	return err
}

// paragraphs puts an empty line between those texts that are not empty. Each must end with a
// newline.
func paragraphs(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(text string) bool { return text == "" }), "\n")
}

// podText returns the summary and the timeline of a diagnosis.
func podText(d *musterv1.PodDiagnosis) string {
	now := d.GetTime().AsTime()
	pod := d.GetPod().GetNamespace() + "/" + d.GetPod().GetName()
	if d.GetNode() != "" {
		pod += " on " + d.GetNode()
	}
	rows := output.Map(d.GetSteps(), func(step *musterv1.DiagnosisStep) []string {
		return timelineRow(step.GetTime(), now, cmp.Or(step.GetContainer(), "-"), step.GetText())
	})
	heading := fmt.Sprintf("pod %s: %s%s\n", pod, excerpt.OneLine(d.GetSummary()), whenText(d.GetSince(), nil, now))
	return paragraphs(heading, output.Align(rows))
}

func notesText(notes []string) string {
	if len(notes) == 0 {
		return ""
	}
	return "note: " + strings.Join(notes, "\nnote: ") + "\n"
}

// timelineRow returns a row with a time, its age and the cells. The time may be nil.
func timelineRow(at *timestamppb.Timestamp, now time.Time, cells ...string) []string {
	row := []string{"", ""}
	if at != nil {
		row = []string{stepTime(at, now), agoText(now.Sub(at.AsTime()))}
	}
	return append(row, output.Map(cells, excerpt.OneLine)...)
}

// whenText returns the times that follow a summary. start and end may be nil.
func whenText(start, end *timestamppb.Timestamp, now time.Time) string {
	switch {
	case start == nil:
		return ""
	case end == nil:
		return fmt.Sprintf(" (%s, %s ago)", stepTime(start, now), display.Duration(now.Sub(start.AsTime())))
	}
	return fmt.Sprintf(" (%s to %s, ended %s ago)", stepTime(start, now), stepTime(end, now), display.Duration(max(0, now.Sub(end.AsTime()))))
}

// stepTime formats t as a time of day. It adds the date if now is on a different day.
func stepTime(t *timestamppb.Timestamp, now time.Time) string {
	at := t.AsTime().Local()
	if at.Format(time.DateOnly) == now.Local().Format(time.DateOnly) {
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

func stepValues(all []*musterv1.DiagnosisStep) []manifest.JSON {
	steps := []manifest.JSON{}
	for _, step := range all {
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
		f["count"] = max(step.GetCount(), 1) // version 0.1.0 sends no count
		steps = append(steps, f)
	}
	return steps
}

// diagnosisValue returns the output of "why -o json". Unknown times are null.
func diagnosisValue(s *musterv1.PodDiagnosis) any {
	return manifest.JSON{
		"pod":  display.PodRefValue(s.GetPod()),
		"node": s.GetNode(), "kind": wire.Text(s.GetKind()), "summary": s.GetSummary(),
		"since": display.Timestamp(s.GetSince()),
		"time":  display.Timestamp(s.GetTime()), "from_agent": s.GetFromAgent(),
		"steps": stepValues(s.GetSteps()), "notes": append([]string{}, s.GetNotes()...),
	}
}
