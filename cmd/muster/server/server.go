// Package server implements "muster coordinator" and "muster agent". It declares their flags with
// defaults and help texts, validates them, and runs the server in the foreground. The servers
// themselves are the packages coordinator and agent.
package server

import (
	"context"
	"io"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/machine/tuning"
)

// serverFlags are the settings that the agent and the coordinator share.
type serverFlags struct {
	dataDir, gossipListen, httpListen, metricsAuth string
	log                                            telemetry.LogConfig
}

func (s *serverFlags) add(f *pflag.FlagSet, http, gossip string) {
	f.StringVar(&s.dataDir, "data-dir", "", "directory for the server's state (required)")
	f.StringVar(&s.gossipListen, "gossip-listen", gossip, "HOST:PORT for gossip (TCP and UDP); port 0 picks a free port")
	f.StringVar(&s.httpListen, "http-listen", http, "HOST:PORT for metrics and health checks (HTTPS); port 0 picks a free port")
	f.StringVar(&s.metricsAuth, "metrics-auth", "required",
		"whether metrics and health checks need a client certificate or token: required, except-health or none")
	s.log.AddFlags(f)
}

// check validates the flags that the agent and the coordinator share.
func (s *serverFlags) check() error {
	switch {
	case s.dataDir == "":
		return cli.Usagef("--data-dir is required")
	case !slices.Contains([]string{"required", "except-health", "none"}, s.metricsAuth):
		return cli.Usagef("--metrics-auth %s: want required, except-health or none", s.metricsAuth)
	}
	return cli.Usage(telemetry.CheckExport())
}

// setRun sets cmd.RunE. The command reads its settings from the flags, the environment and the
// config file. It then validates the shared settings and runs the callback. With --print-config, it
// only prints the settings. Declare all flags before calling setRun.
func (s *serverFlags) setRun(cmd *cobra.Command, env cli.Env, run func(context.Context, *slog.Logger) error) {
	settings := config.Add(cmd.Name(), cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		// This may execute the program again. Do it before the config file is read, because that
		// file may be a pipe.
		tuning.RaiseTimerSlack(env.Getenv, env.Exec)
		if err := settings.Resolve(env.Environ()); err != nil {
			return cli.Usage(err)
		}
		if settings.PrintRequested() {
			return settings.Write(env.Stdout)
		}
		if err := s.check(); err != nil {
			return err
		}
		log, err := telemetry.NewLogger(env.Stderr, s.log)
		if err != nil {
			return cli.Usage(err)
		}
		return run(cmd.Context(), log)
	}
}

// checkUnstarted validates the shared flags of a server that does not start. It returns a logger
// without output.
func (s *serverFlags) checkUnstarted() (*slog.Logger, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	return telemetry.NewLogger(io.Discard, s.log)
}
