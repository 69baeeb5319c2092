package objects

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
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// week is the time to wait if --timeout is negative, as in kubectl.
const week = 7 * 24 * time.Hour

func waitCommand(env cli.Env) *cobra.Command {
	// This command does not use the shared Options, because its --timeout defaults to 30 s. In the
	// other commands, the default is 0.
	o := &command.Options{Env: env, Timeout: 30 * time.Second}
	w := waitSpec{}
	all := false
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
			case o.Timeout == 0:
				w.once = true
			case o.Timeout < 0:
				o.Timeout = week
			}
			return runWait(cmd.Context(), o, &w, all, args)
		},
	}
	cmd.Flags().StringVar(&w.forWhat, "for", "", "condition to wait for (required)")
	cmd.Flags().BoolVar(&all, "all", false, "select all objects of the type in the namespace")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	cmd.Flags().Lookup("timeout").Usage = "maximum time to wait; 0 checks once, negative waits a week"
	o.ListFlags(cmd)
	return cmd
}

// condition reports whether an object, given as generic JSON, is in the desired state.
type condition func(document any) (bool, error)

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
		w.gone = what == "delete"
		w.created = what == "create"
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
		w.met = func(document any) (bool, error) { return hasCondition(document, name, want), nil }
		return nil
	case "jsonpath":
		expr, want, anyValue := cutJSONPath(rest)
		path, err := output.ParseJSONPath(expr)
		if err != nil {
			return cli.Usagef("--for=%s: %w", w.forWhat, err)
		}
		w.met = func(document any) (bool, error) {
			values, err := path.Find(document)
			return slices.ContainsFunc(values, func(v any) bool { return anyValue || output.ScalarText(v) == want }), err
		}
		return nil
	}
	return cli.Usagef("--for=%q: want condition=…, delete, create or jsonpath=…", w.forWhat)
}

// cutJSONPath splits "{.a}=v" at the first "=" outside braces and brackets. anyValue is true if
// there is no such "=".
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

// hasCondition reports whether status.conditions has the named condition with the wanted status,
// ignoring case. It returns false if the status is from an older generation.
func hasCondition(document any, name, want string) bool {
	generation, _ := manifest.Lookup(document, "metadata.generation").(float64)
	if seen, ok := manifest.Lookup(document, "status.observedGeneration").(float64); ok && seen < generation {
		return false
	}
	list, _ := manifest.Lookup(document, "status.conditions").([]any)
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

func runWait(ctx context.Context, o *command.Options, w *waitSpec, all bool, args []string) error {
	if w.forWhat == "" {
		return cli.Usagef("--for is required: condition=…, delete, create or jsonpath=…")
	}
	if err := w.parse(); err != nil {
		return err
	}
	objects, err := command.ParseNames(args)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		if obj.Kind.FullMethod(kind.Watch) == "" || obj.Kind.ReadOnly {
			return cli.Usagef("cannot wait for %s", obj.Kind.Plural())
		}
	}
	if err := o.CheckSelection("wait for", objects, all); err != nil {
		return err
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		groups, order, err := waitGroups(ctx, o, c, w, objects)
		if err != nil {
			return err
		}
		out := &orderedOutput{o: o, order: order, lines: map[object.Ref]string{}}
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
			for _, problem := range group.problems(w, o.Timeout) {
				failed = true
				fmt.Fprintln(o.Env.Stderr, problem)
			}
		}
		return cli.ReportedIf(failed)
	})
}

// waitGroup tracks all objects of one kind that the command waits for. It uses a single watch for
// them.
//
// Each object starts in the map pending. An object that meets the condition is removed from
// pending. An object that can no longer meet it moves to the map failed. The group is finished when
// pending is empty and the field "any" is false.
type waitGroup struct {
	kind  *kind.Kind
	query object.Query
	// any is true while --for=create waits for the first object that matches a selector.
	any bool
	// pending contains the objects that do not meet the condition yet. The value is the object's
	// last known UID.
	pending map[object.Ref]string
	// failed contains the objects that can no longer meet the condition.
	failed map[object.Ref]error
	// seen contains the objects that the watch has reported.
	seen map[object.Ref]bool
}

// waitGroups finds the objects that the arguments refer to, and returns one group per kind. The
// second result lists the objects in the order of the arguments.
func waitGroups(
	ctx context.Context, o *command.Options, c *object.Client, w *waitSpec, objects []object.Name,
) (groups []*waitGroup, order []object.Ref, err error) {
	byKind := map[*kind.Kind]*waitGroup{}
	for _, obj := range objects {
		q, err := o.Query(obj.Kind)
		if err != nil {
			return nil, nil, err
		}
		g := byKind[obj.Kind]
		if g == nil {
			g = &waitGroup{kind: obj.Kind, query: q, pending: map[object.Ref]string{}, failed: map[object.Ref]error{}, seen: map[object.Ref]bool{}}
			byKind[obj.Kind] = g
			groups = append(groups, g)
		}
		add := func(namespace, name string) {
			t := object.Ref{Kind: obj.Kind, Namespace: namespace, Name: name}
			if _, twice := g.pending[t]; !twice {
				g.pending[t] = ""
				order = append(order, t)
			}
		}
		if obj.Name != "" {
			add(q.Namespace, obj.Name)
			continue
		}
		if w.created {
			g.any = true
			continue
		}
		items, _, err := c.List(ctx, obj.Kind, q)
		if err != nil {
			return nil, nil, err
		}
		for _, i := range items {
			add(i.Namespace, i.Name)
		}
		if len(items) == 0 && !w.gone {
			return nil, nil, errors.New("nothing matches: check -l and -n, or wait for it with --for=create")
		}
	}
	for _, g := range groups {
		// The label selector has already chosen the objects, so remove it from the query. A watch
		// with the selector would stop reporting an object if the object's labels changed.
		g.query.LabelSelector = ""
		if g.any {
			g.query.LabelSelector = o.Selector
		} else if len(g.pending) == 1 {
			for t := range g.pending {
				g.query.Name = t.Name
			}
		}
	}
	return groups, order, nil
}

// run watches the group's objects until each has met the condition or failed. A timeout is not an
// error here, because the caller reports the remaining objects.
func (g *waitGroup) run(ctx context.Context, c *object.Client, w *waitSpec, out *orderedOutput) error {
	if g.over() {
		return nil
	}
	err := object.Follow(ctx, c, g.kind, g.query, func(ch object.Change) (bool, error) {
		if ch.Type == api.Synced {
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

func (g *waitGroup) handle(w *waitSpec, ch object.Change, out *orderedOutput) error {
	t := object.Ref{Kind: g.kind, Namespace: ch.Item.Namespace, Name: ch.Item.Name}
	uid, selected := g.pending[t]
	deleted := ch.Type == api.Deleted
	if !deleted && g.any {
		g.any = false
		out.add(t)
		selected = true
	}
	if !selected {
		return nil
	}
	// If the UID has changed, the object was deleted, and a new one has taken its name.
	recreated := uid != "" && ch.Item.UID != uid
	isGone := deleted || recreated
	switch {
	case w.gone && isGone:
		g.done(t, "deleted", out)
		return nil
	case deleted && !w.created:
		delete(g.pending, t)
		g.failed[t] = fmt.Errorf("%s/%s was deleted while waiting: use --for=create to wait for a new one", t.Kind.Singular(), t.Name)
		out.set(t, "")
		return nil
	case deleted:
		return nil
	}
	g.seen[t] = true
	g.pending[t] = ch.Item.UID
	document, err := object.GenericJSON(ch.Item.Value())
	if err != nil {
		return err
	}
	if ok, err := w.met(document); !ok || err != nil {
		job, _ := ch.Item.Object.(*musterv1.Job)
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

// synced is called after the watch has sent its initial list. A pending object that was not in this
// list does not exist. That is a success for --for=delete, and --for=create keeps waiting. For any
// other condition, it is an error.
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
			g.failed[t] = &object.NotFoundError{Kind: t.Kind, Namespace: t.Namespace, Name: t.Name}
			out.set(t, "")
		}
	}
}

func (g *waitGroup) done(t object.Ref, word string, out *orderedOutput) {
	delete(g.pending, t)
	out.set(t, fmt.Sprintf("%s/%s %s\n", t.Kind.Singular(), t.Name, word))
}

// problems returns an error message for each object that has not met the condition. The messages
// are sorted.
func (g *waitGroup) problems(w *waitSpec, timeout time.Duration) (lines []string) {
	for _, err := range g.failed {
		lines = append(lines, err.Error())
	}
	for t := range g.pending {
		more := fmt.Sprintf(`see "muster get %s %s -o yaml"`, t.Kind.Singular(), t.Name)
		switch {
		case w.created:
			more = "create it, or wait longer"
		case t.Kind == kind.Pod || t.Kind == kind.Node || t.Kind.IsWorkload():
			more = fmt.Sprintf(`see "muster describe %s %s"`, t.Kind.Singular(), t.Name)
		}
		if w.once {
			lines = append(lines, fmt.Sprintf("%s of %s/%s is not met: %s", w.forWhat, t.Kind.Singular(), t.Name, more))
		} else {
			lines = append(lines, fmt.Sprintf("timed out after %v waiting for %s of %s/%s: %s", timeout, w.forWhat, t.Kind.Singular(), t.Name, more))
		}
	}
	if g.any {
		lines = append(lines, fmt.Sprintf("timed out after %v waiting for one of the %s: create it, or wait longer", timeout, g.kind.Plural()))
	}
	slices.Sort(lines)
	return lines
}

// orderedOutput prints one line per object, in the order of the arguments. It delays a line until
// the results of all earlier objects are known. It is safe for concurrent use.
type orderedOutput struct {
	o     *command.Options
	mu    sync.Mutex
	order []object.Ref
	// lines contains the output line of each object whose result is known. The line may be empty.
	lines map[object.Ref]string
}

func (l *orderedOutput) add(t object.Ref) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.order = append(l.order, t)
}

func (l *orderedOutput) set(t object.Ref, line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[t] = line
	for len(l.order) > 0 {
		line, ok := l.lines[l.order[0]]
		if !ok {
			return
		}
		fmt.Fprint(l.o.Env.Stdout, line)
		l.order = l.order[1:]
	}
}

// flush prints all remaining lines, without waiting for the results that are still missing.
func (l *orderedOutput) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.order {
		fmt.Fprint(l.o.Env.Stdout, l.lines[t])
	}
	l.order = nil
}
