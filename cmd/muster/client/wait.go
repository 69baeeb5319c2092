package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
)

// week is the time to wait if --timeout is negative, as in kubectl.
const week = 7 * 24 * time.Hour

func waitCommand(env cli.Env) *cobra.Command {
	o := &options{env: env, timeout: 30 * time.Second} // not shared with other commands, whose --timeout defaults to 0
	w, all := waitSpec{}, false
	cmd := &cobra.Command{
		Use:   "wait --for=condition=C[=V]|delete|create|jsonpath=PATH[=V] TYPE/NAME… | TYPE -l SELECTOR | TYPE --all",
		Short: "Wait for a condition on objects",
		Long: `Wait until all given objects meet the condition of --for:

  condition=C[=V]    the condition C has the status V (default True)
  jsonpath=PATH[=V]  the field exists, and has the value V if one is given
  create             the object exists; with -l or --all, one match is enough
  delete             the object is gone

Except with create, -l and --all select the objects that exist when the command starts.`,
		Example: "  muster wait --for=condition=Ready pod/web --timeout=30s\n  muster wait --for=delete pods -l app=web\n" +
			"  muster wait --for=jsonpath='{.status.phase}'=Succeeded pod/job\n" +
			"  muster wait --for=condition=Ready=Unknown node/node-1 --timeout=5m\n" +
			"  muster wait --for=condition=Complete job/migrate   # fails at once if the Job fails",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case o.timeout == 0:
				w.once = true
			case o.timeout < 0:
				o.timeout = week
			}
			return runWait(cmd.Context(), o, &w, all, args)
		},
	}
	cmd.Flags().StringVar(&w.forWhat, "for", "", "condition to wait for (required)")
	cmd.Flags().BoolVar(&all, "all", false, "select all objects of the type in the namespace")
	o.objectFlags(cmd, completeObjects(o))
	cmd.Flags().Lookup("timeout").Usage = "maximum time to wait; 0 checks once, negative waits a week"
	o.listFlags(cmd)
	return cmd
}

// condition reports whether an object, given as generic JSON, is in the desired state.
type condition func(object any) (bool, error)

// waitSpec is the parsed form of --for.
type waitSpec struct {
	forWhat string
	// once is true if --timeout is 0. The command then checks the condition once and does not wait.
	once bool
	// gone is true for --for=delete.
	gone bool
	// created is true for --for=create.
	created bool
	// met reports whether an existing object satisfies --for.
	met condition
}

// parse sets the fields of w from the value of --for.
func (w *waitSpec) parse() error {
	what, rest, _ := strings.Cut(w.forWhat, "=")
	switch what {
	case "delete", "create":
		if w.forWhat != what {
			return cli.Usagef("--for=%s: %s takes no value", w.forWhat, what)
		}
		w.gone, w.created = what == "delete", what == "create"
		w.met = func(any) (bool, error) { return w.created, nil }
		return nil
	case "condition":
		name, want, ok := strings.Cut(rest, "=")
		if !ok {
			want = "True"
		}
		if name == "" || want == "" {
			return cli.Usagef("--for=%s: want condition=TYPE or condition=TYPE=STATUS", w.forWhat)
		}
		w.met = func(object any) (bool, error) { return hasCondition(object, name, want), nil }
		return nil
	case "jsonpath":
		expr, want, anyValue := cutJSONPath(rest)
		path, err := parseJSONPath(expr)
		if err != nil {
			return cli.Usagef("--for=%s: %w", w.forWhat, err)
		}
		w.met = func(object any) (bool, error) {
			values, err := path.Find(object)
			return slices.ContainsFunc(values, func(v any) bool { return anyValue || scalarText(v) == want }), err
		}
		return nil
	}
	return cli.Usagef("--for=%q: want condition=…, delete, create or jsonpath=…", w.forWhat)
}

// cutJSONPath splits "{.a}=v" at the first "=" outside braces and brackets. anyValue is true if there is no such "=".
func cutJSONPath(s string) (expr, want string, anyValue bool) {
	depth := 0
	for i, r := range s {
		switch {
		case r == '{' || r == '[':
			depth++
		case r == '}' || r == ']':
			depth--
		case r == '=' && depth == 0:
			return s[:i], strings.Trim(s[i+1:], `"'`), false
		}
	}
	return s, "", true
}

// hasCondition reports whether status.conditions has the named condition with the wanted status, ignoring case. It returns false
// if the status is from an older generation.
func hasCondition(object any, name, want string) bool {
	generation, _ := manifest.Lookup(object, "metadata.generation").(float64)
	if seen, ok := manifest.Lookup(object, "status.observedGeneration").(float64); ok && seen < generation {
		return false
	}
	list, _ := manifest.Lookup(object, "status.conditions").([]any)
	for _, entry := range list {
		c, _ := entry.(map[string]any)
		typ, _ := c["type"].(string)
		status, _ := c["status"].(string)
		if strings.EqualFold(typ, name) {
			return strings.EqualFold(status, want)
		}
	}
	return false
}

func runWait(ctx context.Context, o *options, w *waitSpec, all bool, args []string) error {
	if w.forWhat == "" {
		return cli.Usagef("--for is required: condition=…, delete, create or jsonpath=…")
	}
	if err := w.parse(); err != nil {
		return err
	}
	objects, err := parseObjects(args)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		if obj.kind.FullMethod(kind.Watch) == "" || obj.kind.ReadOnly {
			return cli.Usagef("cannot wait for %s", obj.kind.Plural())
		}
	}
	if err := o.checkSelection("wait for", objects, all); err != nil {
		return err
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		groups, order, err := o.waitGroups(ctx, c, w, objects)
		if err != nil {
			return err
		}
		out := &orderedOutput{o: o, order: order, lines: map[objectRef]string{}}
		g, ctx := errgroup.WithContext(ctx)
		for _, group := range groups {
			g.Go(func() error { return group.run(ctx, c, w, out) })
		}
		err = g.Wait()
		out.flush()
		if err != nil {
			return err
		}
		failed := false
		for _, group := range groups {
			for _, problem := range group.problems(w, o.timeout) {
				failed = true
				fmt.Fprintln(o.env.Stderr, problem)
			}
		}
		return cli.ReportedIf(failed)
	})
}

// waitGroup tracks all objects of one kind that the command waits for. It uses a single watch for them.
type waitGroup struct {
	kind  *kind.Kind
	query query
	// any is true while --for=create waits for the first object that matches a selector.
	any bool
	// pending contains the objects that do not meet the condition yet. The value is the object's last known UID.
	pending map[objectRef]string
	// failed contains the objects that can no longer meet the condition.
	failed map[objectRef]error
	// seen contains the objects that the watch has reported.
	seen map[objectRef]bool
}

// waitGroups finds the objects that the arguments refer to, and returns one group per kind. The second result lists the objects
// in the order of the arguments.
func (o *options) waitGroups(
	ctx context.Context, c *client, w *waitSpec, objects []objectName,
) (groups []*waitGroup, order []objectRef, err error) {
	byKind := map[*kind.Kind]*waitGroup{}
	for _, obj := range objects {
		q, err := o.query(obj.kind)
		if err != nil {
			return nil, nil, err
		}
		g := byKind[obj.kind]
		if g == nil {
			g = &waitGroup{kind: obj.kind, query: q, pending: map[objectRef]string{}, failed: map[objectRef]error{}, seen: map[objectRef]bool{}}
			byKind[obj.kind] = g
			groups = append(groups, g)
		}
		add := func(namespace, name string) {
			t := objectRef{obj.kind, namespace, name}
			if _, twice := g.pending[t]; !twice {
				g.pending[t] = ""
				order = append(order, t)
			}
		}
		if obj.name != "" {
			add(q.Namespace, obj.name)
			continue
		}
		if w.created {
			g.any = true
			continue
		}
		items, _, err := c.list(ctx, obj.kind, q)
		if err != nil {
			return nil, nil, err
		}
		for _, i := range items {
			add(i.namespace, i.name)
		}
		if len(items) == 0 && !w.gone {
			return nil, nil, errors.New("nothing matches: check -l and -n, or wait for it with --for=create")
		}
	}
	for _, g := range groups {
		g.query.LabelSelector = "" // keep waiting for an object even if its labels change
		if g.any {
			g.query.LabelSelector = o.selector
		} else if len(g.pending) == 1 {
			for t := range g.pending {
				g.query.Name = t.name
			}
		}
	}
	return groups, order, nil
}

// run watches the group's objects until each has met the condition or failed. A timeout is not an error here, because the caller
// reports the remaining objects.
func (g *waitGroup) run(ctx context.Context, c *client, w *waitSpec, out *orderedOutput) error {
	if g.over() {
		return nil
	}
	err := follow(ctx, c, g.kind, g.query, func(ch change) (bool, error) {
		if ch.what == api.Synced {
			g.synced(w, out)
			return w.once || g.over(), nil
		}
		err := g.handle(w, ch, out)
		return g.over(), err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

func (g *waitGroup) over() bool { return len(g.pending) == 0 && !g.any }

func (g *waitGroup) handle(w *waitSpec, ch change, out *orderedOutput) error {
	t := objectRef{g.kind, ch.item.namespace, ch.item.name}
	uid, selected := g.pending[t]
	deleted := ch.what == api.Deleted
	if !deleted && g.any {
		g.any = false
		out.add(t)
		selected = true
	}
	if !selected {
		return nil
	}
	switch {
	case w.gone && (deleted || uid != "" && ch.item.uid != uid): // a different UID means that the object was recreated
		g.done(t, "deleted", out)
		return nil
	case deleted && !w.created:
		delete(g.pending, t)
		g.failed[t] = fmt.Errorf("%s/%s was deleted while waiting: use --for=create to wait for a new one", t.kind.Singular(), t.name)
		out.set(t, "")
		return nil
	case deleted:
		return nil
	}
	g.seen[t], g.pending[t] = true, ch.item.uid
	object, err := genericJSON(ch.item.value())
	if err != nil {
		return err
	}
	if ok, err := w.met(object); !ok || err != nil {
		job, _ := ch.item.object.(*musterv1.Job)
		if end := kind.JobCondition(job, spec.JobFailed); end != nil && strings.EqualFold(w.forWhat, "condition="+spec.JobComplete) {
			delete(g.pending, t)
			g.failed[t] = fmt.Errorf(`%s has failed: %s: see "muster why %[1]s"`, t, end.GetMessage())
			out.set(t, "")
		}
		return err
	}
	g.done(t, "condition met", out)
	return nil
}

// synced is called after the watch has sent its initial list. If the command waits for an object that was not listed, that object
// is treated as nonexistent.
func (g *waitGroup) synced(w *waitSpec, out *orderedOutput) {
	if w.created {
		return
	}
	for t := range g.pending {
		switch {
		case g.seen[t]:
		case w.gone:
			g.done(t, "deleted", out)
		default:
			delete(g.pending, t)
			g.failed[t] = &notFoundError{kind: t.kind, namespace: t.namespace, name: t.name}
			out.set(t, "")
		}
	}
}

func (g *waitGroup) done(t objectRef, word string, out *orderedOutput) {
	delete(g.pending, t)
	out.set(t, fmt.Sprintf("%s/%s %s\n", t.kind.Singular(), t.name, word))
}

// problems returns an error message for each object that has not met the condition. The messages are sorted.
func (g *waitGroup) problems(w *waitSpec, timeout time.Duration) (lines []string) {
	for _, err := range g.failed {
		lines = append(lines, err.Error())
	}
	for t := range g.pending {
		more := fmt.Sprintf(`see "muster get %s %s -o yaml"`, t.kind.Singular(), t.name)
		switch {
		case w.created:
			more = "create it, or wait longer"
		case t.kind == kind.Pod || t.kind == kind.Node || t.kind.IsWorkload():
			more = fmt.Sprintf(`see "muster describe %s %s"`, t.kind.Singular(), t.name)
		}
		if w.once {
			lines = append(lines, fmt.Sprintf("%s of %s/%s is not met: %s", w.forWhat, t.kind.Singular(), t.name, more))
		} else {
			lines = append(lines, fmt.Sprintf("timed out after %v waiting for %s of %s/%s: %s", timeout, w.forWhat, t.kind.Singular(), t.name, more))
		}
	}
	if g.any {
		lines = append(lines, fmt.Sprintf("timed out after %v waiting for one of the %s: create it, or wait longer", timeout, g.kind.Plural()))
	}
	slices.Sort(lines)
	return lines
}

// orderedOutput prints one line per object, in the order of the arguments. It delays a line until the results of all earlier
// objects are known. It is safe for concurrent use.
type orderedOutput struct {
	o     *options
	mu    sync.Mutex
	order []objectRef
	// lines contains the output line of each object whose result is known. The line may be empty.
	lines map[objectRef]string
}

func (l *orderedOutput) add(t objectRef) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.order = append(l.order, t)
}

func (l *orderedOutput) set(t objectRef, line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[t] = line
	for len(l.order) > 0 {
		line, ok := l.lines[l.order[0]]
		if !ok {
			return
		}
		fmt.Fprint(l.o.env.Stdout, line)
		l.order = l.order[1:]
	}
}

// flush prints all remaining lines, without waiting for the results that are still missing.
func (l *orderedOutput) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.order {
		fmt.Fprint(l.o.env.Stdout, l.lines[t])
	}
	l.order = nil
}
