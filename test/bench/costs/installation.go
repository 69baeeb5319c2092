package costs

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// installation is a coordinator and one agent of the same build, with checks of the site.
type installation struct {
	build program
	// The two hosts may be the same.
	coordinatorHost, agentHost string
	// outpost selects the agent's flag --outpost in place of --no-pods.
	outpost bool
	// page adds "muster ui" on the coordinator's host.
	page bool
	// coordinatorEnv and agentEnv have further variables of the servers.
	coordinatorEnv, agentEnv []string
	work                     workload
	// targetsPerCheck divides the targets of work into checks.
	targetsPerCheck int
}

// start starts the servers, and returns after each target is Up.
func (in *installation) start(ctx context.Context, l *lab) error {
	if err := in.startServers(ctx, l); err != nil {
		return err
	}
	if err := in.call(ctx, l, in.createChecks); err != nil {
		return err
	}
	return await(ctx, startTimeout, "the targets of "+in.agentHost, func() error { return in.call(ctx, l, in.checkAllUp) })
}

func (in *installation) startServers(ctx context.Context, l *lab) error {
	muster, err := l.install(in.coordinatorHost, in.build)
	if err != nil {
		return err
	}
	address := l.hosts.Address(in.coordinatorHost)
	err = l.start(in.coordinatorHost, in.coordinatorEnv, muster, "coordinator",
		"--data-dir", filepath.Dir(in.config(l)), "--advertise", address)
	if err != nil {
		return err
	}
	token, err := in.awaitToken(ctx, l)
	if err != nil {
		return err
	}
	if in.page {
		if err := l.start(in.coordinatorHost, nil, muster, "ui", "--config", in.config(l)); err != nil {
			return err
		}
	}
	if in.agentHost != in.coordinatorHost {
		if muster, err = l.install(in.agentHost, in.build); err != nil {
			return err
		}
	}
	mode := "--no-pods"
	if in.outpost {
		mode = "--outpost"
	}
	return l.start(in.agentHost, append([]string{trustSite}, in.agentEnv...), muster, "agent", mode, "--node", "agent",
		"--data-dir", filepath.Join(l.home(in.agentHost), "agent"), "--join", net.JoinHostPort(address, "7700"), "--token", token,
		"--check-allow", "10.0.0.0/8,127.0.0.0/8")
}

// config returns the path of the admin's client config.
func (in *installation) config(l *lab) string {
	return filepath.Join(l.home(in.coordinatorHost), "coordinator", "client.yaml")
}

func (in *installation) call(ctx context.Context, l *lab, do func(context.Context, *grpc.ClientConn) error) error {
	return l.call(ctx, in.coordinatorHost, in.config(l), do)
}

// awaitToken returns a join token for the agent, as soon as the coordinator serves.
func (in *installation) awaitToken(ctx context.Context, l *lab) (token string, err error) {
	role := musterv1.Role_ROLE_NODE
	if in.outpost {
		role = musterv1.Role_ROLE_OUTPOST
	}
	create := func(ctx context.Context, conn *grpc.ClientConn) error {
		made, err := musterv1.NewClusterServiceClient(conn).CreateToken(ctx, &musterv1.CreateTokenRequest{Role: role})
		token = made.GetToken()
		return err
	}
	err = await(ctx, startTimeout, "the coordinator on "+in.coordinatorHost, func() error { return in.call(ctx, l, create) })
	return token, err
}

func (in *installation) createChecks(ctx context.Context, conn *grpc.ClientConn) error {
	for i, targets := range slices.Collect(slices.Chunk(in.work.urls(), in.targetsPerCheck)) {
		c := &check.Check{Meta: spec.Meta{Namespace: "default", Name: fmt.Sprint("site-", i+1)}}
		c.Spec.Targets = targets
		c.Spec.Probe.Period = in.work.period
		if in.work.http2 {
			c.Spec.Probe.HTTP = &check.HTTP{Version: "2"}
		}
		_, err := musterv1.NewCheckServiceClient(conn).CreateCheck(ctx, &musterv1.CreateCheckRequest{Check: wire.CheckToProto(c, nil)})
		if err != nil {
			return fmt.Errorf("create check %s: %w", c.Name, err)
		}
	}
	return nil
}

func listTargets(ctx context.Context, conn *grpc.ClientConn) (all []*musterv1.CheckTarget, _ error) {
	for target, err := range client.List[*musterv1.CheckTarget](ctx, conn, &musterv1.ListCheckTargetsRequest{IncludeDays: true}) {
		if err != nil {
			return nil, fmt.Errorf("list the targets: %w", err)
		}
		all = append(all, target)
	}
	return all, nil
}

// checkAllUp returns an error unless all targets are Up.
func (in *installation) checkAllUp(ctx context.Context, conn *grpc.ClientConn) error {
	targets, err := listTargets(ctx, conn)
	if err != nil {
		return err
	}
	return allUp(targets, in.work.targets)
}

func allUp(targets []*musterv1.CheckTarget, want int) error {
	if len(targets) != want {
		return fmt.Errorf("the coordinator has %d targets, want %d", len(targets), want)
	}
	for _, t := range targets {
		if t.GetVerdict() != musterv1.CheckVerdict_CHECK_VERDICT_UP {
			return fmt.Errorf("%s is not Up: %s", t.GetTarget(), t.GetMessage())
		}
	}
	return nil
}

// failures returns the problems that the coordinator has recorded in a window that has just ended.
func (in *installation) failures(ctx context.Context, l *lab, window time.Duration) (problems []string, err error) {
	err = in.call(ctx, l, func(ctx context.Context, conn *grpc.ClientConn) error {
		targets, err := listTargets(ctx, conn)
		problems = targetProblems(targets, in.work.targets, int(window/in.work.period))
		return err
	})
	return problems, err
}

// targetProblems reports targets that are not Up, and failures among the given number of latest
// attempts at each target.
// The coordinator keeps at most 50 of them.
func targetProblems(targets []*musterv1.CheckTarget, want, latest int) (problems []string) {
	if err := allUp(targets, want); err != nil {
		problems = append(problems, err.Error())
	}
	failed := 0
	for _, t := range targets {
		outcomes := t.GetRecentOutcomes()
		for _, outcome := range outcomes[max(len(outcomes)-latest, 0):] {
			if outcome != musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS {
				failed++
			}
		}
	}
	if failed > 0 {
		problems = append(problems, fmt.Sprintf("failed attempts: %d", failed))
	}
	return problems
}
