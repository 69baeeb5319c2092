package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/probelint"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

type applyFlags struct {
	files                      []string
	dryRun                     string
	replace, ignoreUnsupported bool
}

func applyCommand(o *options) *cobra.Command {
	var a applyFlags
	cmd := &cobra.Command{
		Use: "apply -f FILE|DIR|URL|-", Args: cobra.NoArgs, Short: "Create or update objects from manifests",
		SuggestFor: []string{"edit", "patch", "replace", "run"},
		Long: `Create or update the objects in Kubernetes manifests (YAML or JSON). For a directory, the *.yaml, *.yml and *.json
files are applied in name order. An invalid object is not stored, but the other objects are.

You can apply the output of "muster get -o yaml". The status and other server-set fields are ignored.`,
		Example: `  muster apply -f web.yaml
  muster apply -f manifests/ --dry-run=server   # validate, and show where pods would run
  muster apply -f web.yaml --replace            # recreate objects whose immutable fields changed`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runApply(cmd.Context(), o, a) },
	}
	f := cmd.Flags()
	filenameFlag(cmd, &a.files)
	f.StringVar(&a.dryRun, "dry-run", "none", "none, server (validate, default and schedule without storing) or client (validate locally)")
	f.BoolVar(&a.replace, "replace", false, "delete and recreate an object if an immutable field has changed")
	ignoreUnsupportedFlag(cmd, &a.ignoreUnsupported)
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	return cmd
}

func runApply(ctx context.Context, o *options, a applyFlags) error {
	if len(a.files) == 0 {
		return cli.Usagef("-f is required: a file, a directory, or - for stdin")
	}
	if !slices.Contains([]string{"none", "server", "client"}, a.dryRun) {
		return cli.Usagef("--dry-run=%s: want none, server or client", a.dryRun)
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		objects, failed, err := o.readManifests(ctx, a.files, manifest.Options{IgnoreUnsupported: a.ignoreUnsupported, KeepServerFields: true})
		if err != nil {
			return err
		}
		for len(objects) > 0 && ctx.Err() == nil {
			n := batchSize(objects)
			inOrder(n, maxConcurrentWrites, func(i int) outcome { return objects[i].apply(ctx, c, a) }, func(i int, r outcome) bool {
				failed = o.printOutcome(&objects[i], a, r) || failed
				return ctx.Err() == nil
			})
			objects = objects[n:]
		}
		return cli.ReportedIf(failed || ctx.Err() != nil)
	})
}

// outcome is the result of applying one object.
type outcome struct {
	// done is "created", "configured", "unchanged" or "replaced".
	done     string
	warnings []string
	// node is the node on which a dry run would place a new pod, or empty.
	node string
	// generated is the name that the coordinator has made from metadata.generateName, or empty.
	generated string
	err       error
}

// printOutcome prints the warnings and the result for an object, and reports whether applying it failed.
func (o *options) printOutcome(x *object, a applyFlags, r outcome) (failed bool) {
	x.name = cmp.Or(x.name, r.generated, x.value.GetMeta().GetGenerateName())
	if o.printProblems(x, r) {
		return true
	}
	if r.done != "unchanged" {
		o.warnOfProbes(x)
	}
	switch a.dryRun {
	case "server":
		r.done += " (server dry run)"
	case "client":
		r.done += " (dry run)"
	}
	if r.node != "" {
		fmt.Fprintf(o.env.Stderr, "%s: %s: would run on node %s\n", x.source, x.ref(), r.node)
	}
	fmt.Fprintf(o.env.Stdout, "%s %s\n", x.ref(), r.done)
	return false
}

// printProblems prints the warnings and the error of r, and reports whether there is an error.
func (o *options) printProblems(x *object, r outcome) bool {
	for _, w := range r.warnings {
		fmt.Fprintf(o.env.Stderr, "%s: %s: warning: %s\n", x.source, x.ref(), w)
	}
	if r.err != nil {
		o.report(*x, r.err)
	}
	return r.err != nil
}

// maxConcurrentWrites limits the number of objects that are written in parallel. The limit is high because the store commits
// parallel writes with a single disk sync.
const maxConcurrentWrites = 256

// batchSize returns how many objects at the start of the list can be written concurrently. These objects have the same kind and
// different names. An object of another kind ends the batch, because that object may depend on the earlier objects.
func batchSize(objects []object) int {
	seen := map[string]bool{}
	for i := range objects {
		name := objects[i].namespace + "/" + objects[i].name
		if objects[i].kind != objects[0].kind || seen[name] {
			return i
		}
		seen[name] = true
	}
	return len(objects)
}

// inOrder calls do(i) concurrently for each i from 0 to n-1, with the given limit on concurrent calls. It passes each result to
// take, in ascending order of i. If take returns false, no further calls start. inOrder returns after all started calls have
// finished.
func inOrder[T any](n, limit int, do func(int) T, take func(int, T) bool) {
	results := make([]chan T, n)
	for i := range results {
		results[i] = make(chan T, 1)
	}
	var next atomic.Int64
	var working sync.WaitGroup
	defer working.Wait()
	defer next.Store(int64(n)) // start no further calls
	for range min(n, limit) {
		working.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				results[i] <- do(int(i))
			}
		})
	}
	for i := range results {
		if !take(i, <-results[i]) {
			return
		}
	}
}

// apply stores the object, or performs the requested dry run.
func (x object) apply(ctx context.Context, c *client, a applyFlags) outcome {
	warnings, err := x.checkServerFields(ctx, c)
	if err != nil {
		return outcome{warnings: warnings, err: err}
	}
	var r outcome
	switch {
	case x.name == "" && a.dryRun == "client":
		r = outcome{done: "created"}
	case a.dryRun == "client":
		r = x.clientDryRun(ctx, c)
	case a.dryRun == "server":
		if r, _ = x.serverDryRun(ctx, c, a.replace); r.err == nil && r.node == "" {
			r.node, r.err = x.place(ctx, c)
		}
	default:
		r = x.write(ctx, c, a.replace)
	}
	r.warnings = append(warnings, r.warnings...)
	return r
}

// maxApplies is the maximum number of tries for a write that keeps failing with a conflict.
const maxApplies = 5

func (x object) write(ctx context.Context, c *client, replace bool) outcome {
	var r outcome
	for range maxApplies {
		if r, _ = x.update(ctx, c, false); reason.Of(r.err) != "REVISION_CONFLICT" {
			break
		}
	}
	if !replace || !isImmutableError(r.err) {
		return r
	}
	if err := x.checkReplaceable(ctx, c); err != nil {
		return outcome{err: err}
	}
	t := objectRef{x.kind, x.namespace, x.name}
	uid, err := deleteOne(ctx, nil, c, deleteFlags{}, t)
	if err != nil && status.Code(err) != codes.NotFound {
		return outcome{err: err}
	}
	if err := waitForDeletion(ctx, c, t, uid); err != nil {
		return outcome{err: fmt.Errorf("it is being deleted and was not recreated (%s): apply it again once it is gone", cli.Explain(err))}
	}
	r, _ = x.update(ctx, c, false)
	r.done = "replaced"
	return r
}

// checkReplaceable rejects --replace for a pod that has an owner, because the owner would create its own replacement.
func (x object) checkReplaceable(ctx context.Context, c *client) error {
	if x.kind != kind.Pod {
		return nil
	}
	r, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: x.namespace, Name: x.name})
	if o := r.GetPod().GetMeta().GetOwner(); err == nil && o != nil {
		return fmt.Errorf("it belongs to %s/%s, which would create another pod: change the owner instead",
			strings.ToLower(o.GetKind()), o.GetName())
	}
	return nil
}

// serverDryRun asks the coordinator to simulate a write. It returns the outcome and the object that would be stored. For a new
// pod, the outcome includes the node on which the pod would run.
func (x object) serverDryRun(ctx context.Context, c *client, replace bool) (outcome, item) {
	if x.name == "" {
		return x.dryRunCreate(ctx, c)
	}
	_, err := c.get(ctx, x.kind, x.namespace, x.name)
	switch {
	case err == nil:
		r, applied := x.update(ctx, c, true)
		if !replace || !isImmutableError(r.err) {
			return r, applied
		}
		if err := x.checkReplaceable(ctx, c); err != nil {
			return outcome{err: err}, applied
		}
		r, applied = x.dryRunCreate(ctx, c)
		r.done = "replaced"
		return r, applied
	case status.Code(err) == codes.NotFound:
		return x.dryRunCreate(ctx, c)
	}
	return outcome{err: err}, item{}
}

// dryRunCreate asks the coordinator to simulate the creation of an object. It is used if the object does not exist yet or is
// being replaced.
func (x object) dryRunCreate(ctx context.Context, c *client) (outcome, item) {
	if x.kind.FullMethod(kind.Create) == "" {
		return x.update(ctx, c, true)
	}
	r, err := x.kind.Call(ctx, c, kind.Create, kind.Request{Object: x.value, ValidateOnly: true})
	applied, warnings := newItem(x.kind, r.Object), r.Warnings
	out := outcome{done: "created", warnings: warnings, err: err}
	if err != nil || x.kind != kind.Pod {
		return out, applied
	}
	out.node = r.Object.(*musterv1.Pod).GetNode()
	if n := len(warnings); out.node == "" && n > 0 { // the last warning explains why no node fits
		out.err, out.warnings = &unschedulableError{warnings[n-1]}, warnings[:n-1]
	}
	return out, applied
}

// place returns the node that the scheduler would choose for an existing, unbound pod, or for one replica of a workload. For
// any other object, it returns "".
func (x object) place(ctx context.Context, c *client) (node string, err error) {
	trial := object{kind: kind.Pod}
	switch w := kind.WorkloadOf(x.value); {
	case x.kind == kind.Pod:
		live, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: x.namespace, Name: x.name})
		if err != nil || live.GetPod().GetNode() != "" {
			return "", err
		}
		trial.value = x.value
	case w != nil:
		if n, _ := w.Replicas(); n == 0 {
			return "", nil
		}
		pods, _, err := listPods(ctx, c, kind.Request{Namespace: x.namespace, LabelSelector: selectorOf(w)})
		if err != nil {
			return "", err
		}
		template := w.GetTemplate()
		meta := &musterv1.ObjectMeta{Namespace: x.namespace, Name: "muster-dry-run", Labels: template.GetLabels()}
		// Give the dry-run pod the name of an existing replica. The scheduler then treats it as a replacement for that replica,
		// and not as an additional pod.
		for _, p := range pods {
			if p.GetMeta().GetOwner().GetName() == x.name && p.GetNode() != "" {
				meta.Name = p.GetMeta().GetName()
			}
		}
		trial.value = &musterv1.Pod{Meta: meta, Spec: template.GetSpec()}
		if set, ok := x.value.(*musterv1.StatefulSet); ok {
			if trial.value, err = withClaims(set, meta); err != nil {
				return "", err
			}
		}
	default:
		return "", nil
	}
	r, _ := trial.dryRunCreate(ctx, c)
	if x.kind != kind.Pod && !x.kind.Scalable() { // one node would mislead: the pods run everywhere, later, or have already run
		r.node = ""
	}
	return r.node, r.err
}

// withClaims returns a pod of a StatefulSet, with the volumes of its claim templates.
func withClaims(pb *musterv1.StatefulSet, meta *musterv1.ObjectMeta) (*musterv1.Pod, error) {
	set, err := wire.StatefulSetFromProto(pb)
	if err != nil {
		return nil, err
	}
	pod := &spec.Pod{Spec: set.Template().Spec}
	pod.Spec.Volumes = set.Spec.Volumes(meta.GetName(), pod.Spec.Volumes)
	return &musterv1.Pod{Meta: meta, Spec: wire.PodToProto(pod).GetSpec()}, nil
}

// unschedulableError is the reason why a pod would stay pending.
type unschedulableError struct{ why string }

func (e *unschedulableError) Error() string {
	return fmt.Sprintf(`it would not fit on any node: %s: "muster describe nodes" shows the nodes`, e.why)
}

// update creates or updates the object, and returns the stored version. If validateOnly is true, nothing is stored.
func (x object) update(ctx context.Context, c *client, validateOnly bool) (outcome, item) {
	r, err := x.kind.Call(ctx, c, kind.Update, kind.Request{Object: x.value, AllowMissing: true, ValidateOnly: validateOnly})
	stored := newItem(x.kind, r.Object)
	return outcome{done: wire.Text(r.Result), warnings: r.Warnings, generated: stored.name, err: err}, stored
}

// clientDryRun returns the outcome that a write would have. It sends the object to the coordinator only if the object already
// exists, to find out whether it has changed.
func (x object) clientDryRun(ctx context.Context, c *client) outcome {
	_, err := c.get(ctx, x.kind, x.namespace, x.name)
	switch {
	case err == nil:
		r, _ := x.update(ctx, c, true)
		return r
	case status.Code(err) == codes.NotFound:
		return outcome{done: "created"}
	}
	return outcome{err: err}
}

// checkServerFields checks the manifest for fields that only the server may set, such as metadata.uid. If such a field differs from
// the live object, it returns a warning. For metadata.ownerReferences it returns an error instead, unless x.lenient is set. Users
// expect this field to take effect.
func (x object) checkServerFields(ctx context.Context, c *client) (warnings []string, err error) {
	if len(x.serverFields) == 0 || x.name == "" {
		return nil, nil
	}
	var live any
	i, err := c.get(ctx, x.kind, x.namespace, x.name)
	switch {
	case err == nil:
		if live, err = genericJSON(i.value()); err != nil {
			return nil, err
		}
	case status.Code(err) != codes.NotFound:
		return nil, err
	}
	var rejected error
	for _, claim := range x.serverFields {
		is := manifest.Lookup(live, claim.Path)
		isRequest := claim.Path == "metadata.ownerReferences"
		switch {
		case reflect.DeepEqual(is, claim.Value):
		case isRequest && !x.lenient:
			f := spec.FieldError{Path: claim.Path, Kind: spec.NotBuilt, Message: "leave it out"}
			rejected = errors.New(f.String())
		case isRequest:
			warnings = append(warnings, claim.Path+": ignored: not built yet")
		case is == nil:
			warnings = append(warnings, claim.Path+": ignored: the server sets this field")
		default:
			warnings = append(warnings, claim.Path+": ignored: the live object has a different value")
		}
	}
	return warnings, rejected
}

// isImmutableError reports whether a write was rejected only because it changes immutable fields. It returns false if there is
// also another field error, because then recreating the object would fail too.
func isImmutableError(err error) bool {
	violations := cli.FieldViolations(err)
	for _, v := range violations {
		if v.GetReason() != spec.ReasonImmutable {
			return false
		}
	}
	return status.Code(err) == codes.InvalidArgument && len(violations) > 0
}

// maxProbeWarnings limits the lint warnings that apply prints per object.
const maxProbeWarnings = 5

// warnOfProbes prints lint warnings for an applied object. It omits the "no-liveness" warning, which most new manifests would get.
func (o *options) warnOfProbes(x *object) {
	found := slices.DeleteFunc(x.lint(), func(f probelint.Warning) bool { return f.Rule == "no-liveness" })
	for i, f := range found {
		if i == maxProbeWarnings {
			fmt.Fprintf(o.env.Stderr, "%s: %s: warning: %d more: muster probe lint -f %s\n", x.source, x.ref(), len(found)-i,
				strings.SplitN(x.source, ":document", 2)[0])
			break
		}
		fmt.Fprintf(o.env.Stderr, "%s: %s: warning: %s\n", x.source, x.ref(), excerpt.OneLine(f.String()))
	}
}
