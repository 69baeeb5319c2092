package telemetry

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// The text in "systemctl status" is refreshed every statusInterval, or every unhealthyInterval while a readiness check fails.
const (
	statusInterval    = 30 * time.Second
	unhealthyInterval = time.Second
)

// NotifySystemd reports readiness to systemd. It then shows the results of h's checks in "systemctl status" until ctx is
// canceled. If notifications fail, only the first error is logged.
//
// NotifySystemd returns immediately if NOTIFY_SOCKET is unset. A server that restarts within the same process may call it again.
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

// NotifySystemdWaiting reports to systemd that the server has started and is waiting, for example as a standby coordinator. This
// prevents the unit's start timeout from expiring.
func NotifySystemdWaiting(what string, log *slog.Logger) {
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady+"\nSTATUS=waiting "+what); err != nil {
		log.Warn("systemd not notified", "err", err)
	}
}

// reportStatus sends READY=1 to systemd, and then the results of h's checks whenever they change.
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
			send("STATUS=not serving") // not STOPPING=1, because the server may restart within this process
			return
		case <-time.After(wait):
		}
	}
}
