package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apply"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/probelint"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

type applyFlags struct {
	inputFlags
	dryRun  cli.DryRun
	replace bool
}

func applyCommand(o *command.Options) *cobra.Command {
	var a applyFlags
	cmd := &cobra.Command{
		Use: "apply -f FILE|DIR|URL|-", Args: a.parseArgs, Short: "Create or update objects from manifests",
		SuggestFor: []string{"patch", "replace", "run"},
		Long: `Create or update the objects in Kubernetes manifests (YAML or JSON). For a directory, the *.yaml, *.yml and *.json
files are applied in name order. An object that is invalid or given twice is not stored, but the other objects are.
Labels and annotations that others have set are kept.

--prune then deletes the objects that an earlier apply has written with labels that match -l, and that the manifests
no longer have. It only names a claim, a StatefulSet, a bare pod, an object in use, or an object in a namespace that
the manifests lack. It deletes nothing if a file is invalid or empty, a write has failed, or a subdirectory with
manifests was skipped.

You can apply the output of "muster get -o yaml". The status and other server-set fields are ignored.`,
		Example: `  muster apply -f web.yaml
  muster apply -f manifests/ --dry-run=server   # validate, and show where pods would run
  muster apply -f web.yaml --replace            # recreate objects whose immutable fields changed
  muster apply -R -f manifests/ --prune -l team=shop`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runApply(cmd.Context(), o, a) },
	}
	f := cmd.Flags()
	a.declare(cmd, o)
	cli.DryRunFlag(f, &a.dryRun, "store nothing: client (validate locally), server (also default and schedule) or none")
	f.BoolVar(&a.replace, "replace", false, "delete and recreate an object if an immutable field has changed")
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}

// parseArgs refuses arguments, except for the value in "--dry-run server". Scripts from the time
// when the flag needed a value write that.
func (a *applyFlags) parseArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 1 && a.dryRun == cli.ClientDryRun && a.dryRun.Set(args[0]) == nil {
		return nil
	}
	return cobra.NoArgs(cmd, args)
}

func runApply(ctx context.Context, o *command.Options, a applyFlags) error {
	selector, err := a.validate()
	if err != nil {
		return err
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		in, err := a.read(ctx, o, selector)
		if err != nil {
			return err
		}
		failed := false
		objects := in.Objects
		obsolete := newObsoleteFilter(ctx, c, a.dryRun != cli.NoDryRun)
		// Only --replace waits, and so starts a watch.
		watches := object.NewWatches(ctx, c)
		defer watches.Close()
		for _, x := range objects {
			watches.Include(object.Ref{Kind: x.Kind, Namespace: x.Namespace, Name: x.Name}, nil)
		}
		for len(objects) > 0 && ctx.Err() == nil {
			n := batchSize(objects)
			apply := func(i int) outcome { return applyObject(ctx, objects[i], c, a, obsolete, watches) }
			command.WriteAll(ctx, o.Env.Stderr, n, apply, func(i int, r outcome) {
				r.dropWarningsAbout(in.Objects, objects[i].Namespace)
				failed = printOutcome(o, &objects[i], a, r) || failed
			})
			objects = objects[n:]
		}
		failed = failed || ctx.Err() != nil
		if !a.prune {
			return cli.ReportedIf(failed || in.Invalid)
		}
		plan, err := planPruning(ctx, o, c, in, failed)
		if err != nil {
			return err
		}
		return prune(ctx, o, c, in, plan, a.dryRun)
	})
}

// outcome is the result of applying one object.
type outcome struct {
	// done is the word that describes the result to the user: "created", "configured", "unchanged",
	// "replaced" or "deleted".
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
	// detail is nil if the warning is the client's own, or if the coordinator has sent only the
	// text.
	detail *musterv1.WarningDetail
}

// warningsOf returns the warnings in the response to a write.
func warningsOf(r kind.Response) (warnings []warning) {
	for i, text := range r.Warnings {
		warnings = append(warnings, warning{text, kind.DetailOfWarning(r.WarningDetails, i)})
	}
	return warnings
}

// dropWarningsAbout drops each warning about a missing object if the same command also applies that
// object, in the same namespace.
// The coordinator sends such needless warnings because it sees one object at a time. The missing
// object may come later in the manifests, or a dry run may have left it unstored.
func (r *outcome) dropWarningsAbout(objects []object.Manifest, namespace string) {
	r.warnings = slices.DeleteFunc(r.warnings, func(w warning) bool {
		missing := w.detail.GetMissingObject()
		return missing != nil && slices.ContainsFunc(objects, func(x object.Manifest) bool {
			return x.Name == missing.GetName() && x.Namespace == namespace && x.Kind.Name == missing.GetKind()
		})
	})
}

// printOutcome prints the warnings and the result for an object, and reports whether applying it
// failed.
func printOutcome(o *command.Options, x *object.Manifest, a applyFlags, r outcome) (failed bool) {
	x.Name = cmp.Or(x.Name, r.generated, x.Value.GetMeta().GetGenerateName())
	if printProblems(o, x, r) {
		return true
	}
	if r.done != "unchanged" {
		warnOfProbes(o, x)
	}
	r.done += a.dryRun.Suffix()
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

// batchSize returns how many objects at the start of the list can be written concurrently. These
// objects have the same kind. An object of another kind ends the batch, because that object may
// depend on the earlier objects.
func batchSize(objects []object.Manifest) int {
	for i := range objects {
		if objects[i].Kind != objects[0].Kind {
			return i
		}
	}
	return len(objects)
}

// maxApplies is the maximum number of tries for a write that keeps losing against other writers.
const maxApplies = 10

// applyObject stores the object, or performs the requested dry run. If another client writes the
// object between the read and the write, applyObject starts again.
func applyObject(
	ctx context.Context, x object.Manifest, c *object.Client, a applyFlags, obsolete obsoleteFilter, watches *object.Watches,
) outcome {
	for try := 1; ; try++ {
		r := applyOnce(ctx, x, c, a, obsolete, watches)
		lostRace := slices.Contains([]string{"REVISION_CONFLICT", "ALREADY_EXISTS", reason.NotFound}, reason.Of(r.err))
		if !lostRace || try == maxApplies || !wake.Sleep(ctx, rand.N(time.Duration(try)*20*time.Millisecond)) {
			return r
		}
	}
}

func applyOnce(
	ctx context.Context, x object.Manifest, c *object.Client, a applyFlags, obsolete obsoleteFilter, watches *object.Watches,
) outcome {
	live, err := readLive(ctx, x, c)
	if err != nil {
		return outcome{err: err}
	}
	warnings, err := checkServerFields(x, live)
	if err != nil {
		return outcome{warnings: warnings, err: err}
	}
	r := obsolete.run(ctx, x, live, func() outcome { return writeOrDryRun(ctx, x, live, c, a, watches) })
	r.warnings = append(warnings, r.warnings...)
	return r
}

func writeOrDryRun(
	ctx context.Context, x object.Manifest, live kind.Message, c *object.Client, a applyFlags, watches *object.Watches,
) (r outcome) {
	switch {
	case a.dryRun == cli.ClientDryRun && live == nil:
		r = clientDryRunCreate(x)
	case a.dryRun == cli.ClientDryRun:
		// Only the coordinator can say whether the object would change.
		r, _ = updateObject(ctx, x, live, c, true)
	case a.dryRun == cli.ServerDryRun:
		r, _ = serverDryRun(ctx, x, live, c, a.replace)
		if r.err == nil && r.node == "" {
			r.node, r.err = place(ctx, x, c)
		}
	default:
		r = writeObject(ctx, x, live, c, a.replace, watches)
	}
	return r
}

// readLive returns the object in the cluster that a manifest names, or nil if there is none.
func readLive(ctx context.Context, x object.Manifest, c *object.Client) (kind.Message, error) {
	// An object without a name gets one from metadata.generateName, so it is always new.
	if x.Name == "" {
		return nil, nil
	}
	req := kind.Request{Namespace: x.Namespace, Name: x.Name}
	live, err := x.Kind.Call(ctx, c, kind.Get, req)
	if status.Code(err) == codes.NotFound {
		return nil, nil
	}
	if err != nil || x.Kind != kind.Endpoints {
		return live.Object, err
	}
	// Endpoints that the coordinator computes may show the metadata of their Service. That
	// metadata must not get into the write.
	service, err := kind.Service.Call(ctx, c, kind.Get, req)
	if status.Code(err) == codes.NotFound {
		return live.Object, nil
	}
	if err != nil {
		return nil, err
	}
	if meta := live.Object.GetMeta(); meta.GetUid() == service.Object.GetMeta().GetUid() {
		meta.Labels = nil
		meta.Annotations = nil
		meta.Revision = 0
	}
	return live.Object, nil
}

func writeObject(
	ctx context.Context, x object.Manifest, live kind.Message, c *object.Client, replace bool, watches *object.Watches,
) outcome {
	r, _ := updateObject(ctx, x, live, c, false)
	if !replace || !isImmutableError(r.err) {
		return r
	}
	if err := checkReplaceable(x.Kind, live); err != nil {
		return outcome{err: err}
	}
	deleted := deleteOne(ctx, c, deleteFlags{}, object.Ref{Kind: x.Kind, Namespace: x.Namespace, Name: x.Name})
	if deleted.err != nil && status.Code(deleted.err) != codes.NotFound {
		return outcome{err: deleted.err}
	}
	if err := watches.UntilGone(x.Kind, deleted.meta); err != nil {
		return outcome{err: fmt.Errorf("it is being deleted and was not recreated (%s): apply it again once it is gone", apicall.Explain(err))}
	}
	r, _ = sendUpdate(ctx, x.Kind, c, createRequest(x, live.GetMeta()))
	r.done = "replaced"
	return r
}

// checkReplaceable rejects --replace for a pod that has an owner, because the owner would create
// its own replacement.
func checkReplaceable(k *kind.Kind, live kind.Message) error {
	if o := live.GetMeta().GetOwner(); k == kind.Pod && o != nil {
		return fmt.Errorf("it belongs to %s/%s, which would create another pod: change the owner instead",
			strings.ToLower(o.GetKind()), o.GetName())
	}
	return nil
}

// serverDryRun asks the coordinator to simulate a write. It returns the outcome and the object that
// would be stored. For a new pod, the outcome includes the node on which the pod would run.
func serverDryRun(ctx context.Context, x object.Manifest, live kind.Message, c *object.Client, replace bool) (outcome, kind.Message) {
	if live == nil {
		return dryRunCreate(ctx, x, nil, c)
	}
	r, stored := updateObject(ctx, x, live, c, true)
	if !replace || !isImmutableError(r.err) {
		return r, stored
	}
	if err := checkReplaceable(x.Kind, live); err != nil {
		return outcome{err: err}, nil
	}
	r, stored = dryRunCreate(ctx, x, live.GetMeta(), c)
	r.done = "replaced"
	return r, stored
}

// dryRunCreate asks the coordinator to simulate the creation of an object. old is the metadata of
// the object that it replaces, or nil.
func dryRunCreate(ctx context.Context, x object.Manifest, old *musterv1.ObjectMeta, c *object.Client) (outcome, kind.Message) {
	req := kind.Request{Object: apply.Create(x.Kind, x.Value, old), AllowMissing: true, ValidateOnly: true}
	if x.Kind.FullMethod(kind.Create) == "" {
		return sendUpdate(ctx, x.Kind, c, req)
	}
	r, err := x.Kind.Call(ctx, c, kind.Create, req)
	warnings := warningsOf(r)
	out := outcome{done: "created", warnings: warnings, err: err}
	if err != nil || x.Kind != kind.Pod {
		return out, r.Object
	}
	out.node = r.Object.(*musterv1.Pod).GetNode()
	// If no node fits the pod, the coordinator sends the reason as the last warning.
	if n := len(warnings); out.node == "" && n > 0 {
		out.err = &unschedulableError{warnings[n-1].text}
		out.warnings = warnings[:n-1]
	}
	return out, r.Object
}

// place returns the node that the scheduler would choose for an existing, unbound pod, or for one
// replica of a workload. For any other object, it returns "".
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
		// Give the dry-run pod the name of an existing replica. The scheduler then treats it as a
		// replacement for that replica, and not as an additional pod.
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
	r, _ := dryRunCreate(ctx, trial, nil, c)
	// Return no node for a DaemonSet, a Job or a CronJob, because a single node name would mislead
	// the user. A DaemonSet runs on all nodes.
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

// updateObject creates the object if live is nil, and otherwise updates it. It returns the stored
// version. The write fails if the cluster no longer has the state live. If validateOnly is true,
// nothing is stored.
func updateObject(ctx context.Context, x object.Manifest, live kind.Message, c *object.Client, validateOnly bool) (outcome, kind.Message) {
	if live == nil {
		req := createRequest(x, nil)
		req.ValidateOnly = validateOnly
		return sendUpdate(ctx, x.Kind, c, req)
	}
	// With AllowMissing, the coordinator would keep some annotations, such as a pause, although
	// they have left the manifest. Only Endpoints need the option, because computed Endpoints are
	// not stored.
	req := kind.Request{Object: apply.Update(x.Kind, x.Value, live), AllowMissing: x.Kind == kind.Endpoints, ValidateOnly: validateOnly}
	if !validateOnly {
		req.Object.GetMeta().Revision = live.GetMeta().GetRevision()
	}
	r, stored := sendUpdate(ctx, x.Kind, c, req)
	if r.done == "configured" && differOnlyInMark(x.Kind, live, stored) {
		r.done = "unchanged"
	}
	return r, stored
}

// createRequest returns a request of the method Update that creates the object. It fails with a
// conflict if the object exists. old is the metadata of the object that it replaces, or nil.
func createRequest(x object.Manifest, old *musterv1.ObjectMeta) kind.Request {
	value := apply.Create(x.Kind, x.Value, old)
	// Every stored object is newer than the store's first revision.
	value.GetMeta().Revision = 1
	return kind.Request{Object: value, AllowMissing: true}
}

func sendUpdate(ctx context.Context, k *kind.Kind, c *object.Client, req kind.Request) (outcome, kind.Message) {
	r, err := k.Call(ctx, c, kind.Update, req)
	if err != nil {
		return outcome{err: err}, nil
	}
	return outcome{done: wire.Text(r.Result), warnings: warningsOf(r), generated: r.Object.GetMeta().GetName()}, r.Object
}

// differOnlyInMark reports whether two versions of an object have different marks, and are
// otherwise the same for the user.
func differOnlyInMark(k *kind.Kind, a, b kind.Message) bool {
	if a.GetMeta().GetAnnotations()[spec.AnnotationApplied] == b.GetMeta().GetAnnotations()[spec.AnnotationApplied] {
		return false
	}
	before, beforeErr := comparedFields(k, a)
	after, afterErr := comparedFields(k, b)
	return beforeErr == nil && afterErr == nil && reflect.DeepEqual(before, after)
}

// clientDryRunCreate returns the outcome that the creation of a valid object would have. It has the
// warnings that need no cluster.
func clientDryRunCreate(x object.Manifest) outcome {
	value, err := x.Kind.FromProto(x.Value)
	if err != nil {
		return outcome{err: err}
	}
	texts, _ := validation.SplitWarnings(x.Kind.Admit(value, manifest.AnyHost))
	return outcome{done: "created", warnings: warningsOf(kind.Response{Warnings: texts})}
}

// checkServerFields looks for fields in the manifest that only the server may set, such as
// metadata.uid. It returns a warning for each such field that differs from the live object. There
// are two exceptions:
//   - The output of "muster get" causes no such warnings.
//   - A different metadata.ownerReferences is an error, because users expect this field to take
//     effect. With x.Lenient, it is a warning.
func checkServerFields(x object.Manifest, live kind.Message) (warnings []warning, err error) {
	if len(x.ServerFields) == 0 || x.Name == "" {
		return nil, nil
	}
	var liveFields any
	if live != nil {
		if liveFields, err = object.GenericJSON(object.JSONValue(x.Kind, live)); err != nil {
			return nil, err
		}
	}
	// A manifest with a resourceVersion was printed by "muster get". The user has not written its
	// server-set fields, so a difference needs no warning.
	exported := slices.ContainsFunc(x.ServerFields, func(f manifest.ServerField) bool { return f.Path == "metadata.resourceVersion" })
	var rejected error
	for _, claim := range x.ServerFields {
		is := manifest.Lookup(liveFields, claim.Path)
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

// isImmutableError reports whether a write was rejected only because it changes immutable fields.
// It returns false if there is also another field error, because then recreating the object would
// fail too.
func isImmutableError(err error) bool {
	violations := apicall.FieldViolations(err)
	for _, v := range violations {
		if v.GetReason() != validation.ReasonImmutable {
			return false
		}
	}
	return status.Code(err) == codes.InvalidArgument && len(violations) > 0
}

// maxProbeWarnings limits the lint warnings that apply prints per object.
const maxProbeWarnings = 5

// warnOfProbes prints lint warnings for an applied object. It omits the "no-liveness" warning,
// which most new manifests would get.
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
