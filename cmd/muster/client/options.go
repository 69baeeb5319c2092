package client

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/kind"
)

// options are the environment and the flag values that most commands share.
type options struct {
	env cli.Env

	config    cli.ConfigFlags
	namespace string
	// namespaceGiven is true if the user passed -n. It is valid only after a call to options.connect.
	namespaceGiven bool
	allNamespaces  bool
	selector       string
	output         string
	timeout        time.Duration
	// printer prints in the format that -o selects. If a command has the -o flag, this field is set before the command runs.
	printer *printer
}

// configFlags adds --config and --context.
func (o *options) configFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config.File, "config", "", "client config file (default: $MUSTER_CONFIG or ~/.config/muster/config.yaml)")
	cmd.Flags().StringVar(&o.config.Context, "context", "", "context to use (default: $MUSTER_CONTEXT or the file's current context)")
}

// connectFlags adds --config, --context and --timeout. The default of --timeout is the current value of o.timeout.
func (o *options) connectFlags(cmd *cobra.Command) {
	o.configFlags(cmd)
	cmd.Flags().DurationVar(&o.timeout, "timeout", o.timeout, "maximum duration of the command; 0 limits only individual requests")
}

func (o *options) namespaceFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.namespace, "namespace", "n", "", `namespace to use (default: the context's namespace or "default")`)
}

// objectFlags adds the connection flags, -n and the shell completion for a command whose arguments are objects.
func (o *options) objectFlags(cmd *cobra.Command, complete cobra.CompletionFunc) {
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	cmd.ValidArgsFunction = complete
}

// listFlags adds -l and -A.
func (o *options) listFlags(cmd *cobra.Command) {
	o.selectorFlag(cmd)
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "include objects in all namespaces")
}

func (o *options) selectorFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.selector, "selector", "l", "", "comma-separated label selector: k=v, k!=v, k in (a,b), k notin (a,b), k, !k")
}

// outputFlag adds the -o flag, which accepts only the given formats. The value is checked before the command runs.
func (o *options) outputFlag(cmd *cobra.Command, formats ...string) {
	cmd.Flags().StringVarP(&o.output, "output", "o", "", "output format: "+strings.Join(formats, "|"))
	check := cmd.PreRunE
	cmd.PreRunE = func(c *cobra.Command, args []string) (err error) {
		name, _, _ := strings.Cut(o.output, "=")
		if name != "" && !slices.Contains(formats, name) && !slices.Contains(formats, name+"=…") {
			return cli.Usagef("-o %s: unknown format; want one of %s", o.output, strings.Join(formats, ", "))
		}
		if o.printer, err = newPrinter(o.env, o.output); err != nil || check == nil {
			return err
		}
		return check(c, args)
	}
}

func filenameFlag(cmd *cobra.Command, files *[]string) {
	cmd.Flags().StringSliceVarP(files, "filename", "f", nil, "manifest file, directory, https:// URL, or - for stdin (may be repeated)")
}

func ignoreUnsupportedFlag(cmd *cobra.Command, ignore *bool) {
	cmd.Flags().BoolVar(ignore, "ignore-unsupported", false, "only warn about Kubernetes fields that muster does not support")
}

func probeFilterFlags(cmd *cobra.Command, container, kind *string) {
	cmd.Flags().StringVarP(container, "container", "c", "", "select only the probes of this container")
	cmd.Flags().StringVar(kind, "kind", "", "select only probes of this kind: liveness, readiness or startup")
}

// checkSelection checks that objects are selected in exactly one way: by name, by -l or by --all.
func (o *options) checkSelection(verb string, objects []objectName, all bool) error {
	if all && o.selector != "" {
		return cli.Usagef("--all and -l cannot be used together")
	}
	for _, obj := range objects {
		switch {
		case obj.name == "" && o.selector == "" && !all:
			return cli.Usagef("%s %s: want a name, -l SELECTOR or --all", verb, obj.kind.Plural())
		case obj.name != "" && (o.selector != "" || all || o.allNamespaces && obj.kind.Namespaced):
			return cli.Usagef("a name cannot be used together with -l, --all or -A")
		}
	}
	return nil
}

// targets returns the objects that the user has selected by name, selector or manifest. The second result is true if an error
// about a manifest was printed.
func (o *options) targets(
	ctx context.Context, c *client, objects []objectName, files []string, ignoreMissing bool,
) (targets []objectRef, bad bool, err error) {
	if len(files) > 0 {
		return o.readNames(ctx, files, ignoreMissing)
	}
	for _, obj := range objects {
		if obj.name != "" {
			targets = append(targets, o.ref(obj.kind, obj.name))
			continue
		}
		items, err := o.list(ctx, c, obj.kind)
		if err != nil {
			return nil, false, err
		}
		if len(items) == 0 {
			if err := o.printNone(obj.kind, obj.kind.Plural()); err != nil {
				return nil, false, err
			}
		}
		for _, i := range items {
			targets = append(targets, objectRef{obj.kind, i.namespace, i.name})
		}
	}
	return targets, false, nil
}

// list returns the objects of a kind that match -n, -A and -l.
func (o *options) list(ctx context.Context, c *client, k *kind.Kind) ([]item, error) {
	q, err := o.query(k)
	if err != nil {
		return nil, err
	}
	items, _, err := c.list(ctx, k, q)
	return items, err
}

// query returns the query for the objects of a kind that match -n, -A and -l.
func (o *options) query(k *kind.Kind) (query, error) {
	q := query{Request: kind.Request{LabelSelector: o.selector}}
	if k.Namespaced && !o.allNamespaces {
		q.Namespace = o.namespace
	}
	if o.selector != "" && k.Unlabeled {
		return q, cli.Usagef("-l: %s have no labels", k.Plural())
	}
	return q, nil
}

// printNone prints a message such as "no pods in namespace …" to stderr. what names the missing objects, which are of kind k.
func (o *options) printNone(k *kind.Kind, what string) error {
	if k.Namespaced && !o.allNamespaces {
		what += fmt.Sprintf(" in namespace %q (-A shows all)", o.namespace)
	}
	_, err := fmt.Fprintln(o.env.Stderr, "no", what)
	return err
}

// ref returns a reference to an object in the selected namespace.
func (o *options) ref(k *kind.Kind, name string) objectRef {
	return objectRef{kind: k, namespace: o.namespace, name: name}
}
