package telemetry

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// The status for systemd is refreshed every statusInterval, or every unhealthyInterval while a check fails.
const (
	statusInterval    = 30 * time.Second
	unhealthyInterval = time.Second
)

// NotifySystemd reports readiness to systemd, then keeps the text in "systemctl status" up to date until ctx is canceled. It
// returns immediately if NOTIFY_SOCKET is unset, and logs only the first failure. A server may call it again after an internal
// restart.
func NotifySystemd(ctx context.Context, h *Health, log *slog.Logger) error {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil
	}
	warned := false
	reportStatus(ctx, h, func(state string) {
		if _, err := daemon.SdNotify(false, state); err != nil && !warned {
			warned = true
			log.Warn("systemd not notified", "err", err)
		}
	})
	return nil
}

// NotifySystemdWaiting reports to systemd that the server has started and is waiting, for example as a standby coordinator.
// Without it, the start of the unit would time out.
func NotifySystemdWaiting(what string, log *slog.Logger) {
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady+"\nSTATUS=waiting "+what); err != nil {
		log.Warn("systemd not notified", "err", err)
	}
}

// reportStatus sends READY=1, and then the results of the checks whenever they change.
func reportStatus(ctx context.Context, h *Health, send func(state string)) {
	sent := ""
	for {
		wait := unhealthyInterval
		ok, lines := h.Ready(ctx)
		if ok {
			wait = statusInterval
		}
		switch status := "STATUS=serving: " + strings.Join(lines, ", "); {
		case ctx.Err() != nil:
		case sent == "":
			send(daemon.SdNotifyReady + "\n" + status)
			sent = status
		case status != sent:
			send(status)
			sent = status
		}
		select {
		case <-ctx.Done():
			send("STATUS=not serving") // do not send STOPPING=1, because systemd would then not allow an internal restart
			return
		case <-time.After(wait):
		}
	}
}
