package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apply"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// envDiff names the environment variable with which users can replace the built-in diff by another
// command.
const envDiff = "MUSTER_EXTERNAL_DIFF"

// Exit statuses of "muster diff", as in kubectl.
const (
	exitDiffers    = 1
	exitDiffFailed = 2
)

func diffCommand(o *command.Options) *cobra.Command {
	var d applyFlags
	cmd := &cobra.Command{
		Use: "diff -f FILE|DIR|URL|-", Short: "Show what apply would change",
		Long: `Compare the live objects with the result of applying the manifests.
The exit status is 0 without differences, 1 with differences, and greater than 1 after an error.
With --prune, the differences include the objects that "muster apply --prune" would delete.

The values of Secrets are never shown. For a viewer or a responder, the command compares in the client, and skips all Secrets.

Set MUSTER_EXTERNAL_DIFF to use another diff command. The value is split at spaces. The command gets the directories
of the live and the applied objects as arguments, and determines the exit status.`,
		Example: `  muster diff -f web.yaml
  muster diff -R -f manifests/ --prune -l team=shop
  MUSTER_EXTERNAL_DIFF='git diff --no-index' muster diff -f manifests/`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			selector, err := d.validate()
			if err != nil {
				return err
			}
			err = runDiff(cmd.Context(), o, d, selector)
			if _, isExit := errors.AsType[cli.ExitCode](err); err == nil || isExit {
				return err
			}
			if !errors.Is(err, cli.ErrReported) {
				fmt.Fprintln(o.Env.Stderr, apicall.Explain(err))
			}
			return cli.ExitCode(exitDiffFailed)
		},
	}
	f := cmd.Flags()
	d.declare(cmd, o)
	f.BoolVar(&d.replace, "replace", false, "if an immutable field has changed, show what apply --replace would do")
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}

// comparison contains the YAML of an object before and after "muster apply". For a new object, the
// field "live" is empty. For a pruned object, the field "applied" is empty.
type comparison struct {
	// name has the form KIND.NAMESPACE.NAME, or KIND.NAME for a cluster-wide object.
	name          string
	live, applied []byte
}

func runDiff(ctx context.Context, o *command.Options, d applyFlags, selector spec.Selector) error {
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		in, err := d.read(ctx, o, selector)
		if err != nil {
			return err
		}
		objects := in.Objects
		if c.IsBelowEditor() {
			objects = skipSecrets(o, objects)
		}
		failed := false
		obsolete := newObsoleteFilter(ctx, c, true)
		all := make([]comparison, len(objects))
		object.InOrder(len(objects), object.MaxConcurrentWrites, func(i int) outcome {
			return compare(ctx, objects[i], c, d.replace, obsolete, &all[i])
		}, func(i int, r outcome) bool {
			r.dropWarningsAbout(objects, objects[i].Namespace)
			failed = printProblems(o, &objects[i], r) || failed
			return ctx.Err() == nil
		})
		if ctx.Err() != nil {
			return cli.ErrReported
		}
		if d.prune {
			deletions, err := comparePruned(ctx, o, c, in, failed)
			if err != nil {
				fmt.Fprintln(o.Env.Stderr, err)
				failed = true
			}
			all = append(all, deletions...)
		}
		failed = failed || in.Invalid
		err = showDiff(ctx, o, all)
		_, differs := errors.AsType[cli.ExitCode](err)
		diffWasShown := err == nil || differs
		if failed && diffWasShown {
			return cli.ErrReported
		}
		return err
	})
}

// skipSecrets returns the objects without the Secrets, which only an editor can read. It prints a
// warning for each Secret.
func skipSecrets(o *command.Options, objects []object.Manifest) (others []object.Manifest) {
	for _, x := range objects {
		if x.Kind == kind.Secret {
			fmt.Fprintf(o.Env.Stderr, "%s: %s: warning: skipped, because reading Secrets needs the role editor\n", x.Source, x.Ref())
		} else {
			others = append(others, x)
		}
	}
	return others
}

// compare fetches the live object and performs a dry run. It stores both versions of the object in
// *out.
func compare(ctx context.Context, x object.Manifest, c *object.Client, replace bool, obsolete obsoleteFilter, out *comparison) outcome {
	live, err := readLive(ctx, x, c)
	if err != nil {
		return outcome{err: err}
	}
	warnings, err := checkServerFields(x, live)
	if err != nil {
		return outcome{warnings: warnings, err: err}
	}
	var stored kind.Message
	r := obsolete.run(ctx, x, live, func() (r outcome) {
		r, stored = dryRunForDiff(ctx, x, live, c, replace)
		return r
	})
	r.warnings = append(warnings, r.warnings...)
	if r.err == nil && r.done != "unchanged" {
		*out, r.err = newComparison(object.Ref{Kind: x.Kind, Namespace: x.Namespace, Name: x.Name}, live, stored)
	}
	return r
}

// dryRunForDiff performs the dry run that the user's role allows. It returns the object that would
// be stored.
func dryRunForDiff(
	ctx context.Context, x object.Manifest, live kind.Message, c *object.Client, replace bool,
) (r outcome, stored kind.Message) {
	if c.IsBelowEditor() {
		r, stored = localDryRun(x, live, replace)
	} else {
		r, stored = serverDryRun(ctx, x, live, c, replace)
	}
	if _, pending := errors.AsType[*unschedulableError](r.err); pending {
		// This is not an error for diff, because "muster apply" stores a pod even if it fits on no
		// node.
		r.err = nil
	}
	// If nothing would change, the coordinator's warnings describe the live object. diff reports
	// only differences, so it drops them.
	if r.done == "unchanged" {
		r.warnings = nil
	}
	return r, stored
}

// comparePruned returns a comparison for each object that --prune would delete, and prints which
// history would be lost. See planPruning for writeFailed.
func comparePruned(ctx context.Context, o *command.Options, c *object.Client, in input, writeFailed bool) (all []comparison, err error) {
	plan, err := planPruning(ctx, o, c, in, writeFailed)
	if err != nil {
		return nil, err
	}
	namesNamespace := len(in.namespaces()) > 1
	for _, x := range slices.Concat(plan.Delete...) {
		meta := x.Value.GetMeta()
		deletion, err := newComparison(object.Ref{Kind: x.Kind, Namespace: meta.GetNamespace(), Name: meta.GetName()}, x.Value, nil)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", x.Ref(), err)
		}
		warnOfLostHistory(o, titleOf(x, namesNamespace), x)
		all = append(all, deletion)
	}
	return all, nil
}

// newComparison converts two versions of an object to YAML. A version is nil if the object does not
// exist at that time.
func newComparison(ref object.Ref, live, stored kind.Message) (comparison, error) {
	before, beforeErr := comparedFields(ref.Kind, live)
	after, afterErr := comparedFields(ref.Kind, stored)
	if err := cmp.Or(beforeErr, afterErr); err != nil {
		return comparison{}, err
	}
	if ref.Kind == kind.Secret {
		mask(before, after)
	}
	out := comparison{name: ref.Kind.Name + "." + strings.TrimPrefix(ref.Namespace+"."+ref.Name, ".")}
	if before != nil {
		out.live, beforeErr = output.YAML(before)
	}
	if after != nil {
		out.applied, afterErr = output.YAML(after)
	}
	return out, cmp.Or(beforeErr, afterErr)
}

// comparedFields returns an object as generic JSON, without the mark of apply and the fields that
// the server sets. It returns nil for nil.
func comparedFields(k *kind.Kind, m kind.Message) (any, error) {
	if m == nil {
		return nil, nil
	}
	return object.UserFields(object.JSONValue(k, apply.WithoutMark(m)))
}

// kubectlRecord is the annotation in which kubectl keeps a whole manifest. For a Secret, that
// includes the values.
const kubectlRecord = "kubectl.kubernetes.io/last-applied-configuration"

// mask replaces the values in two versions of a Secret with asterisks. It marks the values that
// differ, so that they still appear in the diff.
func mask(before, after any) {
	was, _ := manifest.Lookup(before, "data").(map[string]any)
	is, _ := manifest.Lookup(after, "data").(map[string]any)
	keys := slices.AppendSeq(slices.Collect(maps.Keys(was)), maps.Keys(is))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		maskValue(was, is, key)
	}
	was, _ = manifest.Lookup(before, "metadata.annotations").(map[string]any)
	is, _ = manifest.Lookup(after, "metadata.annotations").(map[string]any)
	maskValue(was, is, kubectlRecord)
}

func maskValue(was, is map[string]any, key string) {
	old, existed := was[key]
	current, exists := is[key]
	if existed && exists && old != current {
		was[key] = "*** (before)"
		is[key] = "*** (after)"
		return
	}
	if existed {
		was[key] = "***"
	}
	if exists {
		is[key] = "***"
	}
}

// showDiff prints the differences and returns the exit code exitDiffers if there are any.
func showDiff(ctx context.Context, o *command.Options, all []comparison) error {
	if program := strings.Fields(o.Env.Getenv(envDiff)); len(program) > 0 {
		return externalDiff(ctx, o, program, all)
	}
	differs := false
	for _, x := range all {
		text := diff.Diff("live/"+x.name, x.live, "applied/"+x.name, x.applied)
		if len(text) == 0 {
			continue
		}
		differs = true
		if _, err := o.Env.Stdout.Write(text); err != nil {
			return err
		}
	}
	if differs {
		return cli.ExitCode(exitDiffers)
	}
	return nil
}

// externalDiff writes the changed objects to two temporary directories and runs the user's diff
// program on them.
func externalDiff(ctx context.Context, o *command.Options, program []string, all []comparison) error {
	dir, err := os.MkdirTemp("", "muster-diff-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	live, applied := filepath.Join(dir, "live"), filepath.Join(dir, "applied")
	if err := errors.Join(os.Mkdir(live, 0o700), os.Mkdir(applied, 0o700)); err != nil {
		return err
	}
	for _, x := range all {
		if string(x.live) == string(x.applied) {
			continue
		}
		for at, text := range map[string][]byte{live: x.live, applied: x.applied} {
			if text == nil {
				continue
			}
			if err := os.WriteFile(filepath.Join(at, x.name), text, 0o600); err != nil {
				return err
			}
		}
	}
	cmd := exec.CommandContext(ctx, program[0], append(program[1:], live, applied)...)
	cmd.Stdout, cmd.Stderr, cmd.Env = o.Env.Stdout, o.Env.Stderr, o.Env.Environ()
	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return cli.ExitCode(exit.ExitCode())
	}
	if err != nil {
		return fmt.Errorf("%s=%q: %w: name a program that compares two directories", envDiff, program[0], err)
	}
	return nil
}
