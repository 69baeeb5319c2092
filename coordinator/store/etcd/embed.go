package etcd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// startTimeout limits how long the embedded etcd may take to become ready.
const startTimeout = 60 * time.Second

// These constants limit the Raft entries in memory. An entry contains one whole write. etcd's
// defaults, 10,000 and 5,000, keep gigabytes of old objects.
const (
	// snapshotEntries is the number of Raft entries between two snapshots. When etcd starts, it
	// loads all entries since the last snapshot.
	snapshotEntries = 100
	// catchUpEntries is the number of entries that stay in memory after a snapshot. A member that
	// is further behind gets the whole database.
	catchUpEntries = 100
)

// tickMs is the interval between the heartbeats of Raft's leader, in milliseconds. electionMs is
// the election timeout: a member starts an election after one to two such timeouts without a
// heartbeat. With etcd's defaults (100 and 1,000 ms), the election alone would use up the time that
// is allowed for replacing a failed leader. With 10 and 100 ms, one slow fsync causes an election.
const tickMs, electionMs = 30, 300

// These constants control fillLog, which repairs a Raft log that is behind the database.
const (
	// fillPause is how long fillLog waits before each check whether the Raft log needs a repair. A
	// healthy etcd starts in at most 0.3 s, so it is ready before the first check.
	fillPause = 500 * time.Millisecond
	// fillBatch is the maximum number of Raft entries to append at a time.
	fillBatch = 1000
)

// Config configures the embedded etcd.
type Config struct {
	// Dir is etcd's data directory. The caller must ensure exclusive access, because a second etcd
	// would block silently on the file lock.
	Dir string
	// QuotaBytes is the size at which the store refuses users' objects. The default is 2 GiB and
	// the minimum is 16 MiB.
	QuotaBytes int64
	// UnsafeNoSync disables fsync. Use it only in tests.
	UnsafeNoSync bool
	// If ListFirst is true, all records are loaded while etcd starts. This speeds up the first call
	// of List for the whole store.
	ListFirst bool
	// Peers lets this etcd member connect to other members. If it is nil, the store can't grow into
	// a cluster.
	Peers *Peers
	Codec Codec
	Log   *slog.Logger

	snapshotEntries uint64 // overrides the constant snapshotEntries, unless it is 0
}

// Peers configures the outgoing connections to other etcd members. Member.Handler serves the
// incoming connections.
type Peers struct {
	// Identity is the path of a PEM file with this member's key and certificate. That file is read
	// again for each connection. CA is the path of a PEM file with the trusted certificates. That
	// file is read only once.
	Identity, CA string
	// ServerName must be in the certificates of the other members.
	ServerName string
	// Several is true if the cluster had other members when this member last ran, or if this member
	// is joining a cluster.
	Several bool
	// Join lists the addresses of all members. It is set only for a new member of an existing
	// cluster. Address is the address of this member.
	Join    []string
	Address string
}

const minQuota = 16 << 20

// DefaultQuota is the default of Config.QuotaBytes.
const DefaultQuota = 2 << 30

// Size returns the size in bytes of the database file in an etcd data directory, or 0 if there is
// none.
func Size(dir string) int64 {
	fi, err := os.Stat(databaseFile(dir))
	if err != nil {
		return 0
	}
	return fi.Size()
}

func databaseFile(dir string) string { return filepath.Join(dir, "member", "snap", "db") }

// HasLog reports whether an etcd data directory has a write-ahead log. Without it, Open creates a
// new member.
func HasLog(dir string) bool { return wal.Exist(filepath.Join(dir, "member", "wal")) }

// configure makes etcd connect to other members.
func (p *Peers) configure(ec *embed.Config) {
	ec.PeerTLSInfo = transport.TLSInfo{CertFile: p.Identity, KeyFile: p.Identity, TrustedCAFile: p.CA, ServerName: p.ServerName}
	// Disable etcd's safety check for membership changes, because it refuses every change for 5 s
	// after a member has connected. Package peers checks instead that a change keeps the quorum.
	ec.StrictReconfigCheck = false
	ec.MaxLearners = store.MaxLearners
	// Each Raft message contains this URL. A member that does not know the sender yet sends its
	// reply there.
	if p.Address != "" {
		ec.AdvertisePeerUrls = []url.URL{{Scheme: "https", Host: p.Address}}
		ec.InitialCluster = ec.InitialClusterFromName(ec.Name)
	}
	if p.Join == nil {
		return
	}
	members := []string{ec.Name + "=" + peerScheme + p.Address}
	for i, address := range p.Join {
		if address != p.Address {
			members = append(members, fmt.Sprintf("%d=%s%s", i, peerScheme, address))
		}
	}
	ec.ClusterState = embed.ClusterStateFlagExisting
	ec.InitialCluster = strings.Join(members, ",")
}

// Open starts an embedded etcd without network listeners and returns a store on it. Closing the
// store stops etcd. If etcd is the only member of its cluster, the store is ready when Open
// returns. In a cluster of several members, the store is ready only when a quorum exists. In that
// case, the caller must call ReclaimIfFull when the store is ready.
func Open(ctx context.Context, cfg Config) (_ *Store, err error) {
	cfg.QuotaBytes = cmp.Or(cfg.QuotaBytes, DefaultQuota)
	if cfg.QuotaBytes < minQuota {
		return nil, fmt.Errorf("store quota: %d bytes, at least %d", cfg.QuotaBytes, minQuota)
	}
	ec := embed.NewConfig()
	ec.Name = "member"
	ec.Dir = cfg.Dir
	ec.ListenPeerUrls, ec.ListenClientUrls = nil, nil
	// etcd requires an advertised URL as its identity, but nothing listens on it. Peers.configure
	// replaces it.
	self := []url.URL{{Scheme: "http", Host: "127.0.0.1:2380"}}
	ec.AdvertisePeerUrls, ec.AdvertiseClientUrls = self, self
	ec.InitialCluster = ec.InitialClusterFromName(ec.Name)
	// Use a random token, so that each new store gets its own cluster and member IDs. With etcd's
	// default token, all stores get the same IDs.
	// A store that was restored from a snapshot would then accept Raft messages from the members of
	// the old cluster.
	ec.InitialClusterToken = rand.Text()
	ec.QuotaBackendBytes = -1 // disables etcd's quota; Store.checkQuota enforces the limit instead
	ec.MaxWalFiles = 0        // etcd keeps all WAL files; reserve.renewWAL deletes the old ones instead
	ec.TickMs, ec.ElectionMs = tickMs, electionMs
	if cfg.Peers != nil {
		cfg.Peers.configure(ec)
	}
	ec.SnapshotCount = cmp.Or(cfg.snapshotEntries, snapshotEntries)
	ec.SnapshotCatchUpEntries = catchUpEntries
	ec.UnsafeNoFsync = cfg.UnsafeNoSync
	stopping := &atomic.Bool{}
	core := zapToSlog{handler: cfg.Log.Handler(), min: zapcore.WarnLevel, stopping: stopping}
	ec.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(core, zap.WithPanicHook(skipSnapshotOnFullDisk{})))
	if err := os.MkdirAll(filepath.Dir(cfg.Dir), 0o700); err != nil {
		return nil, err
	}
	var preloaded *preload
	if cfg.ListFirst && Size(cfg.Dir) > 0 {
		if preloaded, err = readFile(databaseFile(cfg.Dir), cfg.Codec); errors.Is(err, store.ErrDamaged) {
			return nil, err
		}
		if err != nil {
			// Continue without the preloaded records. List then reads the records through etcd.
			cfg.Log.Warn("cannot preload the store's database file", "err", err)
		}
	}
	defer func() {
		if err != nil && preloaded != nil {
			preloaded.stop()
		}
	}()
	space := &reserve{dir: cfg.Dir, log: cfg.Log}
	// After its start, etcd prepares its next WAL segment in the file 0.tmp, so allocate space for
	// that file. On a full disk this can fail, while 1.tmp may still have space from the last run.
	// Then rename 1.tmp to 0.tmp. In a new store, both calls fail, which is harmless.
	if datadir.Allocate(space.walFile("0.tmp"), segmentBytes, datadir.ReserveBytes) != nil {
		_ = os.Rename(space.walFile("1.tmp"), space.walFile("0.tmp"))
	}
	e, err := embed.StartEtcd(ec)
	if errors.Is(err, wal.ErrCRCMismatch) || errors.Is(err, wal.ErrFileNotFound) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("its log is %w: %w", store.ErrDamaged, err)
	}
	if err != nil {
		return nil, fmt.Errorf("start the embedded store in %s: %w", cfg.Dir, err)
	}
	s := newStore(cfg.Codec, cfg.Log)
	s.client = v3client.New(e.Server)
	s.server = e
	s.quota = cfg.QuotaBytes
	s.stopping = stopping
	s.page = embeddedPage
	s.preload = preloaded
	s.reserve = space
	s.startCompacting() // replaces etcd's automatic compaction, which is off by default
	expectsPeers := cfg.Peers != nil && cfg.Peers.Several
	if alone := !expectsPeers && len(e.Server.Cluster().Members()) <= 1; alone {
		if err := awaitReady(ctx, e, preloaded, cfg.Log); err != nil {
			e.Close()
			return nil, fmt.Errorf("start the embedded store in %s: %w", cfg.Dir, err)
		}
		s.ReclaimIfFull(ctx)
	}
	// Look up the backend at each call, because a snapshot from another member replaces it.
	space.databaseBytes = func() int64 { return e.Server.Backend().Size() }
	// If no space can be allocated, the disk is still full, and the last run may have used up most
	// of the reserved space. Set space.written so high that writes of users' objects are refused.
	// The remaining space is then left for deletions.
	if space.renewWAL(datadir.ReserveBytes) != nil {
		space.written = userBytes + 1
	}
	space.renew()
	// When a member learns that it was removed from the cluster, etcd stops by itself and closes
	// its database. A read in this process would then crash (seen with etcd 3.7.5). But etcd first
	// waits for the goroutines that were started with GoAttach. The goroutine below therefore keeps
	// the database open until Store.Close is called.
	s.unused = make(chan struct{})
	e.Server.GoAttach(func() { <-s.unused })
	select {
	case <-s.Member().Removed():
		// etcd was already stopping, so it may not have started the goroutine above.
		return nil, errors.Join(store.ErrRemoved, s.Close())
	default:
		return s, nil
	}
}

// awaitReady waits until a lone member has elected itself.
func awaitReady(ctx context.Context, e *embed.Etcd, preloaded *preload, log *slog.Logger) error {
	if preloaded != nil {
		starting, cancel := context.WithCancel(ctx)
		var filling sync.WaitGroup
		defer filling.Wait()
		defer cancel()
		filling.Go(func() { fillLog(starting, e.Server, preloaded.applied, log) })
	}
	select {
	case <-e.Server.ReadyNotify():
		return nil
	case err := <-e.Err():
		return cmp.Or(err, errors.New("it stopped"))
	case <-time.After(startTimeout):
		return fmt.Errorf("not ready within %v", startTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// fillLog repairs a Raft log that is behind the database. This happens if a disk loses confirmed
// writes. New log entries then get indexes that the database has already applied. etcd skips such
// entries and never answers their requests, so start-up would take minutes. To avoid this, fillLog
// appends no-op entries until the log has caught up.
func fillLog(ctx context.Context, s *etcdserver.EtcdServer, applied uint64, log *slog.Logger) {
	warned := false
	for {
		if !wake.Sleep(ctx, fillPause) {
			return
		}
		end := s.CommittedIndex()
		if s.Leader() == 0 || end >= applied {
			continue
		}
		if !warned {
			warned = true
			log.Warn("the disk has lost the end of the store's write-ahead log: starting from the database", "entries", applied-end)
		}
		var proposing sync.WaitGroup
		// Append enough additional entries to cause a snapshot. A new member then gets the
		// database, and does not replay this incomplete log.
		for range min(applied-end+snapshotEntries, fillBatch) {
			proposing.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, fillPause)
				defer cancel()
				// The key does not exist, so this request only adds a Raft entry.
				_, _ = s.DeleteRange(ctx, &etcdserverpb.DeleteRangeRequest{Key: []byte(root)})
			})
		}
		proposing.Wait()
	}
}

// zapToSlog forwards etcd's zap log to slog.
type zapToSlog struct {
	handler slog.Handler
	min     zapcore.Level
	fields  []zapcore.Field
	// stopping is true during shutdown. Warnings are then suppressed, because they only report
	// canceled requests.
	stopping *atomic.Bool
}

// noise lists the etcd messages that are dropped because they need no action.
var noise = []string{
	"simple token", "storage version", "schema version", "Running http and grpc server on single port", "snapshot file",
	"apply request took too long",
	"bootstrap failed",               // also returned as an error
	"failed to publish local member", // repeated hundreds of times while the WAL is replayed
	"pending configuration changes",  // a slow start postpones the first election, and Raft retries it
	// These repeat many times a second while another member is away. The leader reports that once.
	"prober detected unhealthy status", "dropped internal Raft message", "failed to reach the peer URL", "failed to get version",
	"lost TCP streaming connection", "closed TCP streaming connection", "peer became inactive", "waiting for ReadIndex response",
	"timed out waiting for read index", "failed to send out heartbeat", "failed to find remote peer", "rejected stream from remote peer",
	"rejecting promote learner", "failed to get cluster response", "ignored out-of-date read index", "failed to revoke lease",
	"failed to parse cluster version",
}

// isNoise reports whether a message of etcd's log is in noise. It reads the text, because the
// entries have no codes.
func isNoise(message string) bool {
	return slices.ContainsFunc(noise, func(n string) bool { return strings.Contains(message, n) })
}

func (z zapToSlog) Enabled(l zapcore.Level) bool { return l >= z.min }

func (z zapToSlog) With(fields []zapcore.Field) zapcore.Core {
	z.fields = slices.Concat(z.fields, fields)
	return z
}

func (z zapToSlog) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !z.Enabled(e.Level) {
		return ce
	}
	return ce.AddCore(e, z)
}

func (z zapToSlog) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if e.Level <= zapcore.WarnLevel && z.stopping.Load() {
		return nil
	}
	if isNoise(e.Message) {
		return nil
	}
	level := slog.LevelWarn
	if e.Level >= zapcore.ErrorLevel {
		level = slog.LevelError
	}
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range slices.Concat(z.fields, fields) {
		f.AddTo(enc)
	}
	r := slog.NewRecord(e.Time, level, "etcd: "+e.Message, 0)
	for k, v := range enc.Fields {
		r.AddAttrs(slog.Any(k, v))
	}
	return z.handler.Handle(context.Background(), r)
}

func (z zapToSlog) Sync() error { return nil }
