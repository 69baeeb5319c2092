// Package rebuild creates a coordinator's data directory from a snapshot, for "muster snapshot
// restore". Package restore has the rules for the coordinator that starts on this directory. The
// packages are separate, so that those rules don't depend on etcd's server.
package rebuild

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// Errors returned by CreateDataDir.
var (
	ErrNotEmpty = errors.New("is not empty: choose a new directory")
	// ErrSecretsKey means that the snapshot contains Secrets or settings, and no matching key was
	// provided.
	ErrSecretsKey = errors.New("the snapshot contains Secrets or settings, but not their encryption key")
)

// Options configures CreateDataDir.
type Options struct {
	// SecretsKey is the optional path of the encryption key for Secrets and settings.
	SecretsKey string
	// WithoutSecrets allows the restore to proceed although Secrets and settings cannot be
	// decrypted.
	WithoutSecrets bool
	Now            time.Time
	Log            *slog.Logger
}

// CreateDataDir creates a coordinator's data directory from a snapshot file. If dir already exists,
// it must be empty. The directory is built under a temporary name and then renamed atomically.
func CreateDataDir(ctx context.Context, file, dir string, o Options) (*snapshot.Summary, *restore.State, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, nil, err
	}
	switch entries, err := os.ReadDir(dir); {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, nil, fmt.Errorf("data directory: %w", err)
	case len(entries) > 0:
		return nil, nil, fmt.Errorf("data directory %s %w", dir, ErrNotEmpty)
	}
	// Find the longest lease that a node may still have. It is at least ShutdownTTL, because a
	// coordinator that shuts down gracefully extends all leases to that value. The old coordinator
	// may have done so after the snapshot was taken.
	longest := fence.ShutdownTTL
	sum, err := snapshot.Read(file, func(r snapshot.Record) error {
		if r.Family() == string(store.NodeLeases) {
			l, err := leaseOf(&r)
			if err != nil {
				return err
			}
			longest = max(longest, l.TTL)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	state := &restore.State{
		Generation: restore.BaseRevision(sum.Revision, sum.Time, o.Now), Snapshot: sum.Revision, Time: sum.Time, RestoreTime: o.Now,
		Longest: max(longest, sum.LeaseTTL), Pending: true, Unreported: true,
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return nil, nil, err
	}
	tmp, err := os.MkdirTemp(filepath.Dir(dir), "."+filepath.Base(dir)+".restoring-") // created with mode 0700
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(tmp) // no effect after a successful rename
	if err := build(ctx, file, tmp, state, o); err != nil {
		return nil, nil, err
	}
	err = os.Rename(tmp, dir)
	if errors.Is(err, os.ErrExist) {
		return nil, nil, fmt.Errorf("data directory %s %w", dir, ErrNotEmpty) // another process created it concurrently
	}
	if err != nil {
		return nil, nil, fmt.Errorf("data directory: %w", err)
	}
	return sum, state, atomicfile.SyncParent(dir)
}

func build(ctx context.Context, file, dir string, state *restore.State, o Options) error {
	mark, err := datadir.Lock(dir, datadir.Coordinator, "")
	if err != nil {
		return err
	}
	defer mark.Close()
	if err := mark.CheckSpace(minFreeBytes); err != nil {
		return err
	}
	// The modification time of this file tells the coordinator when the cluster last ran. Set it to
	// the time of the snapshot, because the restored store has no results of checks after that
	// time.
	alive := filepath.Join(dir, datadir.AliveFile)
	if err := errors.Join(os.WriteFile(alive, nil, 0o600), os.Chtimes(alive, state.Time, state.Time)); err != nil {
		return err
	}
	codec := wire.Codec{Kinds: kind.Records()}
	if o.SecretsKey != "" {
		text, err := os.ReadFile(o.SecretsKey)
		if err != nil {
			return fmt.Errorf("--secrets-key: %w", err)
		}
		if err := atomicfile.WriteDurable(filepath.Join(dir, trust.SecretKeyFile), text, 0o600); err != nil {
			return err
		}
	}
	// LoadSecretKey generates a new key if none was provided.
	key, err := trust.LoadSecretKey(dir)
	if err != nil && o.SecretsKey == "" {
		return err
	}
	if err != nil {
		return fmt.Errorf("--secrets-key %s is not a valid key: want 64 hex digits", o.SecretsKey)
	}
	codec.Secrets = key
	value := store.EncodeJSON(state)
	data, err := codec.Encode(value)
	if err != nil {
		return err
	}
	return etcd.Fill(ctx, filepath.Join(dir, "etcd"), state.Generation, o.Log, func(put func(etcd.Raw) error) error {
		mine := etcd.Raw{Key: restore.Key.String(), Value: data, Revision: state.Generation, Created: state.Generation, Version: 1}
		if err := put(mine); err != nil {
			return err
		}
		_, err := snapshot.Read(file, func(r snapshot.Record) error {
			keep, err := restoreRecord(&r, codec, state, o)
			if err != nil || !keep {
				return err
			}
			return put(etcd.Raw(r))
		})
		return err
	})
}

// minFreeBytes is the disk space that etcd needs for one WAL segment and some data.
const minFreeBytes = 80 << 20

// restoreRecord checks that a record can be decoded, adjusts it for the restored store, and reports
// whether to keep it.
func restoreRecord(r *snapshot.Record, codec wire.Codec, state *restore.State, o Options) (keep bool, err error) {
	family := store.Family(r.Family())
	value, err := codec.Decode(string(family), r.Value)
	switch {
	case err == nil:
	case family == store.ConfigMaps, family == store.Secrets:
		return true, nil // not fatal: the coordinator logs the unreadable object at start-up
	case family != store.Events:
		return false, fmt.Errorf("record %s of the snapshot is %w: %w", r.Key, store.ErrDamaged, err)
	}
	switch family {
	case store.Events, store.Leader:
		// Events depend on etcd leases, which are not restored. The old leader no longer exists.
		return false, nil
	case store.Config:
		if r.Key == trust.SettingsKey.String() {
			return true, checkSettings(value.(*spec.Blob), codec.Secrets, o)
		}
		if key := (store.Key{Family: family, Name: path.Base(r.Key)}); key.IsDeparture() {
			return false, nil // a new pod may have got the dead address after the snapshot
		}
		// Drop the list of the old coordinators, and the state of any earlier restore.
		return r.Key != restore.Key.String() && r.Key != "config/coordinators", nil
	case store.Secrets:
		if s := value.(*spec.Secret); s.Unreadable != "" && !o.WithoutSecrets {
			return false, fmt.Errorf("%w: pass --secrets-key OLD-DATA-DIR/%s, or pass --without-secrets and apply the Secrets again (%s: %s)",
				ErrSecretsKey, trust.SecretKeyFile, r.Key, s.Unreadable)
		}
	case store.PodStatuses:
		if r.Value, err = codec.Encode(restore.MarkUnreported(value.(*spec.ReportedStatus), o.Now)); err != nil {
			return false, err
		}
	case store.NodeLeases:
		// A lease that is closed in the snapshot may have been opened again afterwards, so the node
		// may still run its pods. To be safe, restore every lease as open, with the longest
		// possible TTL.
		l := *value.(*spec.NodeLease)
		l.State = spec.LeaseOpen
		l.TTL = state.Longest
		l.Remaining = 0
		l.Quarantined = false
		if r.Value, err = codec.Encode(&l); err != nil {
			return false, err
		}
		r.Revision = state.Generation
		r.Version++
	}
	return true, nil
}

// checkSettings fails if the snapshot has settings that the key can't decrypt, unless the user
// accepts their loss. The restored coordinator would replace them with its own flags, and might
// then have no receivers for its alerts.
func checkSettings(record *spec.Blob, key wire.Sealer, o Options) error {
	_, onlyDefaults, err := trust.OpenSettings(record.Data, key)
	switch {
	case err == nil || onlyDefaults:
		return nil
	case o.WithoutSecrets:
		o.Log.Warn("the cluster's settings are not restored: pass the receivers and the other flags to the coordinator again")
		return nil
	}
	return fmt.Errorf("%w: pass --secrets-key OLD-DATA-DIR/%s, or pass --without-secrets and set the receivers and other flags again (%s: %w)",
		ErrSecretsKey, trust.SecretKeyFile, trust.SettingsKey, err)
}

func leaseOf(r *snapshot.Record) (*spec.NodeLease, error) {
	v, err := wire.Codec{}.Decode(r.Family(), r.Value)
	if err != nil {
		return nil, fmt.Errorf("record %s of the snapshot: %w", r.Key, err)
	}
	return v.(*spec.NodeLease), nil
}
