// Package operator automates the admin's routine work when muster runs on Kubernetes. "muster operator" keeps valid tokens and client
// configs in Secrets (secrets.go). It also updates and removes outposts, which are agents that only probe targets, when their Kubernetes
// Nodes change (outposts.go). With --failover, it runs package failover (leadership.go).
//
// start.go decides whether a starting coordinator creates a cluster or joins one.
package operator

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kube"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// interval is the pause between two runs of the operator's loop. It must be short. When a Kubernetes Node is deleted, the outpost on that
	// Node stops. The operator must then remove the outpost within 48 s, or the alert NodeLost fires.
	interval = 10 * time.Second
	// retryPause is the pause before the next try while a coordinator or a Secret is not ready.
	retryPause = 2 * time.Second
)

// operator has the flags, the API clients and the cached tokens of "muster operator".
type operator struct {
	name, coordinator, server string
	// clients is the value of --clients. The operator keeps one client config for each entry. The key is the name of the client, and the
	// value is the client's role, such as "viewer".
	clients map[string]string
	// mode is the value of --failover.
	mode plan.Mode

	kube   *kube.Client
	muster *object.Client
	log    *slog.Logger
	// created maps the name of a Secret to the latest join token that was created for it. If the Secret loses the token or can't be written,
	// the operator writes the same token again. A new token for each try would soon reach the limit trust.MaxTokens.
	created map[string]string
	// tokens caches the result of the last ListTokens call.
	tokens []*musterv1.Token
	// listed is the time of the last ListTokens call.
	listed time.Time
}

// Command returns "muster operator".
func Command(env cli.Env) *cobra.Command {
	op := operator{created: map[string]string{}}
	var logConfig telemetry.LogConfig
	o := &command.Options{Env: env}
	cmd := &cobra.Command{
		Use: "operator --name NAME --coordinator NAME --server HOST:PORT", Args: cobra.NoArgs,
		Short: "Manage the credentials, outposts and failover on Kubernetes",
		Long: `Keep join tokens in the Secrets NAME-coordinator and NAME-outpost of Kubernetes, and a client config in NAME-CLIENT.
Give outposts the zone of their Node, and remove those whose Node was deleted.
With --failover, probe each kubelet, and take traffic and pods off dead Nodes.
The Helm chart runs this command in each coordinator's pod, with an admin's client config.`,
		Example: "  muster operator --name muster --coordinator muster-0 --server muster:7700 --clients page=viewer",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if op.log, err = telemetry.NewLogger(env.Stderr, logConfig); err != nil {
				return cli.Usage(err)
			}
			if op.name == "" || op.coordinator == "" || op.server == "" {
				return cli.Usagef("--name, --coordinator and --server are required")
			}
			if !slices.Contains([]plan.Mode{plan.Off, plan.Report, plan.Traffic, plan.Replace}, op.mode) {
				return cli.Usagef("--failover %s: want off, report, traffic or replace", op.mode)
			}
			if op.kube, err = kube.New(""); err != nil {
				return err
			}
			var running sync.WaitGroup
			if op.mode != plan.Off {
				running.Go(func() { op.runFailover(cmd.Context(), o) })
			}
			op.run(cmd.Context(), o)
			running.Wait()
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&op.name, "name", "", "beginning of the Secrets' names, and value of the outposts' label "+failover.OwnerLabel)
	f.StringVar(&op.coordinator, "coordinator", "", "work only while this coordinator leads")
	f.StringVar(&op.server, "server", "", "HOST:PORT of the API, for the client configs")
	f.StringToStringVar(&op.clients, "clients", nil, "client configs to keep, as CLIENT=ROLE")
	f.StringVar((*string)(&op.mode), "failover", string(plan.Off), "what to do about a dead Node: off, report, traffic or replace")
	o.ConfigFlags(cmd)
	logConfig.AddFlags(f)
	return cmd
}

// run repeats the operator's work in a loop until ctx ends. It skips the work unless op.coordinator is the leader. Each iteration reads the
// client config again, because the coordinator renews that file.
func (op *operator) run(ctx context.Context, o *command.Options) {
	var repeats telemetry.Repeats
	var pause time.Duration
	for {
		if !wake.Sleep(ctx, pause) {
			return
		}
		pause = retryPause
		err := o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
			list, err := c.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
			if err != nil {
				return err
			}
			pause = interval
			if !slices.ContainsFunc(list.GetCoordinators(), op.leads) {
				return nil
			}
			op.muster = c
			err = errors.Join(op.renewSecrets(ctx), op.followNodes(ctx))
			if op.mode == plan.Off {
				err = errors.Join(err, failover.RemoveChecks(ctx, op.failoverConfig(c)))
			}
			return err
		})
		if err != nil && ctx.Err() == nil && repeats.Due(err.Error()) {
			op.log.Warn("the round has failed, and will be repeated", "err", err)
		}
	}
}

func (op *operator) leads(c *musterv1.Coordinator) bool {
	return c.GetName() == op.coordinator && c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER
}
