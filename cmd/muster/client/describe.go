package client

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/wire"
)

func describeCommand(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "describe TYPE [NAME…] | TYPE/NAME…", Short: "Show details of objects, including their events",
		Example: "  muster describe pod web\n  muster describe node/node-1 deployment/site",
		RunE:    func(cmd *cobra.Command, args []string) error { return runDescribe(cmd.Context(), o, args) },
	}
	o.objectFlags(cmd, completeObjects(o))
	o.listFlags(cmd)
	return cmd
}

func runDescribe(ctx context.Context, o *options, args []string) error {
	objects, err := parseObjects(args)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		if obj.kind.ReadOnly || obj.kind == kind.Event {
			return cli.Usagef(`describe does not support %s: use "muster get %s -o yaml"`, obj.kind.Plural(), obj.kind.Plural())
		}
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		targets, _, err := o.targets(ctx, c, objects, nil, false)
		for i, t := range targets {
			text, err := describe(ctx, c, t)
			if err != nil {
				return err
			}
			if i > 0 {
				text = "\n\n" + text
			}
			if _, err := io.WriteString(o.env.Stdout, text); err != nil {
				return err
			}
		}
		return err
	})
}

func describe(ctx context.Context, c *client, t objectRef) (string, error) {
	var d description
	i, err := c.get(ctx, t.kind, t.namespace, t.name)
	if err != nil {
		return "", t.wrapNotFound(err)
	}
	switch object := i.object.(type) {
	case *musterv1.Pod:
		probes, err := probeStates(ctx, c, t)
		if err != nil {
			return "", err
		}
		d.pod(object, probes)
		if object.GetNode() == "" && object.GetMeta().GetDeleteTime() == nil {
			fits, err := c.Placement.ExplainPod(ctx, &musterv1.ExplainPodRequest{Namespace: t.namespace, Name: t.name})
			if err != nil && status.Code(err) != codes.NotFound {
				return "", err
			}
			d.fits(fits.GetNodes())
		}
	case *musterv1.Node:
		pods, _, err := listPods(ctx, c, kind.Request{Node: t.name})
		if err != nil {
			return "", err
		}
		used, err := c.Usage.ListNodeUsages(ctx, &musterv1.ListNodeUsagesRequest{Name: t.name})
		if err != nil {
			return "", err
		}
		var late *musterv1.ProbeLateness
		if len(used.GetNodes()) == 1 {
			late = used.GetNodes()[0].GetProbes()
		}
		d.node(object, pods, late)
	case *musterv1.Service:
		e, err := c.Endpoints.GetEndpoints(ctx, &musterv1.GetEndpointsRequest{Namespace: t.namespace, Name: t.name})
		if err != nil && status.Code(err) != codes.NotFound {
			return "", err
		}
		d.service(object, e.GetEndpoints())
	case *musterv1.Endpoints:
		d.meta(object.GetMeta())
		d.endpoints(object)
	case *musterv1.ConfigMap:
		d.config(object.GetMeta(), object.GetData(), sizesOf(object.GetBinaryData()))
	case *musterv1.Secret:
		d.config(object.GetMeta(), nil, sizesOf(object.GetData()))
	case *musterv1.PodDisruptionBudget:
		d.budget(object)
	case *musterv1.Deployment:
		d.deployment(object)
	case *musterv1.StatefulSet:
		d.statefulSet(object)
	case *musterv1.DaemonSet:
		d.columns(i)
		d.daemonSet(object.GetSpec())
	case *musterv1.Job:
		d.columns(i)
		d.job(object)
	case *musterv1.CronJob:
		d.columns(i)
		d.cronJob(object)
	case *musterv1.PersistentVolumeClaim:
		pods, _, err := listPods(ctx, c, kind.Request{Namespace: t.namespace})
		if err != nil {
			return "", err
		}
		d.columns(i)
		d.line(0, "Used By", claimUsers(pods, t.name)...)
		if object.GetMeta().GetDeleteTime() != nil {
			d.line(0, "Waits For", "the deletion of these pods")
		}
	case *musterv1.Check:
		d.columns(i)
		d.line(0, "URLs", object.GetSpec().GetTargets()...)
	default:
		d.columns(i)
	}
	events := kind.Request{Namespace: i.namespace, InvolvedKind: t.kind.Name, Name: t.name}
	list, _, err := listAll[*musterv1.Event](ctx, c, kind.Event, events)
	if err != nil {
		return "", err
	}
	d.events(list)
	return d.b.String(), nil
}

// describeTemplate returns the description of a pod template.
func describeTemplate(t *musterv1.PodTemplate) string {
	var d description
	d.template(t)
	return d.b.String()
}

// description builds the output of "muster describe".
type description struct {
	b strings.Builder
}

// line writes "key: value", indented by two spaces per level. Further values are aligned below the first.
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
	for line := range strings.Lines(align(rows, widthsOf(rows))) {
		d.b.WriteString("  " + strings.TrimRight(line, " \n") + "\n")
	}
}

func (d *description) head(level int, name string) {
	fmt.Fprintf(&d.b, "%s%s:\n", strings.Repeat("  ", level), name)
}

// columns writes a generic description that works for any kind. It shows the object's metadata and the columns of its table row.
func (d *description) columns(i item) {
	d.meta(i.object.GetMeta())
	for n, c := range i.kind.Columns {
		if c.Name != "NAME" && c.Name != "AGE" {
			d.line(0, c.Name[:1]+strings.ToLower(c.Name[1:]), i.cells[n])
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
	d.line(0, "Annotations", display.Labels(m.GetAnnotations())...)
	if o := m.GetOwner(); o != nil {
		d.line(0, "Controlled By", o.GetKind()+"/"+o.GetName())
	}
}

func (d *description) conditions(conditions []*musterv1.Condition) {
	if len(conditions) == 0 {
		return
	}
	d.table("Conditions", []string{"TYPE", "STATUS", "SINCE", "REASON", "MESSAGE"}, each(conditions, func(c *musterv1.Condition) []string {
		age := display.Age(c.GetTransitionTime())
		return []string{c.GetType(), wire.Text(c.GetStatus()), age, c.GetReason(), excerpt.OneLine(c.GetMessage())}
	}))
}

func (d *description) events(events []*musterv1.Event) {
	d.table("Events", []string{"TYPE", "REASON", "AGE", "FROM", "MESSAGE"}, each(events, func(e *musterv1.Event) []string {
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
	return fmt.Sprintf("%s (%s ago)", t.AsTime().Local().Format(time.DateTime), display.Age(t))
}

func quoteArgs(args []string) string {
	if len(args) == 0 {
		return "<none>"
	}
	quoted := make([]string, len(args))
	for i, a := range args {
		quoted[i] = a
		if a == "" || strings.ContainsAny(a, " \t\n\"'\\$`;&|<>()*?[]{}~#!") {
			quoted[i] = "'" + strings.ReplaceAll(a, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

func resources(r *musterv1.ResourceList) string {
	return fmt.Sprintf("cpu %dm, memory %dMi", r.GetMilliCpu(), r.GetMemoryBytes()>>20)
}

// requestedText sums the resource requests of the unfinished pods, as the scheduler does.
func requestedText(pods []*musterv1.Pod) string {
	sum, n := &musterv1.ResourceList{}, 0
	for _, pb := range pods {
		if pb.GetStatus().GetPhase() > musterv1.PodPhase_POD_PHASE_RUNNING {
			continue
		}
		p, err := wire.PodFromProto(pb)
		if err != nil {
			return "<unknown>"
		}
		r := p.Spec.Requests()
		sum.MilliCpu, sum.MemoryBytes, n = sum.GetMilliCpu()+r.MilliCPU, sum.GetMemoryBytes()+r.MemoryBytes, n+1
	}
	return fmt.Sprintf("%s, %d pods", resources(sum), n)
}
