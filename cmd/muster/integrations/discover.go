// Package integrations implements the commands that connect muster with other tools: discover,
// convert and operator.
// The packages in the top-level folder integrations do the work.
package integrations

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/integrations/discovery"
	"github.com/musterhq/muster/internal/telemetry"
)

// DiscoverCommand returns "muster discover".
func DiscoverCommand(env cli.Env) *cobra.Command {
	cmd := cli.Parent("discover", "Keep checks in step with Kubernetes, target lists or muster's nodes",
		cli.InGroup(cli.GroupServers, kubernetesCommand(env), fileCommand(env), httpCommand(env), nodesCommand(env))...)
	cmd.AddGroup(&cobra.Group{ID: cli.GroupServers, Title: "Sources:"})
	cmd.Long = `Read a source at each interval, create and update its checks, and delete those that are gone. This needs the role editor.
The checks have the label ` + discovery.LabelSource + `=NAME, and no others are changed. If the source fails, nothing changes.`
	return cmd
}

func kubernetesCommand(env cli.Env) *cobra.Command {
	var k discovery.Kubernetes
	cmd := &cobra.Command{
		Use: "kubernetes --name NAME", Args: cobra.NoArgs, Short: "Follow the HTTPRoutes, Ingresses or Services of Kubernetes",
		Long: `Keep a check for each HTTPRoute and Ingress. This needs only the verb list, also for Gateways and Services.
An object may have the annotations muster.dev/probe: "false", muster.dev/path and muster.dev/valid-status-codes.`,
		Example: "  muster discover kubernetes --name prod --dry-run\n  muster discover kubernetes --name prod --kinds ingress,service",
	}
	f := cmd.Flags()
	f.StringVar(&k.Kubeconfig, "kubeconfig", "", "kubeconfig `file` (default: $KUBECONFIG, ~/.kube/config or the pod's service account)")
	f.StringVar(&k.Namespace, "kube-namespace", "", "read only this namespace of Kubernetes (default: all)")
	f.StringVarP(&k.Selector, "selector", "l", "", "read only the objects that match this label selector")
	f.StringSliceVar(&k.Kinds, "kinds", nil, "any of httproute, ingress and service (default: ingress, and httproute if the cluster has it)")
	f.StringSliceVar(&k.ListenerPorts, "listener-port", nil,
		"`ports` of a Gateway's listener and of its clients, such as 8443=443 (may be repeated)")
	return withSource(env, cmd, func([]string) discovery.Source { return k })
}

func fileCommand(env cli.Env) *cobra.Command {
	return withLists(env, &cobra.Command{
		Use: "file FILE… --name NAME", Args: cobra.MinimumNArgs(1), Short: "Follow files in the format of Prometheus' file_sd",
		Long:    "Keep a check for each set of labels and handler in the files, which are JSON or YAML. A FILE may be a pattern.",
		Example: "  muster discover file 'targets/*.yml' --name sites --scheme https --template site.yaml",
	}, func(patterns []string, o discovery.ListOptions) discovery.Source {
		return discovery.Files{ListOptions: o, Patterns: patterns}
	})
}

func httpCommand(env cli.Env) *cobra.Command {
	oneURL := func(_ *cobra.Command, args []string) error {
		if len(args) != 1 {
			return errors.New("want one URL with http:// or https://")
		}
		return nil
	}
	var authorizationFile string
	cmd := &cobra.Command{
		Use: "http URL --name NAME", Args: oneURL, Short: "Follow a URL in the format of Prometheus' http_sd",
		Long:    "Keep a check for each set of labels and handler in the response. The URL may have a user and a password.",
		Example: "  muster discover http https://inventory.example.com/targets --name hosts --scheme icmp",
	}
	cmd.Flags().StringVar(&authorizationFile, "authorization-file", "",
		"`file` with the value of the header Authorization, such as \"Bearer TOKEN\"; each round reads it")
	return withLists(env, cmd, func(args []string, o discovery.ListOptions) discovery.Source {
		return discovery.HTTP{ListOptions: o, URL: args[0], AuthorizationFile: authorizationFile}
	})
}

// withLists is like withSource, for a source that reads lists of targets.
func withLists(env cli.Env, cmd *cobra.Command, source func([]string, discovery.ListOptions) discovery.Source) *cobra.Command {
	var o discovery.ListOptions
	cmd.Flags().StringVar(&o.Scheme, "scheme", "tcp", "scheme for targets without one, such as https or icmp")
	cmd.Flags().StringVar(&o.Module, "module", "",
		"take only the groups with this label "+discovery.LabelModule+" (one without it has "+discovery.DefaultModule+")")
	return withSource(env, cmd, func(args []string) discovery.Source { return source(args, o) })
}

func nodesCommand(env cli.Env) *cobra.Command {
	return withSource(env, &cobra.Command{
		Use: "nodes --name NAME", Args: cobra.NoArgs, Short: "Let muster's nodes ping each other",
		Long:    "Keep a check for each node that is no outpost. Five other nodes send it five echo requests in each attempt.",
		Example: "  muster discover nodes --name mesh",
	}, func([]string) discovery.Source { return discovery.Nodes{} })
}

// withSource completes a subcommand of "muster discover". It adds the flags that all sources of
// targets share.
// The function source gets the arguments after the flags are read.
func withSource(env cli.Env, cmd *cobra.Command, source func(args []string) discovery.Source) *cobra.Command {
	o := &command.Options{Env: env}
	cfg := discovery.Config{Cluster: o.Target}
	var dryRun cli.DryRun
	f := cmd.Flags()
	f.StringVar(&cfg.Name, "name", "", "name of the source, a DNS label; the names of its checks start with it (required)")
	f.StringVar(&cfg.TemplateFile, "template", "", "`file` with a Check without targets, whose settings and labels all checks get")
	f.StringSliceVar(&cfg.HostSuffixes, "host-suffix", nil, "probe only this `domain` and its subdomains (may be repeated)")
	f.DurationVar(&cfg.Interval, "interval", 30*time.Second, "time between two rounds")
	f.DurationVar(&cfg.PruneAfter, "prune-after", 5*time.Minute, "time for which an absent check stays, paused, before it is deleted")
	f.IntVar(&cfg.MaxChecks, "max-checks", 5000, "change nothing if the source gives more checks")
	f.BoolVar(&cfg.AllowEmpty, "allow-empty", false, "delete checks even if the source is empty")
	f.StringVar(&cfg.Heartbeat, "heartbeat", "", "`URL` that gets a GET after each good round")
	f.BoolVar(&cfg.Once, "once", false, "make one round, which deletes absent checks at once; exit with 1 if it or an object fails")
	cli.DryRunFlag(f, &dryRun, "only print the manifests of one round: client or server (both do the same), or none")
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	var logging telemetry.LogConfig
	logging.AddFlags(f)
	config.Secret(f, "heartbeat")
	settings := config.Add("discover", f)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if err := settings.Resolve(env.Environ()); err != nil {
			return cli.Usage(err)
		}
		if settings.PrintRequested() {
			return settings.Write(env.Stdout)
		}
		if cfg.Log, err = telemetry.NewLogger(env.Stderr, logging); err != nil {
			return cli.Usage(err)
		}
		cfg.Source = source(args)
		cfg.Namespace = o.Namespace
		if dryRun != cli.NoDryRun {
			cfg.DryRun = env.Stdout
		}
		err = discovery.Run(cmd.Context(), cfg)
		if errors.Is(err, discovery.ErrRejected) {
			return cli.ErrReported
		}
		return err
	}
	return cmd
}
