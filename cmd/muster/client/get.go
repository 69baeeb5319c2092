package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

func getCommand(o *options) *cobra.Command {
	var g getFlags
	cmd := &cobra.Command{
		Use: "get TYPE [NAME…] | TYPE/NAME… | all", Short: "List or show objects",
		Long: `List or show pods, deployments, services, endpoints, configmaps, secrets, poddisruptionbudgets, nodes, events,
members, probes or failovers. "all" means pods, services and deployments. For probes and failovers, NAME is a pod.

--field-selector supports metadata.name and metadata.namespace, and for pods also spec.nodeName and status.phase.`,
		Example: "  muster get pods -A -o wide\n  muster get probes --failing\n  muster get pod/web -o yaml\n" +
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
	probeFilterFlags(cmd, &g.container, &g.kind)
	f.StringVar(&g.involved, "for", "", "show only events of this object (TYPE/NAME)")
	o.objectFlags(cmd, completeObjects(o))
	o.listFlags(cmd)
	o.outputFlag(cmd, formats...)
	return cmd
}

type getFlags struct {
	watch, watchOnly, failing            bool
	noHeaders, showLabels, ignoreMissing bool
	labels                               []string
	sortBy, fields                       string
	container, kind, involved            string
	// terms and order are the parsed forms of fields and sortBy.
	terms []fieldTerm
	order *manifest.JSONPath
}

// query builds the query for kind k from the flags. It rejects flags that do not apply to k.
func (o *options) query(k *objectType, g getFlags) (query, error) {
	q := query{namespace: o.namespace, selector: o.selector, failing: g.failing, container: g.container}
	if o.allNamespaces || !k.namespaced {
		q.namespace = ""
	}
	if k != probeKind && (g.failing || g.container != "" || g.kind != "") {
		return q, cli.Usagef("--failing, -c and --kind are for probes, not for %s", k.plural)
	}
	if k != eventKind && g.involved != "" {
		return q, cli.Usagef("--for is for events, not for %s", k.plural)
	}
	if o.selector != "" && (k == memberKind || k == failoverKind || k == eventKind) {
		return q, cli.Usagef("-l: %s have no labels", k.plural)
	}
	var err error
	if q.probe, err = parseProbeKind(g.kind); err != nil {
		return q, err
	}
	if g.involved != "" {
		objects, err := parseObjects([]string{g.involved})
		if err != nil || objects[0].name == "" {
			return q, cli.Usagef("--for %s: want TYPE/NAME", g.involved)
		}
		q.involved = objects[0]
	}
	return q, nil
}

// parseProbeKind parses --kind. An empty value matches all kinds.
func parseProbeKind(word string) (musterv1.ProbeKind, error) {
	if word == "" {
		return musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED, nil
	}
	if n, ok := musterv1.ProbeKind_value["PROBE_KIND_"+strings.ToUpper(word)]; ok && n != 0 {
		return musterv1.ProbeKind(n), nil
	}
	return 0, cli.Usagef("--kind %s: want liveness, readiness or startup", word)
}

func runGet(ctx context.Context, o *options, g getFlags, args []string) error {
	objects, err := parseObjects(args)
	if err != nil {
		return err
	}
	p := o.printer
	if err := g.parse(p); err != nil {
		return err
	}
	for _, obj := range objects {
		if err := checkFields(obj.kind, g.terms); err != nil {
			return err
		}
		p.withKind = p.withKind || obj.kind != objects[0].kind
		if obj.name != "" && o.selector != "" {
			return cli.Usagef("a name and -l cannot be used together")
		}
		if obj.name != "" && o.allNamespaces && obj.kind.namespaced {
			return cli.Usagef("a name and -A cannot be used together: pass -n NAMESPACE")
		}
	}
	p.options.WithNamespace = o.allNamespaces
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		if g.watch || g.watchOnly {
			return watchObjects(ctx, o, g, c, p, objects)
		}
		return listObjects(ctx, o, g, c, p, objects)
	})
}

// parse validates and parses the flags, and configures p with them.
func (g *getFlags) parse(p *printer) (err error) {
	p.options.NoHeaders, p.options.ShowLabels, p.options.ColumnLabels = g.noHeaders, g.showLabels, g.labels
	if len(g.labels) > maxColumns {
		return cli.Usagef("-L: %d labels, at most %d", len(g.labels), maxColumns)
	}
	for _, key := range g.labels {
		if why := spec.CheckLabelKey(key); why != "" {
			return cli.Usagef("-L %q: %s", key, why)
		}
	}
	if g.fields != "" {
		if g.terms, err = parseFields(g.fields); err != nil {
			return err
		}
	}
	if g.sortBy != "" {
		if g.order, err = manifest.ParseJSONPath(g.sortBy); err != nil {
			return cli.Usagef("--sort-by: %w", err)
		}
	}
	return nil
}

// filterAndSort applies --field-selector and --sort-by.
func (g *getFlags) filterAndSort(items []item) ([]item, error) {
	var kept []item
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

func listObjects(ctx context.Context, o *options, g getFlags, c *client, p *printer, objects []objectName) error {
	var items, ofKind []item
	revision, missing := int64(0), false
	flush := func() error {
		kept, err := g.filterAndSort(ofKind)
		items, ofKind = append(items, kept...), nil
		return err
	}
	for n, obj := range objects {
		if n > 0 && obj.kind != objects[n-1].kind {
			if err := flush(); err != nil {
				return err
			}
		}
		q, err := o.query(obj.kind, g)
		if err != nil {
			return err
		}
		q.name = obj.name
		if obj.name != "" && obj.kind.supports(kind.Get) {
			i, err := obj.kind.find(ctx, c, q.namespace, obj.name)
			if _, gone := errors.AsType[*notFoundError](err); gone {
				if !g.ignoreMissing {
					fmt.Fprintln(o.env.Stderr, err)
					missing = true
				}
				continue
			}
			if err != nil {
				return err
			}
			ofKind = append(ofKind, i)
			continue
		}
		some, at, err := obj.kind.list(ctx, c, q)
		if err != nil {
			return err
		}
		ofKind, revision = append(ofKind, some...), max(revision, at)
	}
	if err := flush(); err != nil {
		return err
	}
	single := len(objects) == 1 && objects[0].name != "" && objects[0].kind.supports(kind.Get)
	if missing && len(items) == 0 {
		return cli.ErrReported
	}
	if len(items) == 0 && p.isTable() {
		if single && g.ignoreMissing {
			return nil
		}
		return o.printNoObjects(objects, g)
	}
	if len(items) == 0 && single { // do not print an empty list for a missing object
		return nil
	}
	return cmp.Or(p.list(items, revision, single), reportedIf(missing))
}

// printNoObjects prints a message such as "no pods in namespace …" to stderr.
func (o *options) printNoObjects(objects []objectName, g getFlags) error {
	k := objects[0].kind
	what := k.plural
	for n, obj := range objects[1:] {
		if obj.kind != objects[n].kind {
			what += ", " + obj.kind.plural
		}
	}
	if g.failing {
		what = "failing " + what
	}
	where := ""
	if k.namespaced && !o.allNamespaces {
		where = fmt.Sprintf(" in namespace %q (-A shows all)", o.namespace)
	}
	_, err := fmt.Fprintf(o.env.Stderr, "no %s%s\n", what, where)
	return err
}

func watchObjects(ctx context.Context, o *options, g getFlags, c *client, p *printer, objects []objectName) error {
	k := objects[0].kind
	if len(objects) > 1 {
		return cli.Usagef("-w watches one type, or one object")
	}
	if !k.supports(kind.Watch) {
		return cli.Usagef("-w: %s cannot be watched; run the command again", k.plural)
	}
	q, err := o.query(k, g)
	if err != nil {
		return err
	}
	q.name = objects[0].name
	if k == eventKind && q.name != "" {
		return cli.Usagef("-w: one event cannot be watched: pass --for TYPE/NAME")
	}
	if g.order != nil {
		fmt.Fprintln(o.env.Stderr, "--sort-by orders only the initial list, not later changes")
	}
	w := &watcher{flags: g, printer: p, known: map[string]bool{}}
	err = follow(ctx, c, k, q, func(ch change) (bool, error) { return false, w.handle(ch) })
	if errors.Is(err, context.DeadlineExceeded) {
		return nil // --timeout is the normal end of a watch
	}
	return err
}

// watcher prints the output of "get --watch": the initial list, then each change.
type watcher struct {
	flags   getFlags
	printer *printer
	first   []item
	synced  bool
	// known has the IDs of the objects that currently match --field-selector.
	known map[string]bool
}

func (w *watcher) handle(ch change) error {
	if ch.what == musterv1.ChangeType_CHANGE_TYPE_SYNCED {
		w.synced = true
		return w.printInitial()
	}
	ok, err := matchFields(&ch.item, w.flags.terms)
	if err != nil {
		return err
	}
	id := ch.item.id()
	had := w.known[id]
	if ch.what == musterv1.ChangeType_CHANGE_TYPE_DELETED || !ok {
		delete(w.known, id)
	} else {
		w.known[id] = true
	}
	switch {
	case !ok && !had: // an object that has just stopped matching is still printed once
		return nil
	case !w.synced:
		w.first = append(w.first, ch.item)
		return nil
	}
	return w.printer.one(ch.item)
}

// printInitial prints the initial list in one piece, which determines the column widths of a table.
func (w *watcher) printInitial() error {
	if len(w.first) == 0 || w.flags.watchOnly {
		return nil
	}
	if w.flags.order != nil {
		if err := sortItems(w.first, w.flags.order); err != nil {
			return err
		}
	}
	if w.printer.isTable() {
		return w.printer.rows(w.first)
	}
	for _, i := range w.first {
		if err := w.printer.one(i); err != nil {
			return err
		}
	}
	return nil
}

const (
	// reconnectTimeout is how long a watch retries while the coordinator is unreachable.
	reconnectTimeout = time.Minute
	// The delay before a watch reconnects starts at minBackoff and doubles up to maxBackoff.
	minBackoff, maxBackoff = 100 * time.Millisecond, 5 * time.Second
)

// follow watches objects and calls handle for each change, until handle returns true or an error, ctx is canceled, or
// reconnectTimeout expires. A broken watch resumes at its last revision. If that revision is compacted, the watch restarts with a
// full list, so handle may get an unchanged object again.
func follow(ctx context.Context, c *client, k *objectType, q query, handle func(change) (done bool, err error)) error {
	revision, synced := int64(0), false
	lastContact := time.Now()
	known := map[string]item{}
	gone := func(id string) (done bool, err error) {
		was, ok := known[id]
		if !ok { // a resumed watch may report deletions of objects that it never listed
			return false, nil
		}
		delete(known, id)
		return handle(change{what: musterv1.ChangeType_CHANGE_TYPE_DELETED, item: was}) // the event may have only the name
	}
	for pause := minBackoff; ; {
		missing := maps.Clone(known) // objects that a restarted watch has not listed again
		open, err := followOnce(ctx, c, k, q, revision, func(ch change) (bool, error) {
			lastContact, pause = time.Now(), minBackoff
			revision = max(revision, ch.revision)
			switch ch.what {
			case musterv1.ChangeType_CHANGE_TYPE_SYNCED:
				if synced {
					if k == probeKind { // a restarted coordinator learns about probes gradually
						clear(missing)
					}
					for _, id := range slices.Sorted(maps.Keys(missing)) {
						if done, err := gone(id); done || err != nil {
							return done, err
						}
					}
					return false, nil
				}
				synced = true
			case musterv1.ChangeType_CHANGE_TYPE_DELETED:
				return gone(ch.item.id())
			default:
				known[ch.item.id()] = ch.item
				delete(missing, ch.item.id())
			}
			return handle(ch)
		})
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if isCode(err, codes.DeadlineExceeded) { // the server saw the deadline first
			return context.DeadlineExceeded
		}
		if open > maxBackoff { // the watch was healthy but idle; a rejected watch fails immediately
			lastContact, pause = time.Now(), minBackoff
		}
		if !retryable(err) || time.Since(lastContact) > reconnectTimeout || !synced {
			return err
		}
		if reason.Of(err) == "REVISION_COMPACTED" {
			revision = 0
		}
		if !wake.Sleep(ctx, pause/2+rand.N(pause/2)) {
			return ctx.Err()
		}
		pause = min(2*pause, maxBackoff)
	}
}

// followOnce runs one watch call and returns how long it was open. The error is nil if handle returned true.
func followOnce(ctx context.Context, c *client, k *objectType, q query, revision int64, handle func(change) (bool, error)) (open time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next, err := k.watch(ctx, c, q, revision)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	for {
		ch, err := next()
		if err != nil {
			return time.Since(began), err
		}
		if done, err := handle(ch); done || err != nil {
			return time.Since(began), err
		}
	}
}

// completeObjects returns a shell completion for a type followed by object names.
func completeObjects(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) == 0 {
			return typeNames(), cobra.ShellCompDirectiveNoFileComp
		}
		k, err := kindOf(args[0])
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), k), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeNames returns the object names of a kind for shell completion, or nil after an error or two seconds.
func (o *options) completeNames(ctx context.Context, k *objectType) []string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var items []item
	_ = o.withClient(ctx, func(ctx context.Context, c *client) (err error) { // a completion cannot show errors
		items, err = o.list(ctx, c, k)
		return err
	})
	return each(items, func(i item) string { return i.name })
}

// list returns the objects of a kind that match -n, -A and -l.
func (o *options) list(ctx context.Context, c *client, k *objectType) ([]item, error) {
	q, err := o.query(k, getFlags{})
	if err != nil {
		return nil, err
	}
	items, _, err := k.list(ctx, c, q)
	return items, err
}
