package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/command"
	"github.com/musterhq/muster/cmd/muster/client/object"
	"github.com/musterhq/muster/cmd/muster/client/probelint"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

type applyFlags struct {
	files                      []string
	dryRun                     string
	replace, ignoreUnsupported bool
}

func applyCommand(o *command.Options) *cobra.Command {
	var a applyFlags
	cmd := &cobra.Command{
		Use: "apply -f FILE|DIR|URL|-", Args: cobra.NoArgs, Short: "Create or update objects from manifests",
		SuggestFor: []string{"patch", "replace", "run"},
		Long: `Create or update the objects in Kubernetes manifests (YAML or JSON). For a directory, the *.yaml, *.yml and *.json
files are applied in name order. An invalid object is not stored, but the other objects are.

You can apply the output of "muster get -o yaml". The status and other server-set fields are ignored.`,
		Example: `  muster apply -f web.yaml
  muster apply -f manifests/ --dry-run=server   # validate, and show where pods would run
  muster apply -f web.yaml --replace            # recreate objects whose immutable fields changed`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runApply(cmd.Context(), o, a) },
	}
	f := cmd.Flags()
	command.FilenameFlag(cmd, &a.files)
	f.StringVar(&a.dryRun, "dry-run", "none", "none, server (validate, default and schedule without storing) or client (validate locally)")
	f.BoolVar(&a.replace, "replace", false, "delete and recreate an object if an immutable field has changed")
	command.IgnoreUnsupportedFlag(cmd, &a.ignoreUnsupported)
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}

func runApply(ctx context.Context, o *command.Options, a applyFlags) error {
	if len(a.files) == 0 {
		return cli.Usagef("-f is required: a file, a directory, or - for stdin")
	}
	if !slices.Contains([]string{"none", "server", "client"}, a.dryRun) {
		return cli.Usagef("--dry-run=%s: want none, server or client", a.dryRun)
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		objects, failed, err := o.ReadManifests(ctx, a.files, manifest.Options{IgnoreUnsupported: a.ignoreUnsupported, KeepServerFields: true})
		if err != nil {
			return err
		}
		all := objects
		for len(objects) > 0 && ctx.Err() == nil {
			n := batchSize(objects)
			apply := func(i int) outcome { return applyObject(ctx, objects[i], c, a) }
			object.InOrder(n, object.MaxConcurrentWrites, apply, func(i int, r outcome) bool {
				r.dropWarningsAbout(all, objects[i].Namespace)
				failed = printOutcome(o, &objects[i], a, r) || failed
				return ctx.Err() == nil
			})
			objects = objects[n:]
		}
		return cli.ReportedIf(failed || ctx.Err() != nil)
	})
}

// outcome is the result of applying one object.
type outcome struct {
	// done is the word that describes the result to the user: "created", "configured", "unchanged" or "replaced".
	done     string
	warnings []warning
	// node is the node on which a dry run would place a new pod, or empty.
	node string
	// generated is the name that the coordinator has made from metadata.generateName, or empty.
	generated string
	err       error
}

// warning is a warning about an object.
type warning struct {
	text string
	// detail is nil if the warning is the client's own, or if the coordinator has sent only the text.
	detail *musterv1.WarningDetail
}

// warningsOf returns the warnings in the response to a write.
func warningsOf(r kind.Response) (warnings []warning) {
	for i, text := range r.Warnings {
		warnings = append(warnings, warning{text, kind.DetailOfWarning(r.WarningDetails, i)})
	}
	return warnings
}

// dropWarningsAbout drops each warning about a missing object if the same command also applies that object, in the same namespace.
// The coordinator sends such needless warnings because it sees one object at a time. The missing object may come later in the
// manifests, or a dry run may have left it unstored.
func (r *outcome) dropWarningsAbout(objects []object.Manifest, namespace string) {
	r.warnings = slices.DeleteFunc(r.warnings, func(w warning) bool {
		missing := w.detail.GetMissingObject()
		return missing != nil && slices.ContainsFunc(objects, func(x object.Manifest) bool {
			return x.Name == missing.GetName() && x.Namespace == namespace && x.Kind.Name == missing.GetKind()
		})
	})
}

// printOutcome prints the warnings and the result for an object, and reports whether applying it failed.
func printOutcome(o *command.Options, x *object.Manifest, a applyFlags, r outcome) (failed bool) {
	x.Name = cmp.Or(x.Name, r.generated, x.Value.GetMeta().GetGenerateName())
	if printProblems(o, x, r) {
		return true
	}
	if r.done != "unchanged" {
		warnOfProbes(o, x)
	}
	switch a.dryRun {
	case "server":
		r.done += " (server dry run)"
	case "client":
		r.done += " (dry run)"
	}
	if r.node != "" {
		fmt.Fprintf(o.Env.Stderr, "%s: %s: would run on node %s\n", x.Source, x.Ref(), r.node)
	}
	fmt.Fprintf(o.Env.Stdout, "%s %s\n", x.Ref(), r.done)
	return false
}

// printProblems prints the warnings and the error of r, and reports whether there is an error.
func printProblems(o *command.Options, x *object.Manifest, r outcome) bool {
	for _, w := range r.warnings {
		if slices.Contains(o.ReceiverWarnings, w.text) {
			continue
		}
		// A warning about receivers is usually the same for all checks, so it is printed only once.
		if w.detail.GetField() == "spec.receivers" {
			o.ReceiverWarnings = append(o.ReceiverWarnings, w.text)
		}
		fmt.Fprintf(o.Env.Stderr, "%s: %s: warning: %s\n", x.Source, x.Ref(), w.text)
	}
	if r.err != nil {
		o.Report(*x, r.err)
	}
	return r.err != nil
}

// batchSize returns how many objects at the start of the list can be written concurrently. These objects have the same kind and
// different names. An object of another kind ends the batch, because that object may depend on the earlier objects.
func batchSize(objects []object.Manifest) int {
	seen := map[string]bool{}
	for i := range objects {
		name := objects[i].Namespace + "/" + objects[i].Name
		if objects[i].Kind != objects[0].Kind || seen[name] {
			return i
		}
		seen[name] = true
	}
	return len(objects)
}

// applyObject stores the object, or performs the requested dry run.
func applyObject(ctx context.Context, x object.Manifest, c *object.Client, a applyFlags) outcome {
	warnings, err := checkServerFields(ctx, x, c)
	if err != nil {
		return outcome{warnings: warnings, err: err}
	}
	var r outcome
	switch {
	case x.Name == "" && a.dryRun == "client":
		r = clientDryRunCreate(x)
	case a.dryRun == "client":
		r = clientDryRun(ctx, x, c)
	case a.dryRun == "server":
		r, _ = serverDryRun(ctx, x, c, a.replace)
		if r.err == nil && r.node == "" {
			r.node, r.err = place(ctx, x, c)
		}
	default:
		r = writeObject(ctx, x, c, a.replace)
	}
	r.warnings = append(warnings, r.warnings...)
	return r
}

// maxApplies is the maximum number of tries for a write that keeps failing with a conflict.
const maxApplies = 5

func writeObject(ctx context.Context, x object.Manifest, c *object.Client, replace bool) outcome {
	var r outcome
	for range maxApplies {
		r, _ = updateObject(ctx, x, c, false)
		if reason.Of(r.err) != "REVISION_CONFLICT" {
			break
		}
	}
	if !replace || !isImmutableError(r.err) {
		return r
	}
	if err := checkReplaceable(ctx, x, c); err != nil {
		return outcome{err: err}
	}
	t := object.Ref{Kind: x.Kind, Namespace: x.Namespace, Name: x.Name}
	uid, err := deleteOne(ctx, nil, c, deleteFlags{}, t)
	if err != nil && status.Code(err) != codes.NotFound {
		return outcome{err: err}
	}
	if err := waitForDeletion(ctx, c, t, uid); err != nil {
		return outcome{err: fmt.Errorf("it is being deleted and was not recreated (%s): apply it again once it is gone", cli.Explain(err))}
	}
	r, _ = updateObject(ctx, x, c, false)
	r.done = "replaced"
	return r
}

// checkReplaceable rejects --replace for a pod that has an owner, because the owner would create its own replacement.
func checkReplaceable(ctx context.Context, x object.Manifest, c *object.Client) error {
	if x.Kind != kind.Pod {
		return nil
	}
	r, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: x.Namespace, Name: x.Name})
	if o := r.GetPod().GetMeta().GetOwner(); err == nil && o != nil {
		return fmt.Errorf("it belongs to %s/%s, which would create another pod: change the owner instead",
			strings.ToLower(o.GetKind()), o.GetName())
	}
	return nil
}

// serverDryRun asks the coordinator to simulate a write. It returns the outcome and the object that would be stored. For a new
// pod, the outcome includes the node on which the pod would run.
func serverDryRun(ctx context.Context, x object.Manifest, c *object.Client, replace bool) (outcome, object.Item) {
	if x.Name == "" {
		return dryRunCreate(ctx, x, c)
	}
	_, err := c.Get(ctx, x.Kind, x.Namespace, x.Name)
	switch {
	case err == nil:
		r, applied := updateObject(ctx, x, c, true)
		if !replace || !isImmutableError(r.err) {
			return r, applied
		}
		if err := checkReplaceable(ctx, x, c); err != nil {
			return outcome{err: err}, applied
		}
		r, applied = dryRunCreate(ctx, x, c)
		r.done = "replaced"
		return r, applied
	case status.Code(err) == codes.NotFound:
		return dryRunCreate(ctx, x, c)
	}
	return outcome{err: err}, object.Item{}
}

// dryRunCreate asks the coordinator to simulate the creation of an object. It is used if the object does not exist yet or is
// being replaced.
func dryRunCreate(ctx context.Context, x object.Manifest, c *object.Client) (outcome, object.Item) {
	if x.Kind.FullMethod(kind.Create) == "" {
		return updateObject(ctx, x, c, true)
	}
	r, err := x.Kind.Call(ctx, c, kind.Create, kind.Request{Object: x.Value, ValidateOnly: true})
	applied := object.NewItem(x.Kind, r.Object)
	warnings := warningsOf(r)
	out := outcome{done: "created", warnings: warnings, err: err}
	if err != nil || x.Kind != kind.Pod {
		return out, applied
	}
	out.node = r.Object.(*musterv1.Pod).GetNode()
	// If no node fits the pod, the coordinator sends the reason as the last warning.
	if n := len(warnings); out.node == "" && n > 0 {
		out.err = &unschedulableError{warnings[n-1].text}
		out.warnings = warnings[:n-1]
	}
	return out, applied
}

// place returns the node that the scheduler would choose for an existing, unbound pod, or for one replica of a workload. For
// any other object, it returns "".
func place(ctx context.Context, x object.Manifest, c *object.Client) (node string, err error) {
	trial := object.Manifest{Kind: kind.Pod}
	switch w := kind.WorkloadOf(x.Value); {
	case x.Kind == kind.Pod:
		live, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: x.Namespace, Name: x.Name})
		if err != nil || live.GetPod().GetNode() != "" {
			return "", err
		}
		trial.Value = x.Value
	case w != nil:
		if n, _ := w.Replicas(); n == 0 {
			return "", nil
		}
		pods, _, err := object.ListPods(ctx, c, kind.Request{Namespace: x.Namespace, LabelSelector: object.SelectorOf(w)})
		if err != nil {
			return "", err
		}
		template := w.GetTemplate()
		meta := &musterv1.ObjectMeta{Namespace: x.Namespace, Name: "muster-dry-run", Labels: template.GetLabels()}
		// Give the dry-run pod the name of an existing replica. The scheduler then treats it as a replacement for that replica,
		// and not as an additional pod.
		for _, p := range pods {
			if p.GetMeta().GetOwner().GetName() == x.Name && p.GetNode() != "" {
				meta.Name = p.GetMeta().GetName()
			}
		}
		trial.Value = &musterv1.Pod{Meta: meta, Spec: template.GetSpec()}
		if set, ok := x.Value.(*musterv1.StatefulSet); ok {
			if trial.Value, err = withClaims(set, meta); err != nil {
				return "", err
			}
		}
	default:
		return "", nil
	}
	r, _ := dryRunCreate(ctx, trial, c)
	// Return no node for a DaemonSet, a Job or a CronJob, because a single node name would mislead the user. A DaemonSet runs on all nodes.
	// The pods of a Job or a CronJob may run much later, or may have finished already.
	if x.Kind != kind.Pod && !x.Kind.Scalable() {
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
	pod := &spec.Pod{Spec: new(set.Template().Spec)}
	pod.Spec.Volumes = set.Spec.Volumes(meta.GetName(), pod.Spec.Volumes)
	return &musterv1.Pod{Meta: meta, Spec: wire.PodToProto(pod).GetSpec()}, nil
}

// unschedulableError is the reason why a pod would stay pending.
type unschedulableError struct{ why string }

func (e *unschedulableError) Error() string {
	return fmt.Sprintf(`it would not fit on any node: %s: "muster describe nodes" shows the nodes`, e.why)
}

// updateObject creates or updates the object, and returns the stored version. If validateOnly is true, nothing is stored.
func updateObject(ctx context.Context, x object.Manifest, c *object.Client, validateOnly bool) (outcome, object.Item) {
	r, err := x.Kind.Call(ctx, c, kind.Update, kind.Request{Object: x.Value, AllowMissing: true, ValidateOnly: validateOnly})
	stored := object.NewItem(x.Kind, r.Object)
	return outcome{done: wire.Text(r.Result), warnings: warningsOf(r), generated: stored.Name, err: err}, stored
}

// clientDryRun returns the outcome that a write would have. It sends the object to the coordinator only if the object already
// exists, to find out whether it has changed.
func clientDryRun(ctx context.Context, x object.Manifest, c *object.Client) outcome {
	_, err := c.Get(ctx, x.Kind, x.Namespace, x.Name)
	switch {
	case err == nil:
		r, _ := updateObject(ctx, x, c, true)
		return r
	case status.Code(err) == codes.NotFound:
		return clientDryRunCreate(x)
	}
	return outcome{err: err}
}

// clientDryRunCreate returns the outcome that the creation of a valid object would have. It has the warnings that need no cluster.
func clientDryRunCreate(x object.Manifest) outcome {
	value, err := x.Kind.FromProto(x.Value)
	if err != nil {
		return outcome{err: err}
	}
	texts, _ := validation.SplitWarnings(x.Kind.Admit(value, manifest.AnyHost))
	return outcome{done: "created", warnings: warningsOf(kind.Response{Warnings: texts})}
}

// checkServerFields looks for fields in the manifest that only the server may set, such as metadata.uid. It returns a warning for
// each such field that differs from the live object. There are two exceptions:
//   - The output of "muster get" causes no such warnings.
//   - A different metadata.ownerReferences is an error, because users expect this field to take effect. With x.Lenient, it is a
//     warning.
func checkServerFields(ctx context.Context, x object.Manifest, c *object.Client) (warnings []warning, err error) {
	if len(x.ServerFields) == 0 || x.Name == "" {
		return nil, nil
	}
	var live any
	i, err := c.Get(ctx, x.Kind, x.Namespace, x.Name)
	switch {
	case err == nil:
		if live, err = object.GenericJSON(i.Value()); err != nil {
			return nil, err
		}
	case status.Code(err) != codes.NotFound:
		return nil, err
	}
	// A manifest with a resourceVersion was printed by "muster get". The user has not written its server-set fields, so a difference
	// needs no warning.
	exported := slices.ContainsFunc(x.ServerFields, func(f manifest.ServerField) bool { return f.Path == "metadata.resourceVersion" })
	var rejected error
	for _, claim := range x.ServerFields {
		is := manifest.Lookup(live, claim.Path)
		isRequest := claim.Path == "metadata.ownerReferences"
		switch {
		case reflect.DeepEqual(is, claim.Value):
		case isRequest && !x.Lenient:
			f := validation.FieldError{Path: claim.Path, Kind: validation.NotBuilt, Message: "leave it out"}
			rejected = errors.New(f.String())
		case isRequest:
			warnings = append(warnings, warning{text: claim.Path + ": ignored: not built yet"})
		case exported:
		case is == nil:
			warnings = append(warnings, warning{text: claim.Path + ": ignored: the server sets this field"})
		default:
			warnings = append(warnings, warning{text: claim.Path + ": ignored: the live object has a different value"})
		}
	}
	return warnings, rejected
}

// isImmutableError reports whether a write was rejected only because it changes immutable fields. It returns false if there is
// also another field error, because then recreating the object would fail too.
func isImmutableError(err error) bool {
	violations := cli.FieldViolations(err)
	for _, v := range violations {
		if v.GetReason() != validation.ReasonImmutable {
			return false
		}
	}
	return status.Code(err) == codes.InvalidArgument && len(violations) > 0
}

// maxProbeWarnings limits the lint warnings that apply prints per object.
const maxProbeWarnings = 5

// warnOfProbes prints lint warnings for an applied object. It omits the "no-liveness" warning, which most new manifests would get.
func warnOfProbes(o *command.Options, x *object.Manifest) {
	found := slices.DeleteFunc(x.Lint(), func(f probelint.Warning) bool { return f.Rule == "no-liveness" })
	for i, f := range found {
		if i == maxProbeWarnings {
			fmt.Fprintf(o.Env.Stderr, "%s: %s: warning: %d more: muster probe lint -f %s\n", x.Source, x.Ref(), len(found)-i,
				strings.SplitN(x.Source, ":document", 2)[0])
			break
		}
		fmt.Fprintf(o.Env.Stderr, "%s: %s: warning: %s\n", x.Source, x.Ref(), excerpt.OneLine(f.String()))
	}
}
