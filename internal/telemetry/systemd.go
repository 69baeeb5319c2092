package telemetry

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/musterhq/muster/internal/wake"
)

// The text in "systemctl status" is refreshed every statusInterval, or every unhealthyInterval
// while a readiness check fails.
const (
	statusInterval    = 30 * time.Second
	unhealthyInterval = time.Second
)

const (
	// exitTime is the time that systemd gives a server to exit. It equals TimeoutStopSec in
	// muster's unit files.
	exitTime = 20 * time.Second
	// systemctlTimeout limits a query to systemd. It must be shorter than exitTime.
	systemctlTimeout = 10 * time.Second
)

// NotifySystemd reports readiness to systemd. It then shows the results of h's checks in "systemctl
// status" until ctx is canceled. If notifications fail, only the first error is logged.
//
// NotifySystemd returns immediately if NOTIFY_SOCKET is unset. A server that restarts within the
// same process may call it again.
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

// NotifySystemdWaiting reports to systemd that the server has started, but is waiting for
// something. For example, a coordinator may wait for the other coordinators. Without this report,
// systemd's start timeout could expire during the wait.
// The parameter "what" completes the status text "waiting ...".
func NotifySystemdWaiting(what string, log *slog.Logger) {
	notify(daemon.SdNotifyReady+"\nSTATUS=waiting "+what, log)
}

// NotJoined begins the status text of NotifySystemdNotJoined.
const NotJoined = "not joined: "

// NotifySystemdNotJoined reports why the server has not joined its cluster. "systemctl status" and
// "muster join" show the text, also after the server has exited. All users of the machine can read
// it.
func NotifySystemdNotJoined(why string, log *slog.Logger) {
	notify("STATUS="+NotJoined+strings.ReplaceAll(why, "\n", " "), log)
}

// ExtendSystemdStop extends systemd's timeout for stopping the server. The server gets the duration
// d to finish its work, plus exitTime to exit. The parameter work describes that work for
// "systemctl status".
func ExtendSystemdStop(d time.Duration, work string, log *slog.Logger) {
	notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\nSTATUS=%s", (d+exitTime).Microseconds(), work), log)
}

func notify(state string, log *slog.Logger) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("systemd not notified", "err", err)
	}
}

// SystemStopping reports whether this process is a service of systemd, and the machine is shutting
// down.
func SystemStopping(ctx context.Context, log *slog.Logger) bool {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, systemctlTimeout)
	defer cancel()
	// systemctl exits with an error whenever the system's state is not "running". So err does not
	// show whether the query has failed. Check for empty output instead.
	state, err := exec.CommandContext(ctx, "systemctl", "is-system-running").Output()
	if len(state) == 0 {
		log.Warn("cannot ask systemd whether the machine shuts down", "err", err)
	}
	return string(state) == "stopping\n"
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
		if !wake.Sleep(ctx, wait) {
			// Don't send STOPPING=1, because the server may restart within this process.
			send("STATUS=not serving")
			return
		}
	}
}
