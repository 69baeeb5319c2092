package client

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wire"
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

// parseProbeKind parses --kind. An empty value matches all kinds.
func parseProbeKind(word string) (musterv1.ProbeKind, error) {
	if k := wire.Enum[musterv1.ProbeKind](strings.ToLower(word)); k >= 0 {
		return k, nil
	}
	return 0, cli.Usagef("--kind %s: want liveness, readiness or startup", word)
}
