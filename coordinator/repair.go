package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
)

// RepairError means that an operator must repair the store or the data directory. Restarting does
// not help.
type RepairError struct {
	Err error
	// Hint describes the repair.
	Hint string
}

// Error implements error.
func (e *RepairError) Error() string { return e.Err.Error() + ": " + e.Hint }

// Unwrap returns the cause.
func (e *RepairError) Unwrap() error { return e.Err }

// withRestoreHint adds repair instructions to the error of a damaged store.
func withRestoreHint(err error, external bool) error {
	if external {
		return &RepairError{err,
			"restore a snapshot of this etcd, or delete the record with etcdctl if it is only a Service or a PodDisruptionBudget"}
	}
	return &RepairError{err, `restore your last snapshot with "muster snapshot restore"`}
}

// saveKey writes a newly generated encryption key to disk. It does nothing if the key was read from
// disk. A new key means that the old key file is missing, so saveKey fails if stored Secrets or
// other coordinators depend on the old key.
func saveKey(ctx context.Context, s store.Store, key *trust.SecretKey, others bool) error {
	if !key.New() {
		return nil
	}
	if _, err := os.Lstat(key.Path()); err == nil {
		return fmt.Errorf("%s was copied while this coordinator started: start it again", key.Path())
	}
	if others {
		return &RepairError{fmt.Errorf("%s is missing", key.Path()), "copy it from another coordinator; a new coordinator gets it with --join"}
	}
	secrets, _, err := s.List(ctx, store.Secrets)
	if err != nil {
		return err
	}
	if len(secrets) > 0 {
		return &RepairError{
			fmt.Errorf("%s is missing, and the store has Secrets that need it (%d)", key.Path(), len(secrets)),
			fmt.Sprintf(`copy it from a backup; if it is lost, create a new one with `+
				`"umask 077; openssl rand -hex 32 >%s" as the coordinator's user, and apply the Secrets again`, key.Path()),
		}
	}
	return key.Save()
}

// logUnreadable logs each ConfigMap and Secret whose data cannot be decoded or decrypted.
func logUnreadable(v *store.View, log *slog.Logger) {
	report := func(r *store.Record, why string) {
		if why != "" {
			log.Error("the data of an object can't be read, and pods that need it don't start: apply the object again",
				"object", r.Key.String(), "err", why)
		}
	}
	for r := range v.All(store.ConfigMaps) {
		report(r, r.Value.(*spec.ConfigMap).Unreadable())
	}
	for r := range v.All(store.Secrets) {
		report(r, r.Value.(*spec.Secret).Unreadable)
	}
}
