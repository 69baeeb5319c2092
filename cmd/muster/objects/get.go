package objects

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func getCommand(o *command.Options) *cobra.Command {
	var g getFlags
	cmd := &cobra.Command{
		Use: "get TYPE [NAME…] | TYPE/NAME… | all", Short: "List or show objects",
		Long: "List or show objects. TYPE is one of:\n  " + strings.Join(command.TypeNames(), ", ") + `

"all" means pods, services and workloads. For probes and failovers, NAME is a pod. For targets, it is a check.
For outages, it is a check or a workload.
Alerts are always those of all namespaces.

--field-selector supports metadata.name and metadata.namespace, and for pods also spec.nodeName and status.phase.`,
		Example: "  muster get pods -A -o wide\n  muster get probes --failing\n  muster get pod/web -o yaml\n" +
			"  muster get checks --since 7d\n  muster get outages shop --since 24h\n" +
			"  muster get pods -l app=web -o jsonpath='{.items[*].status.podIP}'\n" +
			"  muster get pods --field-selector spec.nodeName=node-1 --sort-by .metadata.creationTimestamp\n" +
			"  muster get pods -o custom-columns=NAME:.metadata.name,NODE:.spec.nodeName --no-headers",
		RunE: func(cmd *cobra.Command, args []string) error { return runGet(cmd.Context(), o, g, args) },
	}
	f := cmd.Flags()
	f.BoolVarP(&g.watch, "watch", "w", false, "watch for changes after listing")
	f.BoolVar(&g.watchOnly, "watch-only", false, "watch for changes without listing first")
	f.BoolVar(&g.noHeaders, "no-headers", false, "do not print table headers")
	f.BoolVar(&g.showLabels, "show-labels", false, "show all labels in the last column")
	f.StringSliceVarP(&g.labels, "label-columns", "L", nil, "show each of these labels as a column")
	f.StringVar(&g.sortBy, "sort-by", "", "sort by a field, given as a JSONPath expression")
	f.StringVar(&g.fields, "field-selector", "", "comma-separated field selector: FIELD=VALUE or FIELD!=VALUE")
	f.BoolVar(&g.ignoreMissing, "ignore-not-found", false, "succeed if the object does not exist")
	f.BoolVar(&g.failing, "failing", false, "show only failing probes")
	command.ProbeFilterFlags(cmd, &g.container, &g.kind)
	f.StringVar(&g.involved, "for", "", "show only events of this object (TYPE/NAME)")
	cli.DurationFlag(f, &g.since, "since", "show the outages, or the uptime of checks and targets, of this last `duration`, such as 12h or 7d")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	o.ListFlags(cmd)
	o.OutputFlag(cmd, output.Formats...)
	return cmd
}

type getFlags struct {
	watch, watchOnly, failing            bool
	noHeaders, showLabels, ignoreMissing bool
	labels                               []string
	sortBy, fields                       string
	container, kind, involved            string
	since                                time.Duration
	// terms is the parsed value of --field-selector.
	terms []fieldTerm
	// order is the parsed value of --sort-by.
	order *output.JSONPath
}

// query builds the query for kind k from the flags. It rejects flags that do not apply to k.
func (g *getFlags) query(o *command.Options, k *kind.Kind) (object.Query, error) {
	q, err := o.Query(k)
	q.Container = g.container
	if g.failing {
		q.Verdict = musterv1.ProbeResult_PROBE_RESULT_FAILURE
	}
	filtersProbes := g.failing || g.container != "" || g.kind != ""
	if k != kind.Probe && filtersProbes {
		return q, cli.Usagef("--failing, -c and --kind are for probes, not for %s", k.Plural())
	}
	if k != kind.Event && g.involved != "" {
		return q, cli.Usagef("--for is for events, not for %s", k.Plural())
	}
	if g.since > 0 {
		hasHistory := k == kind.Check || k == kind.CheckTarget || k == kind.Outage
		if !hasHistory || g.watch || g.watchOnly {
			return q, cli.Usagef("--since is for lists of checks, targets and outages")
		} else if k != kind.Outage && g.since > check.KeptDays*spec.Day {
			return q, cli.Usagef("--since: uptime is kept for %d days", check.KeptDays)
		}
		q.Since = durationpb.New(g.since)
	}
	if err != nil {
		return q, err
	}
	if q.ProbeKind, err = command.ParseProbeKind(g.kind); err != nil {
		return q, err
	}
	if g.involved != "" {
		objects, err := command.ParseNames([]string{g.involved})
		if err != nil || objects[0].Name == "" {
			return q, cli.Usagef("--for %s: want TYPE/NAME", g.involved)
		}
		q.Involved = objects[0]
	}
	return q, nil
}

func runGet(ctx context.Context, o *command.Options, g getFlags, args []string) error {
	objects, err := command.ParseNames(args)
	if err != nil {
		return err
	}
	p := o.Printer
	if err := g.parse(p); err != nil {
		return err
	}
	for _, obj := range objects {
		if err := checkFields(obj.Kind, g.terms); err != nil {
			return err
		}
		p.WithKind = p.WithKind || obj.Kind != objects[0].Kind
		if obj.Name != "" && o.Selector != "" {
			return cli.Usagef("a name and -l cannot be used together")
		}
		if obj.Name != "" && o.AllNamespaces && obj.Kind.Namespaced {
			return cli.Usagef("a name and -A cannot be used together: pass -n NAMESPACE")
		}
	}
	p.Options.WithNamespace = o.AllNamespaces
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		if g.watch || g.watchOnly {
			return watchObjects(ctx, o, g, c, p, objects)
		}
		return listObjects(ctx, o, g, c, p, objects)
	})
}

// parse validates and parses the flags, and configures p with them.
func (g *getFlags) parse(p *output.Printer) (err error) {
	p.Options.NoHeaders, p.Options.ShowLabels, p.Options.ColumnLabels = g.noHeaders, g.showLabels, g.labels
	if len(g.labels) > output.MaxColumns {
		return cli.Usagef("-L: %d labels, at most %d", len(g.labels), output.MaxColumns)
	}
	for _, key := range g.labels {
		if why := validation.CheckLabelKey(key); why != "" {
			return cli.Usagef("-L %q: %s", key, why)
		}
	}
	if g.fields != "" {
		if g.terms, err = parseFields(g.fields); err != nil {
			return err
		}
	}
	if g.sortBy != "" {
		if g.order, err = output.ParseJSONPath(g.sortBy); err != nil {
			return cli.Usagef("--sort-by: %w", err)
		}
	}
	return nil
}

// filterAndSort applies --field-selector and --sort-by. It modifies items.
func (g *getFlags) filterAndSort(items []object.Item) ([]object.Item, error) {
	kept := items[:0]
	for n := range items {
		ok, err := matchFields(&items[n], g.terms)
		if err != nil {
			return nil, err
		}
		if ok {
			kept = append(kept, items[n])
		}
	}
	if g.order != nil {
		return kept, sortItems(kept, g.order)
	}
	return kept, nil
}

func listObjects(ctx context.Context, o *command.Options, g getFlags, c *object.Client, p *output.Printer, objects []object.Name) error {
	var items, ofKind []object.Item
	revision := int64(0)
	missing := false
	flush := func() error {
		kept, err := g.filterAndSort(ofKind)
		items = append(items, kept...)
		ofKind = nil
		return err
	}
	for n, obj := range objects {
		if n > 0 && obj.Kind != objects[n-1].Kind {
			if err := flush(); err != nil {
				return err
			}
		}
		q, err := g.query(o, obj.Kind)
		if err != nil {
			return err
		}
		q.Name = obj.Name
		if obj.Name != "" && object.Gettable(obj.Kind) {
			i, err := c.Find(ctx, obj.Kind, q.Namespace, obj.Name)
			if _, gone := errors.AsType[*object.NotFoundError](err); gone {
				if !g.ignoreMissing {
					fmt.Fprintln(o.Env.Stderr, err)
					missing = true
				}
				continue
			}
			if err != nil {
				return err
			}
			// A Get request has no field "since". So with --since, the object is fetched again by
			// the List request below.
			if g.since == 0 {
				ofKind = append(ofKind, i)
				continue
			}
		}
		some, at, err := c.List(ctx, obj.Kind, q)
		if err != nil {
			return err
		}
		ofKind = append(ofKind, some...)
		revision = max(revision, at)
	}
	if err := flush(); err != nil {
		return err
	}
	for _, i := range items {
		if why := i.Meta().GetAnnotations()[spec.AnnotationUnreadable]; why != "" {
			fmt.Fprintf(o.Env.Stderr, "%s can't be read: %s\n", i.Ref(), excerpt.OneLine(why))
			missing = true
		}
	}
	single := len(objects) == 1 && objects[0].Name != "" && object.Gettable(objects[0].Kind)
	if missing && len(items) == 0 {
		return cli.ErrReported
	}
	if len(items) == 0 && p.IsTable() {
		if single && g.ignoreMissing {
			return nil
		}
		return printNoObjects(o, objects, g)
	}
	// If the user has asked for one object and it is missing, print nothing instead of an empty
	// list.
	if len(items) == 0 && single {
		return nil
	}
	if err := p.List(items, revision, single); err != nil {
		return err
	}
	return cli.ReportedIf(missing)
}

// printNoObjects prints a message such as "no pods in namespace …" to stderr.
func printNoObjects(o *command.Options, objects []object.Name, g getFlags) error {
	k := objects[0].Kind
	what := k.Plural()
	for n, obj := range objects[1:] {
		if obj.Kind != objects[n].Kind {
			what += ", " + obj.Kind.Plural()
		}
	}
	if g.failing {
		what = "failing " + what
	}
	return o.PrintNone(k, what)
}
