package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/machine/teardown"
)

// Reset stops and disables muster's units, stops the pods, and removes what they have left in the
// kernel. The data stays. It needs root.
// grace is the time between SIGTERM and SIGKILL for the processes of pods. Reset uses only the
// outputs of cfg, and Settings.
func Reset(ctx context.Context, cfg Config, grace time.Duration) error {
	if os.Geteuid() != 0 {
		return errors.New("this command needs root: run it with sudo")
	}
	wasCoordinator := systemctl(ctx, "is-enabled", unit(coordinator)) == nil
	for _, name := range []string{agent, coordinator, page, "discover@"} {
		if systemctl(ctx, "cat", unit(name)) != nil {
			continue
		}
		// "discover@" is a template unit. Disabling a template disables all its instances, but
		// stopping them needs the pattern "discover@*".
		running := unit(strings.Replace(name, "@", "@*", 1))
		// Stop the unit even if it could not be disabled.
		disableErr := systemctl(ctx, "disable", unit(name))
		stopErr := systemctl(ctx, "stop", running)
		if disableErr != nil {
			return disableErr
		}
		if stopErr != nil {
			return stopErr
		}
	}
	settings, err := cfg.unitSettings(agent, nil)
	// Removing the package runs this command. A typo in the config file must not block that, so
	// continue after an error.
	if err != nil {
		fmt.Fprintf(cfg.Stderr, "%v: assuming that the agent's data is in %s\n", err, settings["data-dir"])
	}
	if err := teardown.StopNode(ctx, settings["data-dir"], grace); err != nil {
		return err
	}
	if err := localaddr.SetHairpin(netip.Addr{}); err != nil {
		return err
	}
	fmt.Fprintln(cfg.Stdout, "muster is stopped, and its data is kept")
	if wasCoordinator {
		fmt.Fprintln(cfg.Stdout, `This machine was a coordinator. The quorum counts it until you run "muster delete coordinator", `+
			"and its data has all keys of the cluster.")
	}
	return nil
}
