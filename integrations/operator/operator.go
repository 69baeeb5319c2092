// Package operator automates the admin's routine work when muster runs on Kubernetes. "muster
// operator" keeps valid tokens and client configs in Secrets (secrets.go). It also updates and
// removes outposts, which are agents that only probe targets, when their Kubernetes Nodes change
// (outposts.go). With --failover, it runs package failover (leadership.go).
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

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// interval is the pause between two runs of the operator's loop. It must be short. When a
	// Kubernetes Node is deleted, the outpost on that Node stops. The operator must then remove the
	// outpost within 48 s, or the alert NodeLost fires.
	interval = 10 * time.Second
	// retryPause is the pause before the next try while a coordinator or a Secret is not ready.
	retryPause = 2 * time.Second
)

// Config has the settings of an operator. All fields but Clients are required.
type Config struct {
	// Name begins the names of the Secrets, and is the value of the outposts' label
	// [failover.OwnerLabel].
	Name string
	// Coordinator is the name of the coordinator in the same pod. The operator works only while
	// that one leads.
	Coordinator string
	// Server is HOST:PORT of the API, for the client configs.
	Server string
	// Clients has an entry for each client config that the operator keeps. The key is the name of
	// the client, and the value is its role, such as "viewer".
	Clients map[string]string
	// Mode says what to do about a dead Node.
	Mode plan.Mode
	// Cluster reads an admin's client config. The operator calls it for each connection, because
	// the coordinator renews that file.
	Cluster func() (clientconfig.Context, error)
	Kube    *kubeclient.Client
	Log     *slog.Logger
}

// operator has the current connection and the cached tokens.
type operator struct {
	Config
	muster *object.Client
	// created maps the name of a Secret to the latest join token that was created for it. If the
	// Secret loses the token or can't be written, the operator writes the same token again. A new
	// token for each try would soon reach the limit trust.MaxTokens.
	created map[string]string
	// tokens caches the result of the last ListTokens call.
	tokens []*musterv1.Token
	// listed is the time of the last ListTokens call.
	listed time.Time
}

// Run does the operator's work until ctx ends. It logs failures and tries again.
func Run(ctx context.Context, cfg Config) {
	op := &operator{Config: cfg, created: map[string]string{}}
	var running sync.WaitGroup
	if op.Mode != plan.Off {
		running.Go(func() { op.runFailover(ctx) })
	}
	op.run(ctx)
	running.Wait()
}

// run repeats the operator's work in a loop until ctx ends. It skips the work unless op.Coordinator
// is the leader.
func (op *operator) run(ctx context.Context) {
	var repeats telemetry.Repeats
	var pause time.Duration
	for {
		if !wake.Sleep(ctx, pause) {
			return
		}
		pause = retryPause
		err := object.WithClient(op.Cluster, func(c *object.Client) error {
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
			if op.Mode == plan.Off {
				err = errors.Join(err, failover.RemoveChecks(ctx, op.failoverConfig(c)))
			}
			return err
		})
		if err != nil && ctx.Err() == nil && repeats.Due(err.Error()) {
			op.Log.Warn("the round has failed, and will be repeated", "err", err)
		}
	}
}

func (op *operator) leads(c *musterv1.Coordinator) bool {
	return c.GetName() == op.Coordinator && c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER
}
