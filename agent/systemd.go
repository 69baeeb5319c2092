package agent

import (
	"context"
	"time"

	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// rejoinTimeout applies to an agent that has joined in an earlier run. Such an agent reports
// readiness to systemd after this time, even if it has no session yet. Without the limit, an outage
// of the coordinator would block the machine's boot.
const rejoinTimeout = 10 * time.Second

// announceTimeout limits how long a shutdown waits for a session, without which it looks like a
// loss of power. It is enough for a takeover.
const announceTimeout = 8 * time.Second

// notifySystemd reports readiness to systemd. It first waits until a coordinator has accepted a
// session, because only then does the node exist in the cluster.
func (a *Agent) notifySystemd(ctx context.Context) error {
	if a.firstStart {
		wake.Wait(ctx, a.joined)
	} else {
		wake.WaitAtMost(ctx, a.joined, rejoinTimeout)
	}
	return telemetry.NotifySystemd(ctx, &a.health, a.log)
}

// shutDownNode announces the shutdown and stops the node's pods, if the agent is being stopped
// because the machine shuts down.
// All parts must still be running. It is the equivalent of the kubelet's graceful node shutdown.
func (a *Agent) shutDownNode(ctx context.Context) {
	grace := a.cfg.ShutdownGracePeriod
	if !telemetry.SystemStopping(ctx, a.log) {
		return
	}
	telemetry.ExtendSystemdStop(grace+runner.ShutdownOverhead, "stopping pods", a.log)
	a.log.Info("the machine shuts down", "grace", grace)
	a.shuttingDown.Store(true)
	wake.Notify(a.infoChanged)
	announcing, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	if grace > 0 {
		a.nodeEvent(false, "Shutdown", "The node is shutting down and stops its pods")
		if !a.runner.Shutdown(ctx, grace) {
			a.log.Warn("some pods have not stopped in time")
		}
	}
	for {
		if up, _ := a.session.Up(); up || !wake.Sleep(announcing, 50*time.Millisecond) {
			return
		}
	}
}
