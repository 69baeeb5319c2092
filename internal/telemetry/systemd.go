package telemetry

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// The checks are asked so often for systemd's status, the second while one of them fails.
const (
	statusInterval    = 30 * time.Second
	unhealthyInterval = time.Second
)

// NotifySystemd tells systemd that the server serves, and what the checks say (systemctl status shows it), until ctx ends. It
// returns then, or at once where no systemd listens (NOTIFY_SOCKET). A message that does not get through is logged once:
// nothing depends on it but the unit's start. What serves anew after an outage may tell it again.
func NotifySystemd(ctx context.Context, h *Health, log *slog.Logger) error {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil
	}
	warned := false
	reportStatus(ctx, h, func(state string) {
		if _, err := daemon.SdNotify(false, state); err != nil && !warned {
			warned = true
			log.Warn("systemd not told", "err", err)
		}
	})
	return nil
}

// NotifySystemdWaiting tells systemd that the server has started and waits for its turn, which may take for ever; what says for
// what. Without it systemd would take the unit's start for failed.
func NotifySystemdWaiting(what string, log *slog.Logger) {
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady+"\nSTATUS=waits: "+what); err != nil {
		log.Warn("systemd not told", "err", err)
	}
}

// reportStatus sends what has changed.
func reportStatus(ctx context.Context, h *Health, send func(state string)) {
	sent := ""
	for {
		wait := unhealthyInterval
		ok, lines := h.Ready(ctx)
		if ok {
			wait = statusInterval
		}
		switch status := "STATUS=serves: " + strings.Join(lines, ", "); {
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
			send("STATUS=serves no more") // not STOPPING=1, after which systemd lets nothing begin anew
			return
		case <-time.After(wait):
		}
	}
}
