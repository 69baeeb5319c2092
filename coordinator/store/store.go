// Package store defines how the coordinator's state is kept. Store is a transactional key-value
// interface modeled on etcd. Cache mirrors the whole store in memory and serves reads from
// immutable Views.
//
// Keys are grouped into families, each with one value type and a designated writer. Writes are
// conditional on the revisions that the writer has read. The subpackages etcd and memory implement
// Store, and storetest is their conformance suite.
package store

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Errors returned by a Store. They may be wrapped.
var (
	ErrNotFound = errors.New("not found")
	// ErrConflict means that a condition failed and nothing was written. Read again before
	// retrying.
	ErrConflict = errors.New("revision changed")
	// ErrUnknown means that the store did not respond, so the write may or may not have been
	// applied.
	ErrUnknown = errors.New("outcome unknown")
	// ErrCompacted means that the requested history is no longer available. List the store again.
	ErrCompacted = errors.New("revision compacted")
	// ErrTooLarge means that a record or a transaction is over the limit.
	ErrTooLarge = errors.New("too large")
	// ErrFull means that the storage quota or the disk space is exhausted. Reads and deletes still
	// work.
	ErrFull = errors.New("store is full")
	// ErrDamaged means that stored data is corrupt. Retrying does not help.
	ErrDamaged = errors.New("damaged")
	// ErrTooNew means that a newer version of muster has written a record that this version can't
	// read. Retrying does not help.
	ErrTooNew = errors.New("written by a newer version of muster")
	// ErrClosed means that the store was closed.
	ErrClosed = errors.New("store closed")
	// ErrRemoved means that this coordinator was removed from its cluster. Retrying does not help.
	ErrRemoved = errors.New("this coordinator was removed from the cluster")
)

// MaxLearners limits the learners (members without a vote) of a replicated store. It is 2, so that
// two new members can join a single member at the same time.
const MaxLearners = 2

// These limits apply to one call of Commit or CommitEach. In the constants' names, "Round" means
// one such call.
const (
	// MaxOps limits the number of writes in one transaction. It also limits the number of
	// transactions in one call of CommitEach.
	MaxOps = 120
	// MaxRoundOps is etcd's default for --max-txn-ops. In a commit of n transactions, each
	// transaction may have at most MaxRoundOps-n writes and at most MaxRoundOps-n conditions.
	MaxRoundOps = 128
	// MaxValueBytes limits the size of one encoded record.
	MaxValueBytes = 1 << 20
	// MaxRoundBytes limits the total size of the records in one call of Commit or CommitEach. If a
	// batch fails with ErrTooLarge, the caller must split the batch.
	MaxRoundBytes = 5 << 18
)

// Family is a group of keys with the same prefix and the same type of value.
type Family string

// The groups of keys in the store. Each comment gives the type of the values and who writes them.
const (
	Pods         Family = "pods"        // *spec.Pod, written by the user and the leader
	Bindings     Family = "bindings"    // *spec.Binding, written by the leader
	Stops        Family = "stops"       // *spec.Stop, written by the leader
	PodStatuses  Family = "podstatus"   // *spec.ReportedStatus, written by the pod's agent
	Probes       Family = "probes"      // *spec.ProbeRecord, written by the pod's agent
	Nodes        Family = "nodes"       // *spec.Node, written by the user
	NodeInfo     Family = "nodeinfo"    // *spec.NodeInfo, written by the agent
	NodeStatus   Family = "nodestatus"  // *spec.NodeStatus, written by the leader
	NodeLeases   Family = "nodelease"   // *spec.NodeLease, written by package lease, and by the leader to stop renewals
	NodeNetworks Family = "nodenetwork" // *spec.NodeNetwork, written by the leader
	Deployments  Family = "deployments" // *spec.Deployment, written by the user; the status is in DeployState
	DeployState  Family = "deploystate" // *spec.DeploymentStatus, written by the leader
	Services     Family = "services"    // *spec.Service, written by the user
	Endpoints    Family = "endpoints"   // *spec.Endpoints, written by the user
	ConfigMaps   Family = "configmaps"  // *spec.ConfigMap, written by the user
	Secrets      Family = "secrets"     // *spec.Secret, written by the user and stored encrypted
	// DeployRevisions have names of the form NAME@HASH. NAME is the Deployment's name, and HASH is
	// the hash of the pod template.
	DeployRevisions      Family = "deployrevisions"      // *spec.ControllerRevision, written by the leader; limited by revisionHistoryLimit
	StatefulSets         Family = "statefulsets"         // *spec.StatefulSet, written by the user
	StatefulSetState     Family = "statefulsetstate"     // *spec.StatefulSetStatus, written by the leader
	StatefulSetRevisions Family = "statefulsetrevisions" // like DeployRevisions
	DaemonSets           Family = "daemonsets"           // *spec.DaemonSet, written by the user
	DaemonSetState       Family = "daemonsetstate"       // *spec.DaemonSetStatus, written by the leader
	DaemonSetRevisions   Family = "daemonsetrevisions"   // like DeployRevisions
	Jobs                 Family = "jobs"                 // *spec.Job, written by the user and the leader
	JobState             Family = "jobstate"             // *spec.JobStatus, written by the leader
	CronJobs             Family = "cronjobs"             // *spec.CronJob, written by the user
	CronJobState         Family = "cronjobstate"         // *spec.CronJobStatus, written by the leader
	Claims               Family = "claims"               // *spec.PersistentVolumeClaim, written by the user and the leader
	Volumes              Family = "volumes"              // *spec.PersistentVolume, written by the leader; see VolumeKey
	Budgets              Family = "budgets"              // *spec.PodDisruptionBudget, written by the user
	ServiceAccounts      Family = "serviceaccounts"      // *spec.ServiceAccount, written by the user
	BudgetStates         Family = "budgetstate"          // *spec.BudgetState, written when pods are evicted
	Checks               Family = "checks"               // *check.Check, written by the user
	Notices              Family = "notices"              // *check.Notice, written by the user
	Silences             Family = "silences"             // *silence.Silence, written by the user, and deleted when it ends
	Alerts               Family = "alerts"               // *spec.Blob, written by package alert
	CheckStates          Family = "checkstate"           // *check.TargetRecord, written by package checks
	CheckSeries          Family = "checkseries"          // *spec.Blob, latencies, or a check's past months, written by package checks
	Events               Family = "events"               // *spec.Event, written by agents and the coordinator; kept for 1 h
	Failovers            Family = "failovers"            // *spec.Failover, written by the leader; the last 1,000 are kept
	Leader               Family = "leader"               // *spec.Leadership, written by package election
	Config               Family = "config"               // *spec.Blob (such as the CA, tokens and gossip key), written by the coordinator
)

// Key identifies a record. Namespace is empty for cluster-wide records. No part may contain a
// slash.
type Key struct {
	Family          Family
	Namespace, Name string
}

// Key returns the key of an object's record in the family.
func (f Family) Key(n spec.ObjectName) Key { return Key{f, n.Namespace, n.Name} }

// String returns the key's path relative to the store's root, such as "pods/default/web".
func (k Key) String() string {
	if k.Namespace == "" {
		return string(k.Family) + "/" + k.Name
	}
	return string(k.Family) + "/" + k.Namespace + "/" + k.Name
}

// ObjectName returns the namespace and name of the key.
func (k Key) ObjectName() spec.ObjectName {
	return spec.ObjectName{Namespace: k.Namespace, Name: k.Name}
}

// KeyOf returns the key of an object that a workload creates. It panics for other kinds.
func KeyOf(o spec.Object) Key {
	switch o := o.(type) {
	case *spec.PersistentVolumeClaim:
		return ClaimKey(o.Key())
	case *spec.Job:
		return Key{Jobs, o.Namespace, o.Name}
	}
	return PodKey(o.(*spec.Pod).Key())
}

// ClaimKey returns the key of a PersistentVolumeClaim.
func ClaimKey(n spec.ObjectName) Key { return Key{Claims, n.Namespace, n.Name} }

// VolumeKey returns the key of the PersistentVolume for the PersistentVolumeClaim with the given
// UID. That record says where the data is.
func VolumeKey(uid string) Key { return Key{Family: Volumes, Name: uid} }

// PodKey, BindingKey, StopKey, StatusKey and ProbesKey return the keys of a pod's records.
func PodKey(n spec.ObjectName) Key     { return Key{Pods, n.Namespace, n.Name} }
func BindingKey(n spec.ObjectName) Key { return Key{Bindings, n.Namespace, n.Name} }
func StopKey(n spec.ObjectName) Key    { return Key{Stops, n.Namespace, n.Name} }
func StatusKey(n spec.ObjectName) Key  { return Key{PodStatuses, n.Namespace, n.Name} }
func ProbesKey(n spec.ObjectName) Key  { return Key{Probes, n.Namespace, n.Name} }

// OldBindingKey returns the key of an old binding. A binding is the record that puts a pod on a
// node, and its epoch is the revision at which it was written. An old binding was replaced or
// deleted while the pod's processes may still have been running. Its record is kept until those
// processes have certainly exited.
func OldBindingKey(n spec.ObjectName, epoch int64) Key {
	return Key{Bindings, n.Namespace, n.Name + "@" + strconv.FormatInt(epoch, 10)}
}

// OldBinding is the inverse of OldBindingKey. ok is false for all other keys.
func (k Key) OldBinding() (pod spec.ObjectName, epoch int64, ok bool) {
	name, number, ok := strings.Cut(k.Name, "@")
	if !ok || k.Family != Bindings {
		return pod, 0, false
	}
	epoch, err := strconv.ParseInt(number, 10, 64)
	return spec.ObjectName{Namespace: k.Namespace, Name: name}, epoch, err == nil
}

const departurePrefix = "departure-"

// DepartureKey returns the key of the record that a pod has left a failed node. It is in Config,
// because older coordinators refuse a store with an unknown family.
func DepartureKey(uid string, epoch int64) Key {
	return Key{Family: Config, Name: departurePrefix + uid + "@" + strconv.FormatInt(epoch, 10)}
}

// IsDeparture reports whether DepartureKey has made the key.
func (k Key) IsDeparture() bool {
	return k.Family == Config && strings.HasPrefix(k.Name, departurePrefix)
}

const troublesPrefix = "troubles-"

// TroublesKey returns the key of the troubles and outages of the workload with the given UID. It is
// in Config for the same reason as DepartureKey.
func TroublesKey(uid string) Key { return Key{Family: Config, Name: troublesPrefix + uid} }

// Troubles is the inverse of TroublesKey. ok is false for all other keys.
func (k Key) Troubles() (uid string, ok bool) {
	uid, ok = strings.CutPrefix(k.Name, troublesPrefix)
	return uid, ok && k.Family == Config
}

// Value is the content of a record. Its Go type depends on Key.Family. It must not be modified
// after it was written or read.
type Value any

// Record is a value with its key and revisions.
type Record struct {
	Key   Key
	Value Value
	// Revision is the store revision of the last write.
	Revision int64
	// Created is the revision at which the key was created.
	Created int64
}

// Cond is a precondition of a transaction.
type Cond struct {
	Key Key
	// Revision is the revision that the key must have; 0 means that it must be absent.
	Revision int64
}

// Write is one put or delete.
type Write struct {
	Key Key
	// Value is nil for a delete. Deleting an absent key succeeds.
	Value Value
	// Lease ties the key to an etcd lease; 0 means none.
	Lease LeaseID
}

// Txn is an atomic transaction. Its writes are applied only if all conditions are true.
type Txn struct {
	If   []Cond
	Then []Write
}

// Swap returns a transaction that sets the key k to v. The transaction succeeds only if k still has
// the given revision and all extra conditions are true. If v is nil, the key is deleted.
func Swap(k Key, revision int64, v Value, extra ...Cond) Txn {
	return Txn{If: append([]Cond{{k, revision}}, extra...), Then: []Write{{Key: k, Value: v}}}
}

// LeaseID identifies an etcd lease. When the lease expires, the keys that are attached to it are
// deleted. These leases are unrelated to node leases.
type LeaseID int64

// Store is a transactional key-value store. Implementations are safe for concurrent use.
type Store interface {
	// Get is a linearizable read of one record. It returns ErrNotFound if the record does not
	// exist.
	Get(ctx context.Context, k Key) (Record, error)
	// List reads all records of the given families at one revision. If no family is given, it reads
	// the whole store.
	List(ctx context.Context, families ...Family) (recs []Record, revision int64, err error)
	// Commit applies the transaction and returns its revision. If a condition is false, it returns
	// ErrConflict and the store's current revision. After ErrUnknown, the transaction may or may
	// not have been applied.
	Commit(ctx context.Context, t Txn) (revision int64, err error)
	// CommitEach applies independent transactions in one request. All conditions are evaluated
	// before any write, and no key may be written twice. The slice errs contains nil or ErrConflict
	// for each transaction. If err is ErrUnknown, the writes may have been applied. If err is any
	// other error, nothing was written.
	CommitEach(ctx context.Context, ts []Txn) (revision int64, errs []error, err error)
	// Watch delivers all changes after the given revision, in order. The changes of one revision
	// always arrive in the same batch.
	// The watch runs until it fails or ctx is canceled.
	Watch(ctx context.Context, after int64) Watch
	// Progress asks each watch to send an empty batch with the current revision. Without this, a
	// watch would not notice when other applications on the same etcd raise the revision. The
	// request is asynchronous and best effort.
	Progress(ctx context.Context) error
	// Grant creates an etcd lease. ttl is rounded up to whole seconds, with a minimum of 2 s.
	Grant(ctx context.Context, ttl time.Duration) (LeaseID, error)
	// KeepAlive renews an etcd lease once. It returns ErrNotFound if the lease has expired.
	KeepAlive(ctx context.Context, id LeaseID) error
	// Revoke ends an etcd lease and deletes its keys.
	Revoke(ctx context.Context, id LeaseID) error
	// Writable returns nil if the store accepts writes, and otherwise the reason, such as ErrFull.
	// It takes at most 2 s.
	Writable(ctx context.Context) error
	// Close releases the store. Watches and calls in flight fail with ErrClosed.
	Close() error
}

// Watch is a running watch.
type Watch interface {
	// C delivers changes until it is closed.
	C() <-chan Changes
	// Err returns why C was closed, or nil if the context was canceled.
	Err() error
}

// Feed is the implementation of Watch that all stores use. A store sends changes to Out, and calls
// End when the watch is over.
type Feed struct {
	Out chan Changes
	err atomic.Pointer[error]
}

// C implements Watch.
func (f *Feed) C() <-chan Changes { return f.Out }

// Err implements Watch.
func (f *Feed) Err() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}

// End records the result of the watch and closes Out.
func (f *Feed) End(err error) {
	f.err.Store(&err)
	close(f.Out)
}

// Changes is a batch of changes from one or more revisions. A revision is never split across
// batches.
type Changes struct {
	// Revision is the latest revision in the batch.
	Revision int64
	Changes  []Change
	// Time is the time.Now at which readers could see the changes. Only the subscriptions of
	// Cache.SubscribeTo and Cache.SubscribeAfter get it.
	Time time.Time
}

// Change is one put or delete.
type Change struct {
	Key Key
	// Record is nil for a delete. It is always nil in the changes from Cache.SubscribeTo and
	// Cache.SubscribeAfter.
	Record   *Record
	Revision int64
	// Size is the encoded size of the record in bytes, or 0 if it is unknown.
	Size int
}
