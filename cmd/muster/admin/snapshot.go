package admin

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
)

func snapshotCommand(o *command.Options, restore *cobra.Command) *cobra.Command {
	return cli.Parent("snapshot", "Back up and restore the cluster's state",
		snapshotSaveCommand(o), snapshotVerifyCommand(o), restore)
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

// saveSnapshot downloads a snapshot to a temporary file, verifies it, and renames it to path. It
// replaces an existing file only if force is true.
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
