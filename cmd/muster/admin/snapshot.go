package admin

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/coordinator/backup/rebuild"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
)

func snapshotCommand(o *command.Options) *cobra.Command {
	return cli.Parent("snapshot", "Back up and restore the cluster's state",
		snapshotSaveCommand(o), snapshotVerifyCommand(o), snapshotRestoreCommand(o))
}

func snapshotSaveCommand(o *command.Options) *cobra.Command {
	force := false
	cmd := &cobra.Command{
		Use: "save FILE", Args: cobra.ExactArgs(1), Short: "Save the cluster's state to a file",
		Long: `Save a consistent snapshot of all objects, bindings, tokens and the cluster's CA while the cluster keeps running.
This needs the admin role and works with an embedded or external etcd. The file appears only after it is verified.

Protect the file (mode 0600): it contains the CA key, which can issue certificates that the cluster trusts.
Secrets are encrypted with the coordinator's DIR/secrets.key, which you must back up separately.`,
		Example: `  muster snapshot save muster-$(date +%F).snapshot
  muster snapshot save --force latest.snapshot`,
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			s, err := saveSnapshot(ctx, c, args[0], force)
			if err != nil {
				return err
			}
			fmt.Fprintf(o.Env.Stdout, "%s saved: %d records of revision %d\n", args[0], s.Records, s.Revision)
			return nil
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "overwrite the file if it exists")
	o.ConnectFlags(cmd)
	return cmd
}

// saveSnapshot downloads a snapshot to a temporary file, verifies it, and renames it to path. It replaces an existing file only
// if force is true.
func saveSnapshot(ctx context.Context, c *object.Client, path string, force bool) (s *snapshot.Summary, err error) {
	exists := fmt.Errorf("%s exists: choose another name, or pass --force to replace it", path)
	if info, err := os.Lstat(path); err == nil {
		if !info.Mode().IsRegular() {
			return nil, fmt.Errorf("%s is not a regular file: choose another name", path)
		}
		if !force {
			return nil, exists
		}
	}
	s, err = snapshot.Save(path, force, func(out io.Writer) error { return receiveSnapshot(ctx, c, out) })
	if errors.Is(err, os.ErrExist) {
		return nil, exists
	}
	return s, err
}

func receiveSnapshot(ctx context.Context, c *object.Client, out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Cluster.SaveSnapshot(ctx, &musterv1.SaveSnapshotRequest{})
	if err != nil {
		return err
	}
	return object.CopyData(out, stream)
}

func snapshotVerifyCommand(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify FILE", Args: cobra.ExactArgs(1), Short: "Verify a snapshot and show a summary",
		Long: `Verify the checksum of a snapshot and show a summary, without a cluster. The exit status is 1 if the file is damaged
or incomplete. The checksum is not a signature, so it does not detect deliberate tampering.`,
		Example: "  muster snapshot verify muster-2026-11-27.snapshot\n  muster snapshot verify latest.snapshot -o json",
		RunE: func(_ *cobra.Command, args []string) error {
			s, err := snapshot.Read(args[0], nil)
			if err != nil {
				return err
			}
			if o.Printer.Format != "table" {
				return o.Printer.Value(snapshotValue(s))
			}
			return printSnapshot(o.Env.Stdout, s)
		},
	}
	o.OutputFlag(cmd, "json", "yaml", "jsonpath=…")
	return cmd
}

func snapshotRestoreCommand(o *command.Options) *cobra.Command {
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
			opts.Now, opts.Log = time.Now(), slog.New(slog.NewTextHandler(o.Env.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
			s, state, err := rebuild.CreateDataDir(cmd.Context(), args[0], dir, opts)
			if err != nil {
				return err
			}
			fmt.Fprintf(o.Env.Stdout, "%s restored from %s: %d records of revision %d, taken %s; generation %d\n", dir, args[0],
				s.Records, s.Revision, s.Time.Format(time.RFC3339), state.Generation)
			fmt.Fprintf(o.Env.Stderr,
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

func snapshotValue(s *snapshot.Summary) any {
	return map[string]any{
		"format": s.Format, "muster": s.Muster, "cluster": s.Cluster, "generation": s.Generation, "revision": s.Revision,
		"time": s.Time.Format(time.RFC3339Nano), "records": s.Records, "bytes": s.Bytes, "kinds": s.Families,
		"sha256": hex.EncodeToString(s.SHA256[:]),
	}
}

func printSnapshot(out io.Writer, s *snapshot.Summary) error {
	rows := [][2]string{
		{"snapshot", fmt.Sprintf("intact, format %d, written by muster %s", s.Format, s.Muster)},
		{"time", s.Time.Format(time.RFC3339)},
		{"cluster", fmt.Sprintf("%s, generation %d", s.Cluster, s.Generation)},
		{"revision", fmt.Sprint(s.Revision)},
		{"records", fmt.Sprintf("%d, %d bytes", s.Records, s.Bytes)},
		{"sha256", hex.EncodeToString(s.SHA256[:])},
	}
	for _, f := range slices.Sorted(maps.Keys(s.Families)) {
		rows = append(rows, [2]string{"  " + f, fmt.Sprint(s.Families[f])})
	}
	return output.Fields(out, 20, rows)
}
