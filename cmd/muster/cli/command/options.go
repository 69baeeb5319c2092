// Package command declares the flags that client commands share, and turns them into a connection
// and a selection of objects.
package command

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/wire"
)

// Options are the environment and the flag values that most commands share.
type Options struct {
	Env cli.Env

	Config    cli.ConfigFlags
	Namespace string
	// namespaceDefaulted is true if connect has set Namespace, because the user did not pass -n.
	namespaceDefaulted bool
	AllNamespaces      bool
	Selector           string
	Recursive          bool
	Output             string
	Timeout            time.Duration
	// Printer prints in the format that -o selects. If a command has the -o flag, this field is set
	// before the command runs.
	Printer *output.Printer
	// ReceiverWarnings has the warnings about alert receivers that the command has already printed.
	// Many checks usually get the same warning, and this list makes sure that each warning is
	// printed only once.
	ReceiverWarnings []string
}

// ConfigFlags adds --config and --context.
func (o *Options) ConfigFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.Config.File, "config", "", "client config file (default: $MUSTER_CONFIG or ~/.config/muster/config.yaml)")
	cmd.Flags().StringVar(&o.Config.Context, "context", "", "context to use (default: $MUSTER_CONTEXT or the file's current context)")
}

// ConnectFlags adds --config, --context and --timeout. The default of --timeout is the current
// value of o.Timeout.
func (o *Options) ConnectFlags(cmd *cobra.Command) {
	o.ConfigFlags(cmd)
	cmd.Flags().DurationVar(&o.Timeout, "timeout", o.Timeout, "maximum duration of the command; 0 limits only individual requests")
}

// NamespaceFlag adds -n.
func (o *Options) NamespaceFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.Namespace, "namespace", "n", "", `namespace to use (default: the context's namespace or "default")`)
}

// ObjectFlags adds the connection flags, -n and the shell completion for a command whose arguments
// are objects.
func (o *Options) ObjectFlags(cmd *cobra.Command, complete cobra.CompletionFunc) {
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	cmd.ValidArgsFunction = complete
}

// ListFlags adds -l and -A.
func (o *Options) ListFlags(cmd *cobra.Command) {
	o.SelectorFlag(cmd)
	cmd.Flags().BoolVarP(&o.AllNamespaces, "all-namespaces", "A", false, "include objects in all namespaces")
}

// SelectorFlag adds -l.
func (o *Options) SelectorFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.Selector, "selector", "l", "", "comma-separated label selector: k=v, k!=v, k in (a,b), k notin (a,b), k, !k")
}

// OutputFlag adds the -o flag, which accepts only the given formats. The value is checked before
// the command runs.
func (o *Options) OutputFlag(cmd *cobra.Command, formats ...string) {
	cmd.Flags().StringVarP(&o.Output, "output", "o", "", "output format: "+strings.Join(formats, "|"))
	check := cmd.PreRunE
	cmd.PreRunE = func(c *cobra.Command, args []string) (err error) {
		name, _, _ := strings.Cut(o.Output, "=")
		if name != "" && !slices.Contains(formats, name) && !slices.Contains(formats, name+"=…") {
			return cli.Usagef("-o %s: unknown format; want one of %s", o.Output, strings.Join(formats, ", "))
		}
		if o.Printer, err = output.NewPrinter(o.Env, o.Output); err != nil || check == nil {
			return err
		}
		return check(c, args)
	}
}

// FilenameFlag adds -f.
func FilenameFlag(cmd *cobra.Command, files *[]string) {
	cmd.Flags().StringSliceVarP(files, "filename", "f", nil, "manifest file, directory, https:// URL, or - for stdin (may be repeated)")
}

// IgnoreUnsupportedFlag adds --ignore-unsupported.
func IgnoreUnsupportedFlag(cmd *cobra.Command, ignore *bool) {
	cmd.Flags().BoolVar(ignore, "ignore-unsupported", false, "only warn about Kubernetes fields that muster does not support")
}

// ProbeFilterFlags adds -c and --kind.
func ProbeFilterFlags(cmd *cobra.Command, container, kind *string) {
	cmd.Flags().StringVarP(container, "container", "c", "", "select only the probes of this container")
	cmd.Flags().StringVar(kind, "kind", "", "select only probes of this kind: liveness, readiness or startup")
}

// ParseProbeKind parses --kind. An empty value matches all kinds.
func ParseProbeKind(word string) (musterv1.ProbeKind, error) {
	if k := wire.Enum[musterv1.ProbeKind](strings.ToLower(word)); k >= 0 {
		return k, nil
	}
	return 0, cli.Usagef("--kind %s: want liveness, readiness or startup", word)
}
