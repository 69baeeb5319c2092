package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/election/activelock"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/proc"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// minFreeBytes is the disk space that a new embedded etcd needs, with its reserve. An existing one starts from that reserve.
	minFreeBytes = 80 << 20
	// warnFreeBytes is the free disk space below which the coordinator logs a warning.
	warnFreeBytes = 512 << 20
)

func (r *run) etcdDir() string { return filepath.Join(r.dir.Path(), "etcd") }

// prepareStore loads the encryption key for Secrets. With the embedded etcd, it then checks the disk space. With an external
// etcd, it waits until this coordinator is the active one.
//
// That wait can be long, so prepareStore runs before the ports are opened. If the ports were open, clients would hang during the wait.
func (r *run) prepareStore() (err error) {
	if r.cfg.Heap != nil {
		r.cfg.Heap.BeginStartup(etcd.Size(r.etcdDir()))
	}
	if r.secretKey, err = trust.FindSecretKey(r.dir.Path()); err != nil {
		return err
	}
	r.codec = wire.Codec{Kinds: kind.Records(), Secrets: r.secretKey, Specs: &wire.SpecCache{}}
	switch exists := etcd.Size(r.etcdDir()) > 0; {
	case r.cfg.Etcd == nil && exists:
		return nil
	case r.cfg.Etcd == nil:
		return r.dir.CheckSpace(minFreeBytes)
	case exists:
		r.log.Warn("--etcd-endpoints is set, so the existing embedded store is neither used nor migrated", "dir", r.etcdDir())
	}
	telemetry.NotifySystemdWaiting("until the external etcd responds and has no other active coordinator", r.log)
	if err = r.claimExternalStore(r.starting); err != nil && r.starting.Err() != nil {
		return errInterrupted
	}
	return err
}

// claimExternalStore connects to the external etcd and waits until no other coordinator is active on it.
func (r *run) claimExternalStore(ctx context.Context) error {
	home, err := directoryIdentity(r.dir.Path(), proc.BootID())
	if err != nil {
		return err
	}
	cfg := *r.cfg.Etcd
	cfg.Codec, cfg.Log = r.codec, r.log
	if r.db, err = etcd.Connect(ctx, cfg); err != nil {
		return err
	}
	r.onExit(r.closeStore)
	if err := cmp.Or(trust.CheckFormat(ctx, r.db), checkKey(ctx, r.db, r.secretKey)); err != nil {
		return err
	}
	if used, _, err := r.db.List(ctx, store.Config); err == nil && len(used) > 0 && r.secretKey.New() {
		r.log.Warn("the encryption key for Secrets is missing: copy it from the previously active coordinator", "path", r.secretKey.Path())
	}
	r.claim, err = activelock.Wait(ctx, activelock.Config{Owner: r.id, Home: home, Name: r.cfg.Name, Now: proc.Boottime}, r.db, r.log)
	// Restart the clock that measures lease expiry. The time spent waiting must not count, because another coordinator may have
	// renewed node leases during that time.
	r.start = time.Now()
	return err
}

// openStore starts the embedded etcd, unless the coordinator uses an external etcd. Call it after opening the coordinator's
// ports, so that etcd's log output cannot hide an error about a port conflict.
func (r *run) openStore() (err error) {
	if r.claim != nil {
		r.store = r.claim.Store()
	} else {
		if r.db, err = etcd.Open(r.starting, etcd.Config{Dir: r.etcdDir(), ListFirst: true, Codec: r.codec, Log: r.log}); err != nil {
			return err
		}
		r.onExit(r.closeStore)
		r.store = r.db
	}
	// The data directory's format says nothing about a store that was copied into it, or that another coordinator has just created.
	if err := trust.CheckFormat(r.starting, r.store); err != nil {
		return err
	}
	return saveKey(r.starting, r.store, r.secretKey)
}

func (r *run) closeStore() {
	if err := r.db.Close(); err != nil {
		r.log.Warn("cannot close the store cleanly", "err", err)
	}
}

// startCache starts the cache and waits until it contains all records.
func (r *run) startCache() error {
	if r.claim != nil {
		r.spawn(r.claim.Run)
	}
	r.cache = store.NewCache(r.store, r.log)
	r.spawn(r.cache.Run)
	if !wake.Wait(r.starting, r.cache.Ready()) {
		return errInterrupted
	}
	// Old etcd versions may return stale data. Wait until the cache has all writes of earlier coordinators.
	if r.claim != nil && r.cache.Wait(r.starting, r.claim.Revision()) != nil {
		return errInterrupted
	}
	r.authority.Follow(r.cache.View)
	r.fleet = fleet.NewSharedIndex(r.cache)
	return nil
}

// checkStoredState chooses the Service CIDR and checks the configuration against the stored objects.
func (r *run) checkStoredState() error {
	v := r.cache.View()
	onLoopback := r.apiListener.Addr().(*net.TCPAddr).IP.IsLoopback()
	r.serviceCIDR = cmp.Or(r.cfg.ServiceCIDR, servicenet.ChooseCIDR(r.authority.ClusterID(), onLoopback, v))
	if err := servicenet.CheckStored(r.serviceCIDR, v); err != nil {
		return err
	}
	logUnreadable(v, r.log)
	if _, taken := fleet.LookupNode(v, r.cfg.Name); taken { // possible if the node joined before the coordinator got this name
		r.log.Warn("a node has the name of this coordinator, and gossip will confuse them: choose another --name", "name", r.cfg.Name)
	}
	return nil
}

// loadRestoreState checks whether the store was restored from a snapshot. If so, fenced pods may not be able to start until the
// node leases from before the restore have expired.
func (r *run) loadRestoreState() (err error) {
	if r.generation, err = restore.Generation(r.cache.View()); err != nil {
		return err
	}
	if r.restore, err = restore.New(r.cache.View(), r.cfg.LeaseTTL, r.now); err != nil {
		return err
	}
	if notice := r.restoreNotice(); notice != "" {
		r.log.Warn("the store was restored from a snapshot", "generation", r.generation, "waits", notice)
	}
	return nil
}

// restoreNotice returns a message that says how much longer fenced pods must wait after a restore. It returns "" if they do not
// have to wait.
func (r *run) restoreNotice() string {
	left, pending := r.restore.Pending(r.cache.View())
	if !pending {
		return ""
	}
	return fmt.Sprintf("restored from a snapshot: fenced pods that are not already running start in %v, "+
		"when all leases from before the restore have expired", left.Round(time.Second))
}

// writeSnapshot writes a consistent copy of the store to out.
func (r *run) writeSnapshot(ctx context.Context, out io.Writer) error {
	h := snapshot.Header{
		Muster: version.Version, Cluster: r.authority.ClusterID(), Generation: r.generation, Time: time.Now().UTC(), LeaseTTL: r.cfg.LeaseTTL,
	}
	var w *snapshot.Writer
	begin := func(revision int64) (err error) {
		h.Revision = revision
		w, err = snapshot.NewWriter(out, h)
		return err
	}
	if err := r.db.Copy(ctx, begin, func(raw etcd.Raw) error { return w.Add(snapshot.Record(raw)) }); err != nil {
		return err
	}
	return w.Close()
}

// watchDisk logs a warning when free space drops below warnFreeBytes, and again whenever the remaining space halves.
func watchDisk(ctx context.Context, free func() (int64, error), log *slog.Logger) error {
	limit := int64(warnFreeBytes)
	for {
		left, err := free()
		switch {
		case err != nil: // the store reports disk errors itself
		case left >= warnFreeBytes:
			limit = warnFreeBytes
		case left < limit:
			limit = left / 2
			log.Warn("the disk of the data directory is almost full: the store refuses writes soon after no space is left", "free_mib", left>>20)
		}
		if !wake.Sleep(ctx, 10*time.Second) {
			return nil
		}
	}
}

// directoryIDFile stores the random ID of a data directory.
const directoryIDFile = "directory.id"

// directoryIdentity returns a string that identifies a data directory. It combines the directory's ID, the boot ID and the
// directory's location on disk. A copy of the directory must get a different identity, because two coordinators can run on the
// original and the copy at the same time.
func directoryIdentity(dir, boot string) (string, error) {
	if boot == proc.UnknownBoot {
		return "", errors.New("cannot read the boot ID in /proc/sys/kernel/random/boot_id")
	}
	at, err := datadir.LocationOf(dir)
	if err != nil {
		return "", err
	}
	id, err := directoryID(dir)
	return fmt.Sprintf("%s %s %s", id, boot, at.Directory), err
}

// directoryID returns the ID of a data directory, and creates it on first use.
func directoryID(dir string) (string, error) {
	path := filepath.Join(dir, directoryIDFile)
	text, err := os.ReadFile(path)
	if err == nil && len(text) > 0 {
		return strings.TrimSpace(string(text)), nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read the ID of the data directory: %w", err)
	}
	id := fleet.NewUID()
	if err := os.WriteFile(path, []byte(id+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("write the ID of the data directory: %w", err)
	}
	return id, nil
}
