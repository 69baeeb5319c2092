package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/agent/checks"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

// outpostRetry is the longest pause before an outpost tries again to connect to a coordinator.
const outpostRetry = 2 * time.Second

func (a *Agent) buildVoter(context.Context) error {
	files := syscall.Rlimit{Cur: 1024}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // never fails
	a.voter = checks.New(checks.Config{
		// One attempt at a target usually has up to two sockets open, and each needs a second
		// descriptor to wait. MaxInFlight is at most an eighth of the file descriptor limit, so
		// checks use at most half of the descriptors. The other half is left for the pods.
		MaxInFlight: int(min(checks.MaxInFlight, files.Cur/8)), FindRoute: a.handlers.FindRoute, Log: a.log,
		Compile: func(name spec.CheckHandler, probe *check.Probe, secrets map[string][]byte) checks.AttemptFunc {
			if a.cfg.SimulateAttempt != nil {
				return a.cfg.SimulateAttempt
			}
			return a.handlers.Compile(name, probe, secrets).Attempt
		},
	})
	if !a.cfg.NoChecks {
		a.checkHandlers = a.handlers.Supported()
	}
	return nil
}

// serveOutpost runs an agent that only probes the targets of checks. The only processes that it
// starts are monitoring plugins.
func (a *Agent) serveOutpost(ctx context.Context) (err error) {
	if a.cfg.OutpostListen != "" {
		if err := a.openTelemetry(ctx); err != nil {
			return err
		}
		// An outpost learns of no revocations, and may not have tokens reviewed. So it refuses all
		// credentials.
		refusal := errors.New("an outpost can't check credentials")
		cfg := telemetry.HTTPSConfig{
			Listener: a.listener, TLS: a.cert.serverTLS(), Open: !a.cfg.OpenHealth, OpenHealth: true,
			Verify: func(tls.ConnectionState) error { return refusal }, Bearer: func(context.Context, string) error { return refusal },
		}
		if a.https, err = telemetry.NewHTTPS(cfg, telemetry.HTTPSDeps{Metrics: a.metrics, Health: &a.health, Log: a.log}); err != nil {
			return err
		}
	}
	a.log.Info("outpost is running", "node", a.cfg.Node, "handlers", a.checkHandlers)
	if len(a.cfg.Labels) > 0 {
		a.log.Warn(`--labels is ignored on an outpost: an admin sets its labels with "muster token create --labels" or "muster label node"`)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.voter.Run(ctx) })
	g.Go(func() error { return a.cert.rotate(ctx, a.cert.dialCurrent) })
	var state atomic.Pointer[error]
	state.Store(new(errors.New("no session with a coordinator yet")))
	a.health.Check("session", func(context.Context) error { return *state.Load() })
	g.Go(func() error { return a.notifySystemd(ctx) })
	if a.https != nil {
		g.Go(func() error { return a.https.Run(ctx) })
	}
	var repeats telemetry.Repeats
	var lastErr error
	for ctx.Err() == nil {
		begun := time.Now()
		lastErr = a.voteAsOutpost(ctx, lastErr, func() {
			a.log.Info("session opened")
			state.Store(new(error))
			wake.Notify(a.joined)
		})
		state.Store(new(fmt.Errorf("no session with a coordinator: %w", lastErr)))
		if text := status.Convert(lastErr).Message(); ctx.Err() == nil && repeats.Due(text) {
			a.log.Warn("session ended", "err", text)
		}
		wake.Sleep(ctx, outpostRetry/4+rand.N(outpostRetry*3/4)-time.Since(begun))
	}
	return g.Wait()
}

// voteAsOutpost connects to a coordinator, probes the targets that the coordinator assigns, and
// streams the results back. It returns the error that has ended the stream. lastErr is the result
// of the previous call, or nil.
func (a *Agent) voteAsOutpost(ctx context.Context, lastErr error, opened func()) error {
	conn, err := a.dialCoordinator(ctx, lastErr)
	if err != nil {
		return err
	}
	defer conn.Close()
	info := &spec.NodeInfo{
		CheckHandlers: a.checkHandlers, CheckVersion: check.Version, CheckTrace: a.cfg.Checks.Trace,
		Version: version.Version, Capability: spec.OwnCapability, OS: runtime.GOOS, Arch: arch,
	}
	var following sync.WaitGroup
	defer following.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	following.Go(func() {
		if a.cert.locator.Follow(ctx, conn) {
			end(errors.New("the coordinator is silent or has no leader, and another one works"))
		}
	})
	return a.voter.Vote(ctx, conn, info, opened)
}
