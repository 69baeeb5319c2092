package coordinator

import (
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
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// minFreeBytes is the disk space that a new embedded etcd needs, including the space that the
	// data directory keeps in reserve. An existing store may start with less, because it can use
	// that reserve.
	minFreeBytes = 80 << 20
	// warnFreeBytes is the free disk space below which the coordinator logs a warning.
	warnFreeBytes = 512 << 20
)

func (r *run) etcdDir() string { return r.path("etcd") }

// HasCluster reports whether a coordinator's data directory belongs to a cluster. It looks for two
// signs:
//   - The embedded store. Directly after a restore, the directory contains nothing else.
//   - The client config, which a coordinator writes when it begins to serve. With an external etcd,
//     this is the only sign.
//
// Key files are no sign, because a failed join leaves them behind too.
func HasCluster(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, clientFile))
	return err == nil || etcd.HasLog(filepath.Join(dir, "etcd"))
}

// joinAndOpenStore opens the store, after a join if that is needed. Call it after opening the
// coordinator's ports, so that etcd's log output cannot hide an error about a port conflict.
func (r *run) joinAndOpenStore() error {
	if r.cfg.Heap != nil {
		r.cfg.Heap.BeginStartup(etcd.Size(r.etcdDir()))
	}
	join, err := r.mustJoin()
	if err != nil {
		return err
	}
	if join || r.cfg.Etcd != nil || r.known.several() {
		telemetry.NotifySystemdWaiting("for the other coordinators or the external etcd", r.log)
		defer refuseConnections(r.apiListener)()
	}
	if join {
		// Start to watch for a leader only after the join, so that a long wait for the join does
		// not raise the alert NoLeader.
		defer r.watchLeader()
		r.isJoining = true
		return r.join(r.starting)
	}
	r.watchLeader()
	return r.openStore(r.starting, nil)
}

// refuseConnections closes each new connection at once, until the caller calls stop. Without it, a
// peer that connects would wait until the store has opened. Two members that join etcd at the same
// time would then wait for each other for several seconds.
func refuseConnections(l *net.TCPListener) (stop func()) {
	var refusing sync.WaitGroup
	refusing.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			conn.Close()
		}
	})
	return func() {
		_ = l.SetDeadline(time.Now()) // both calls fail only if the listener is closed
		refusing.Wait()
		_ = l.SetDeadline(time.Time{})
	}
}

// openStore connects to the external etcd, or starts the embedded one. If this coordinator is
// joining a cluster, the parameter join has the addresses of all members. Otherwise join is nil.
func (r *run) openStore(ctx context.Context, join []string) (err error) {
	var codec etcd.Codec = wire.Codec{Kinds: kind.Records(), Secrets: r.secretKey, Specs: &wire.SpecCache{}}
	codec = tolerantCodec{codec, &r.hasOthers}
	r.hasOthers.Store(r.known.several())
	if r.cfg.Etcd == nil && r.known.Etcd != nil {
		r.cfg.Etcd = &etcd.ClientConfig{Endpoints: r.known.Etcd}
	}
	exists := etcd.Size(r.etcdDir()) > 0
	if r.cfg.Etcd != nil {
		if exists {
			r.log.Warn("--etcd-endpoints is set, so the existing embedded store is neither used nor migrated", "dir", r.etcdDir())
		}
		cfg := *r.cfg.Etcd
		cfg.Codec, cfg.Log = codec, r.log
		r.db, err = etcd.Connect(ctx, cfg)
	} else if err = r.dir.CheckSpace(minFreeBytes); err == nil || exists {
		members := &etcd.Peers{
			Identity: r.path(identityFile), CA: r.path(caFile), ServerName: identity.PeerServerName,
			Several: r.known.several(), Join: join, Address: r.addresses.Listen,
		}
		r.db, err = etcd.Open(ctx, etcd.Config{Dir: r.etcdDir(), ListFirst: true, Peers: members, Codec: codec, Log: r.log})
	}
	if err != nil {
		return err
	}
	r.onExit(func() {
		if err := r.db.Close(); err != nil {
			r.log.Warn("cannot close the store cleanly", "err", err)
		}
	})
	return nil
}

// etcdProblems names the members of an external etcd that this coordinator can't use.
func (r *run) etcdProblems() (list []problems.Problem) {
	for _, f := range r.db.UnhealthyMembers() {
		list = append(list, problems.Problem{
			Name: problems.EtcdMemberUnhealthy, Subject: f.Member,
			Summary: fmt.Sprintf("the etcd member %s is unhealthy, as seen from %s (%v)", f.Member, r.cfg.Name, f.Cause),
			Remedy:  "check its process, its disk and its network, or correct --etcd-endpoints",
		})
	}
	return list
}

// tolerantCodec decodes a record of an unknown kind as an empty value, if the cluster has several
// coordinators. During a rolling upgrade, a newer coordinator may write such records, and the older
// ones must keep running. A lone coordinator still refuses them.
type tolerantCodec struct {
	etcd.Codec
	hasOthers *atomic.Bool
}

func (c tolerantCodec) Decode(family string, data []byte) (any, error) {
	value, err := c.Codec.Decode(family, data)
	if errors.Is(err, wire.ErrUnknownFamily) && c.hasOthers.Load() {
		return &spec.Blob{}, nil
	}
	return value, err
}

// writeSnapshot writes a consistent copy of the store to out.
func (r *run) writeSnapshot(ctx context.Context, out io.Writer) error {
	settings, _, err := r.clusterSettings()
	if err != nil {
		return err
	}
	generation, err := restore.Generation(r.cache.View())
	if err != nil {
		return err
	}
	h := snapshot.Header{
		Muster: version.Version, Cluster: r.authority.ClusterID(), Generation: generation, Time: time.Now().UTC(), LeaseTTL: settings.LeaseTTL,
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

// watchDisk logs a warning when free space drops below warnFreeBytes, and again whenever the
// remaining space halves.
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

// directoryIdentity returns a string that identifies a data directory. It combines the directory's
// ID, the boot ID and the directory's location on disk. A copy of the directory must get a
// different identity, because two coordinators can run on the original and the copy at the same
// time.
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
	if err := atomicfile.WriteDurable(path, []byte(id+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("write the ID of the data directory: %w", err)
	}
	return id, nil
}
