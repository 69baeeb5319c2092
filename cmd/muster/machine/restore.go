package machine

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/coordinator/backup/rebuild"
)

// RestoreCommand returns "muster snapshot restore".
func RestoreCommand(env cli.Env) *cobra.Command {
	dir := ""
	opts := rebuild.Options{}
	cmd := &cobra.Command{
		Use: "restore FILE --data-dir DIR", Args: cobra.ExactArgs(1), Short: "Create a coordinator's data directory from a snapshot",
		Long: `Create a data directory with an embedded store from a snapshot. Stop all old coordinators permanently before you start
a coordinator on it. Use the old address, so that agents reconnect automatically with their certificates.

Pods that still run on the node recorded in the snapshot keep running. For fenced pods, the new coordinator must be up
before their lease expires, about 100s after a graceful stop of the old one. Other pods of the classes fenced and stay
wait 2m24s, or longer with a lease above 2m; "muster status" shows the time. Pods of the class fast start immediately.
Pods that are not in the snapshot are stopped.`,
		Example: `  muster snapshot restore latest.snapshot --data-dir /var/lib/muster/restored --secrets-key secrets.key
  muster coordinator --data-dir /var/lib/muster/restored --listen HOST:PORT   # the old address`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if dir == "" {
				return cli.Usagef("--data-dir is required: the new directory")
			}
			if opts.SecretsKey != "" && opts.WithoutSecrets {
				return cli.Usagef("--secrets-key and --without-secrets cannot be used together")
			}
			opts.Now, opts.Log = time.Now(), slog.New(slog.NewTextHandler(env.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
			s, state, err := rebuild.CreateDataDir(cmd.Context(), args[0], dir, opts)
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "%s restored from %s: %d records of revision %d, taken %s; generation %d\n", dir, args[0],
				s.Records, s.Revision, s.Time.Format(time.RFC3339), state.Generation)
			fmt.Fprintf(env.Stderr,
				"next: make sure that the old coordinator is stopped, then start one with --data-dir %s and the same --listen\n", dir)
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data directory to create; must be new or empty (required)")
	cmd.Flags().StringVar(&opts.SecretsKey, "secrets-key", "",
		"secrets.key file of the old coordinator; required if the snapshot has Secrets or settings, such as receivers")
	cmd.Flags().BoolVar(&opts.WithoutSecrets, "without-secrets", false,
		"restore without the key; the settings are lost, and Secrets are unreadable until applied again")
	return cmd
}
