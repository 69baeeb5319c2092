package integrations

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/operator"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/telemetry"
)

// OperatorCommand returns "muster operator".
func OperatorCommand(env cli.Env) *cobra.Command {
	var logConfig telemetry.LogConfig
	o := &command.Options{Env: env}
	cfg := operator.Config{Cluster: o.Target}
	cmd := &cobra.Command{
		Use: "operator --name NAME --coordinator NAME --server HOST:PORT", Args: cobra.NoArgs,
		Short: "Manage the credentials, outposts and failover on Kubernetes",
		Long: `Keep join tokens in the Secrets NAME-coordinator and NAME-outpost of Kubernetes, and a client config in NAME-CLIENT.
Give outposts the zone of their Node, and remove those whose Node was deleted.
With --failover, probe each kubelet, and take traffic and pods off dead Nodes.
The Helm chart runs this command in each coordinator's pod, with an admin's client config.`,
		Example: "  muster operator --name muster --coordinator muster-0 --server muster:7700 --clients page=viewer",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cfg.Log, err = telemetry.NewLogger(env.Stderr, logConfig); err != nil {
				return cli.Usage(err)
			}
			if cfg.Name == "" || cfg.Coordinator == "" || cfg.Server == "" {
				return cli.Usagef("--name, --coordinator and --server are required")
			}
			if !slices.Contains([]plan.Mode{plan.Off, plan.Report, plan.Traffic, plan.Replace}, cfg.Mode) {
				return cli.Usagef("--failover %s: want off, report, traffic or replace", cfg.Mode)
			}
			if cfg.Kube, err = kubeclient.New(""); err != nil {
				return err
			}
			operator.Run(cmd.Context(), cfg)
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Name, "name", "", "beginning of the Secrets' names, and value of the outposts' label "+failover.OwnerLabel)
	f.StringVar(&cfg.Coordinator, "coordinator", "", "work only while this coordinator leads")
	f.StringVar(&cfg.Server, "server", "", "HOST:PORT of the API, for the client configs")
	f.StringToStringVar(&cfg.Clients, "clients", nil, "client configs to keep, as CLIENT=ROLE")
	f.StringVar((*string)(&cfg.Mode), "failover", string(plan.Off), "what to do about a dead Node: off, report, traffic or replace")
	o.ConfigFlags(cmd)
	logConfig.AddFlags(f)
	return cmd
}
