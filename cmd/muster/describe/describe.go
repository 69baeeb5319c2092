// Package describe implements "muster describe", which shows an object in detail, with its events.
package describe

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Command returns "muster describe".
func Command(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "describe TYPE [NAME…] | TYPE/NAME…", Short: "Show details of objects, including their events",
		Example: "  muster describe pod web\n  muster describe node/node-1 deployment/site",
		RunE:    func(cmd *cobra.Command, args []string) error { return runDescribe(cmd.Context(), o, args) },
	}
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	o.ListFlags(cmd)
	return cmd
}

func runDescribe(ctx context.Context, o *command.Options, args []string) error {
	objects, err := command.ParseNames(args)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		if obj.Kind.ReadOnly || obj.Kind == kind.Event {
			return cli.Usagef(`describe does not support %s: use "muster get %s -o yaml"`, obj.Kind.Plural(), obj.Kind.Plural())
		}
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		targets, _, err := o.Targets(ctx, c, objects, nil, false)
		if err != nil {
			return err
		}
		return describeAll(ctx, o.Env.Stdout, c, targets)
	})
}

// maxConcurrentDescriptions limits the objects that are read in parallel. The limit is low because
// one description may need a list of all pods in a namespace.
const maxConcurrentDescriptions = 8

// describeAll prints the descriptions in order, and stops at the first error.
func describeAll(ctx context.Context, out io.Writer, c *object.Client, targets []object.Ref) (failure error) {
	type result struct {
		text string
		err  error
	}
	object.InOrder(len(targets), maxConcurrentDescriptions, func(i int) result {
		text, err := describe(ctx, c, targets[i])
		if i > 0 {
			text = "\n\n" + text
		}
		return result{text, err}
	}, func(_ int, r result) bool {
		failure = r.err
		if failure == nil {
			_, failure = io.WriteString(out, r.text)
		}
		return failure == nil
	})
	return failure
}

func describe(ctx context.Context, c *object.Client, t object.Ref) (string, error) {
	var d description
	i, err := c.Get(ctx, t.Kind, t.Namespace, t.Name)
	if err != nil {
		return "", t.WrapNotFound(err)
	}
	switch x := i.Object.(type) {
	case *musterv1.Pod:
		probes, err := object.ProbeStates(ctx, c, t)
		if err != nil {
			return "", err
		}
		stored, err := c.Probes.ListVerdictChanges(ctx, &musterv1.ListVerdictChangesRequest{Namespace: t.Namespace, Pod: t.Name})
		if err != nil {
			return "", t.WrapNotFound(err)
		}
		d.pod(x, podProbes{states: probes, changes: stored.GetChanges()})
		if x.GetNode() == "" && x.GetMeta().GetDeleteTime() == nil {
			fits, err := c.Placement.ExplainPod(ctx, &musterv1.ExplainPodRequest{Namespace: t.Namespace, Name: t.Name})
			if err != nil && status.Code(err) != codes.NotFound {
				return "", err
			}
			d.fits(fits.GetNodes())
		}
	case *musterv1.Node:
		pods, _, err := object.ListPods(ctx, c, kind.Request{Node: t.Name})
		if err != nil {
			return "", err
		}
		used, err := c.Usage.ListNodeUsages(ctx, &musterv1.ListNodeUsagesRequest{Name: t.Name})
		if err != nil {
			return "", err
		}
		var late *musterv1.ProbeLateness
		if len(used.GetNodes()) == 1 {
			late = used.GetNodes()[0].GetProbes()
		}
		d.node(x, pods, late)
	case *musterv1.Service:
		e, err := c.Endpoints.GetEndpoints(ctx, &musterv1.GetEndpointsRequest{Namespace: t.Namespace, Name: t.Name})
		if err != nil && status.Code(err) != codes.NotFound {
			return "", err
		}
		d.service(x, e.GetEndpoints())
	case *musterv1.Endpoints:
		d.meta(x.GetMeta())
		d.endpoints(x)
	case *musterv1.ConfigMap:
		d.config(x.GetMeta(), x.GetData(), sizesOf(x.GetBinaryData()))
	case *musterv1.Secret:
		d.config(x.GetMeta(), nil, sizesOf(x.GetData()))
	case *musterv1.PodDisruptionBudget:
		d.budget(x)
	case *musterv1.Deployment:
		d.deployment(x)
		d.optional(0, "Waiting", object.WorkloadState(x))
	case *musterv1.StatefulSet:
		d.statefulSet(x)
		d.optional(0, "Waiting", object.WorkloadState(x))
	case *musterv1.DaemonSet:
		d.columns(i)
		d.daemonSet(x.GetSpec())
		d.optional(0, "Waiting", object.WorkloadState(x))
	case *musterv1.Job:
		d.columns(i)
		d.job(x)
	case *musterv1.CronJob:
		d.columns(i)
		d.cronJob(x)
	case *musterv1.PersistentVolumeClaim:
		pods, _, err := object.ListPods(ctx, c, kind.Request{Namespace: t.Namespace})
		if err != nil {
			return "", err
		}
		d.columns(i)
		d.line(0, "Used By", claimUsers(pods, t.Name)...)
		if warning := x.GetStatus().GetWarning(); warning != "" {
			d.line(0, "Warning", warning)
		}
		if x.GetMeta().GetDeleteTime() != nil {
			d.line(0, "Waits For", "the deletion of these pods")
		}
	case *musterv1.Check:
		var pingAddress string
		if x.GetSpec().GetProbe().GetPush() != nil {
			pingAddress = c.PingAddress(ctx)
		}
		d.columns(i)
		d.check(x, pingAddress)
	case *musterv1.Notice:
		d.columns(i)
		d.settings(kind.Notice, x)
	default:
		d.columns(i)
	}
	events := kind.Request{Namespace: i.Namespace, InvolvedKind: t.Kind.Name, Name: t.Name}
	list, _, err := object.ListAll[*musterv1.Event](ctx, c, kind.Event, events)
	if err != nil {
		return "", err
	}
	d.events(list)
	return d.b.String(), nil
}

// Template returns the description of a pod template.
func Template(t *musterv1.PodTemplate) string {
	var d description
	d.template(t)
	return d.b.String()
}

// description builds the output of "muster describe".
type description struct {
	b strings.Builder
}

// line writes "key: value", indented by two spaces per level. Further values are aligned below the
// first.
func (d *description) line(level int, key string, values ...string) {
	indent := strings.Repeat("  ", level)
	if len(values) == 0 {
		values = []string{"<none>"}
	}
	for i, v := range values {
		head := key + ":"
		if i > 0 {
			head = ""
		}
		text := fmt.Sprintf("%s%-*s %s", indent, 17-len(indent), head, excerpt.OneLine(v))
		d.b.WriteString(strings.TrimRight(text, " ") + "\n")
	}
}

// optional writes a "key: value" line, unless the values are missing or empty.
func (d *description) optional(level int, key string, values ...string) {
	if strings.Join(values, "") != "" {
		d.line(level, key, values...)
	}
}

// table writes a section with an indented table, or "<none>" if there are no rows.
func (d *description) table(name string, header []string, rows [][]string) {
	if len(rows) == 0 {
		d.line(0, name)
		return
	}
	d.head(0, name)
	rows = slices.Insert(rows, 0, header)
	for line := range strings.Lines(output.Align(rows)) {
		d.b.WriteString("  " + strings.TrimRight(line, " \n") + "\n")
	}
}

func (d *description) head(level int, name string) {
	fmt.Fprintf(&d.b, "%s%s:\n", strings.Repeat("  ", level), name)
}

// columns writes a generic description that works for any kind. It shows the object's metadata and
// the columns of its table row.
func (d *description) columns(i object.Item) {
	d.meta(i.Object.GetMeta())
	cells := i.Cells()
	for n, c := range i.Kind.Columns {
		if c.Name != "NAME" && c.Name != "AGE" {
			d.line(0, c.Name[:1]+strings.ToLower(c.Name[1:]), cells[n])
		}
	}
}

func (d *description) meta(m *musterv1.ObjectMeta) {
	d.line(0, "Name", m.GetName())
	d.optional(0, "Namespace", m.GetNamespace())
	d.line(0, "UID", display.OrNone(m.GetUid()))
	d.line(0, "Created", timeAndAge(m.GetCreateTime()))
	if m.GetDeleteTime() != nil {
		d.line(0, "Deleting", fmt.Sprintf("since %s, grace %v", timeAndAge(m.GetDeleteTime()), m.GetDeleteGrace().AsDuration()))
	}
	d.line(0, "Labels", display.Labels(m.GetLabels())...)
	// The mark of "muster apply" only repeats the labels and the keys of the annotations.
	annotations := maps.Clone(m.GetAnnotations())
	delete(annotations, spec.AnnotationApplied)
	d.line(0, "Annotations", display.Labels(annotations)...)
	if o := m.GetOwner(); o != nil {
		d.line(0, "Controlled By", o.GetKind()+"/"+o.GetName())
	}
}

func (d *description) conditions(conditions []*musterv1.Condition) {
	if len(conditions) == 0 {
		return
	}
	header := []string{"TYPE", "STATUS", "SINCE", "REASON", "MESSAGE"}
	d.table("Conditions", header, output.Map(conditions, func(c *musterv1.Condition) []string {
		age := display.Age(c.GetTransitionTime())
		return []string{c.GetType(), wire.Text(c.GetStatus()), age, c.GetReason(), excerpt.OneLine(c.GetMessage())}
	}))
}

func (d *description) events(events []*musterv1.Event) {
	d.table("Events", []string{"TYPE", "REASON", "AGE", "FROM", "MESSAGE"}, output.Map(events, func(e *musterv1.Event) []string {
		seen := display.Age(e.GetLastTime())
		if e.GetCount() > 1 {
			seen += fmt.Sprintf(" (x%d over %s)", e.GetCount(), display.Age(e.GetFirstTime()))
		}
		return []string{wire.Text(e.GetType()), e.GetReason(), seen, wire.Text(e.GetSource()), excerpt.OneLine(e.GetMessage())}
	}))
}

// timeAndAge formats t as local time followed by its age.
func timeAndAge(t *timestamppb.Timestamp) string {
	if t == nil {
		return "<none>"
	}
	return fmt.Sprintf("%s (%s ago)", display.LocalTime(t), display.Age(t))
}

func resources(r *musterv1.ResourceList) string {
	return fmt.Sprintf("cpu %dm, memory %dMi", r.GetMilliCpu(), r.GetMemoryBytes()>>20)
}

// requestedText sums the resource requests of the unfinished pods, as the scheduler does.
func requestedText(pods []*musterv1.Pod) string {
	sum := &musterv1.ResourceList{}
	n := 0
	for _, pb := range pods {
		if pb.GetStatus().GetPhase() > musterv1.PodPhase_POD_PHASE_RUNNING {
			continue
		}
		p, err := wire.PodFromProto(pb)
		if err != nil {
			return "<unknown>"
		}
		r := p.Spec.Requests()
		sum.MilliCpu = sum.GetMilliCpu() + r.MilliCPU
		sum.MemoryBytes = sum.GetMemoryBytes() + r.MemoryBytes
		n++
	}
	return fmt.Sprintf("%s, %d pods", resources(sum), n)
}
