// Package api implements the gRPC services of muster.v1. It validates and stores the objects that
// users write, serves reads and watches from the store's cache, and relays requests such as logs
// and exec to agents. It does not schedule pods: the leader reacts to the stored objects.
//
// resource.go implements the standard methods for every kind in internal/model/kind, and watch.go
// implements watches. page.go cuts the pages of all lists, and orders.go keeps them sorted. The
// files named after kinds add their special behaviour. errors.go maps Go errors to gRPC statuses.
//
// # ServiceAccounts
//
// Many charts list their pull secrets only in a ServiceAccount. So muster stores ServiceAccounts,
// with imagePullSecrets as their only field. The API stores a pod as the user wrote it, and
// fleet.Pod.InheritPullSecrets adds the secrets each time the pod is sent to an agent. So the order
// of applies does not matter, "muster diff" shows only the user's changes, and agents need not know
// the kind.
//
// Kubernetes copies the secrets when it creates the pod. A pod that is applied before its account
// would then never get them. Copying them in "muster apply" would miss the accounts from other
// applies, and the other clients of the API.
//
// # muster why
//
// Recent probe results can't explain why a container was killed an hour ago. So the agent keeps a
// record of how the last three instances of each container terminated, with up to eight probe
// attempts each. The coordinator builds the explanation (diagnosis.go), because only it knows about
// placement and lost nodes. If the agent does not respond in time, it uses the stored status and
// adds a note. Each time in the explanation comes from the clock of the machine that observed the
// event.
package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// defaultPage is the number of objects per page if a list request sets no page size.
	defaultPage = 500
	// maxPage is the largest number of objects per page of a list response.
	maxPage = 5000
	// maxPageBytes ends a page of large objects early, so that the response fits into gRPC's
	// default message limit of 4 MiB.
	maxPageBytes = 2 << 20
	// maxSelector limits the length of a label selector, in bytes.
	maxSelector = 4 << 10
)

// Config has the cluster settings that the API reports or enforces.
type Config struct {
	Version, ClusterID string
	LeaseTTL           time.Duration
	// Addresses has the coordinator's advertised addresses, under the keys "listen", "http" and
	// "gossip".
	Addresses map[string]string
	// Validation has the validation rules that depend on the coordinator's flags.
	Validation spec.Options
	// ServiceCIDR is the range of cluster IPs. The zero value means servicenet.Default.
	ServiceCIDR netip.Prefix
}

// Sessions sends requests to agents. Package agentapi implements it.
type Sessions interface {
	// Connected reports whether the node has a session.
	Connected(node string) bool
	// Ask sends a request to a node's agent and calls receive for each part of the response.
	Ask(ctx context.Context, node string, ask *agentv1.Ask, receive func(*agentv1.AnswerRequest) error) error
	// Exec sends an interactive request to a node's agent. It works like the Ask method, and also
	// forwards the messages from the input channel to the agent.
	Exec(
		ctx context.Context, node string, ask *agentv1.Ask, input <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error,
	) error
}

// Leader schedules and moves pods. Package leader implements it.
type Leader interface {
	// Frozen returns the reason why failover is frozen, or "" if it is not. Frozen means that the
	// leader moves no pods off lost nodes, because the fault may be its own.
	Frozen() string
	// Resume unfreezes failover and reports whether it was frozen.
	Resume() bool
	// Move moves a pod to another node. If acceptRisk is true, the pod moves even if its old
	// instance may still be running.
	Move(ctx context.Context, pod spec.ObjectName, acceptRisk bool) error
	// Forget removes the binding (the record that puts a pod on a node) of a deleted pod. It does
	// not wait until the pod is known to have stopped.
	Forget(ctx context.Context, pod spec.ObjectName) error
	// ExplainMove returns the reason why a pod fits on no other node, or "" if it can move.
	ExplainMove(pod *fleet.Pod) string
	// Evict starts to move a pod that no Deployment owns. It adds its writes to txn and commits
	// txn.
	Evict(ctx context.Context, pod *fleet.Pod, txn store.Txn) error
	// Explain returns the reason why a pod fits on no node, or "" if it fits.
	Explain(pod *spec.Pod) string
	// ExplainWait returns the reason why a pod is not bound, moved or started although it may fit,
	// or "" if there is none.
	ExplainWait(pod *fleet.Pod) string
	// DryRun returns the node on which a new pod would be placed now. If no node fits, it returns
	// the reason.
	DryRun(pod *spec.Pod) (node, why string)
	// ExplainNodes returns one entry per node. If the pod does not fit on a node, the entry
	// contains the reason.
	ExplainNodes(pod *spec.Pod) []placement.Refusal
	// ColocationWarnings describes the workloads whose ready replicas all share a node, although
	// another node could take one.
	ColocationWarnings() []string
	// DistanceWarning describes the nodes that are too far away, or returns "".
	DistanceWarning() string
}

// Tokens manages join and login tokens. It is backed by trust.Authority.
type Tokens interface {
	Create(ctx context.Context, role musterv1.Role, ttl time.Duration, uses int, labels map[string]string, ephemeral bool) (string, error)
	List(ctx context.Context) ([]*musterv1.Token, error)
	Revoke(ctx context.Context, id string) error
	// Login exchanges a user's token for a certificate. cert and ca are DER-encoded.
	Login(ctx context.Context, id, secret string, csr []byte) (cert, ca []byte, err error)
}

// Deps has the components of the coordinator that the API uses.
type Deps struct {
	Store     store.Store
	Cache     *store.Cache
	Fleet     *fleet.SharedIndex
	Probes    *probes.Table
	Usage     *usage.Table
	Endpoints *endpoints.Table
	Checks    *checks.Checks
	Troubles  *troubles.Table
	Alerter   Alerter
	Sessions  Sessions
	Leader    Leader
	// ResumeRestarts allows the waiting restarts of the Deployment with this UID, and reports
	// whether any were waiting. Restarts wait (are "deferred") because liveness probes may restart
	// only half of a Deployment's pods at a time.
	ResumeRestarts func(uid string) bool
	Tokens         Tokens
	// AgentsReturning reports whether the agents are still reconnecting after a takeover. It may be
	// nil.
	AgentsReturning func() bool
	// PodNetwork describes the pod network. It may be nil.
	PodNetwork func() podnet.Status
	// Problems returns the problems that the rules for alerts read. API.Problems adds to them.
	Problems func(context.Context) []problems.Problem
	// Snapshot writes a snapshot file to out. It is nil if the store does not support snapshots.
	Snapshot func(ctx context.Context, out io.Writer) error
	// SnapshotStatus describes this coordinator's automatic snapshots. The interval is 0 if they
	// are off, and the time is zero if there is none. It may be nil.
	SnapshotStatus func() (interval time.Duration, newest time.Time)
	// Coordinators describes the coordinators, for GetStatus. It may be nil.
	Coordinators func() *musterv1.ListCoordinatorsResponse
	// Capabilities returns what each coordinator can do. It may be nil.
	Capabilities func() []podnet.Coordinator
	// Members returns the gossip members.
	Members func() []membership.Member
	// MemberState returns the current gossip state of one member, or "" if it is unknown.
	MemberState func(name string) membership.State
	Log         *slog.Logger
	Now         func() time.Time
}

// API implements the services of muster.v1. It is safe for concurrent use.
type API struct {
	cfg       Config
	deps      Deps
	allocator *servicenet.Allocator
	// writes lets the concurrent writes of users share a commit.
	writes *store.Batcher
	// freed does the same for the pod CIDRs of nodes that are deleted concurrently.
	freed freedCIDRs
	// snapshotSlots is a semaphore that limits concurrent snapshots.
	snapshotSlots chan struct{}
	// limitedSlot is a semaphore with one slot; see resource.serializeLimited.
	limitedSlot chan struct{}
	// checkQuota covers the limits of targets and of push checks.
	checkQuota, silenceQuota quota
	// versions lets all watches of a kind share the objects that they send, which saves memory.
	versions map[*kind.Kind]*versions
	// watchedTargets does the same for the watches of targets.
	watchedTargets shared[watchedTargetKey, watchedTarget]
	orders         *orders
}

// New returns an API. Call Register to serve it.
func New(cfg Config, deps Deps) *API {
	a := &API{cfg: cfg, deps: deps, allocator: servicenet.New(cfg.ServiceCIDR, deps.Cache), snapshotSlots: make(chan struct{}, maxSnapshots)}
	a.writes = store.NewBatcher(deps.Store)
	a.limitedSlot = make(chan struct{}, 1)
	a.orders = newOrders(deps.Cache)
	a.versions = map[*kind.Kind]*versions{}
	for _, k := range kind.All() {
		a.versions[k] = &versions{}
	}
	return a
}

// Register adds all services of muster.v1 to a gRPC server.
func (a *API) Register(s grpc.ServiceRegistrar) {
	for _, k := range kind.All() {
		switch h := a.handlers(k); k { // these kinds have methods in addition to the standard ones
		case kind.Pod:
			s.RegisterService(k.ServiceDesc(h, musterv1.PodService_ServiceDesc), &podService{API: a})
		case kind.Node:
			s.RegisterService(k.ServiceDesc(h, musterv1.NodeService_ServiceDesc), &nodeService{API: a})
		case kind.Deployment:
			s.RegisterService(k.ServiceDesc(h, musterv1.DeploymentService_ServiceDesc), &deploymentService{API: a})
		case kind.StatefulSet:
			s.RegisterService(k.ServiceDesc(h, musterv1.StatefulSetService_ServiceDesc), &statefulSetService{API: a})
		case kind.DaemonSet:
			s.RegisterService(k.ServiceDesc(h, musterv1.DaemonSetService_ServiceDesc), &daemonSetService{API: a})
		case kind.Check:
			s.RegisterService(k.ServiceDesc(h, musterv1.CheckService_ServiceDesc), &checkService{API: a})
		default:
			s.RegisterService(k.ServiceDesc(h, grpc.ServiceDesc{}), nil)
		}
	}
	musterv1.RegisterAlertServiceServer(s, &alertService{Alerter: a.deps.Alerter, api: a})
	musterv1.RegisterImageServiceServer(s, &imageService{API: a})
	musterv1.RegisterProbeServiceServer(s, &probeService{API: a})
	musterv1.RegisterPlacementServiceServer(s, &placementService{API: a})
	musterv1.RegisterUsageServiceServer(s, &usageService{API: a})
	musterv1.RegisterClusterServiceServer(s, &clusterService{API: a})
}

// handlers returns the implementations of a kind's standard methods, such as Get and List. Kinds
// without a case here get the generic implementations.
func (a *API) handlers(k *kind.Kind) kind.Handlers {
	switch k {
	case kind.Pod:
		s := &podService{API: a}
		r := a.pods()
		return kind.Handlers{Get: s.get, List: s.list, Watch: s.watch, Create: r.create, Update: r.update}
	case kind.Node:
		s := &nodeService{API: a}
		return kind.Handlers{Get: s.get, List: s.list, Watch: s.watch}
	case kind.Event:
		s := &eventService{resource{API: a, kind: k}}
		return kind.Handlers{Get: s.get, List: s.list, Watch: s.watch}
	case kind.Endpoints:
		s := &endpointsService{resource{API: a, kind: k, warn: a.selectorWarning}}
		return kind.Handlers{Get: s.get, List: s.list, Watch: s.watch, Update: s.update, Delete: s.delete}
	case kind.Deployment, kind.StatefulSet, kind.DaemonSet, kind.Job, kind.CronJob:
		return a.workloads(k).handlers()
	case kind.PersistentVolumeClaim:
		return a.claims().handlers()
	case kind.PodDisruptionBudget:
		return a.budgets().handlers()
	case kind.Check:
		return a.checks().handlers()
	case kind.Notice:
		return a.notices().handlers()
	case kind.Silence:
		return a.silenceHandlers()
	case kind.Service:
		return a.services().handlers()
	}
	return (&resource{API: a, kind: k}).handlers()
}

// objectName checks that a request has a name, and applies the default namespace.
func objectName(namespace, name string) (spec.ObjectName, error) {
	if name == "" {
		return spec.ObjectName{}, invalid("name", "required")
	}
	return spec.ObjectName{Namespace: cmp.Or(namespace, "default"), Name: name}, nil
}

func selector(s string) (spec.Selector, error) { return selectorIn("filter.label_selector", s) }

// selectorIn is like selector, for a request that has the selector in another field.
func selectorIn(field, s string) (spec.Selector, error) {
	if len(s) > maxSelector {
		return spec.Selector{}, invalid(field, fmt.Sprintf("%d bytes, at most %d", len(s), maxSelector))
	}
	sel, err := spec.ParseSelector(s)
	if err != nil {
		return spec.Selector{}, invalid(field, err.Error())
	}
	return sel, nil
}

// commit applies the writes in one transaction and returns the new revision. It fails unless the
// record at writes[0].Key still has the given revision.
func (a *API) commit(ctx context.Context, revision int64, writes ...store.Write) (int64, error) {
	return a.commitTxn(ctx, store.Txn{If: []store.Cond{{Key: writes[0].Key, Revision: revision}}, Then: writes})
}

// commitTxn is like commit, with any conditions.
func (a *API) commitTxn(ctx context.Context, txn store.Txn) (int64, error) {
	key := txn.Then[0].Key
	rev, err := a.writes.Commit(ctx, txn)
	if err != nil {
		return 0, fmt.Errorf("write %s: %w", key, err)
	}
	// Wait for the cache, so that clients can read their own writes.
	if err := a.deps.Cache.Wait(ctx, rev); err != nil {
		return 0, fmt.Errorf("write %s: wait for revision %d: %w", key, rev, err)
	}
	return rev, nil
}

// conflictTries is the maximum number of times to try a change that conflicts with other writes.
const conflictTries = 8

// retryOnConflict makes a change and retries it after a write conflict. That is safe only for a
// request that does not depend on a specific revision, such as a deletion.
func retryOnConflict[T any](change func() (T, error)) (result T, err error) {
	for range conflictTries {
		if result, err = change(); !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return result, err
}

// read returns a record's value and revision from the store, or zero values if the record does not
// exist.
func read[T any](ctx context.Context, s store.Store, key store.Key) (T, int64, error) {
	var none T
	rec, err := s.Get(ctx, key)
	if errors.Is(err, store.ErrNotFound) {
		return none, 0, nil
	}
	if err != nil {
		return none, 0, fmt.Errorf("read %s: %w", key, err)
	}
	return rec.Value.(T), rec.Revision, nil
}

func notFound(kind string, name spec.ObjectName) error {
	return fmt.Errorf("%s %s: %w", kind, name, store.ErrNotFound)
}

// checkRevision returns store.ErrConflict if the client's revision (given) is older than the
// revision of the stored record. A client revision of 0 skips the check.
//
// The client's revision may be higher than the record's. An object can consist of several records,
// and clients see the highest of their revisions.
func checkRevision(key store.Key, given, stored int64) error {
	if given != 0 && given < stored {
		return fmt.Errorf("write %s: %w: the stored revision is %d", key, store.ErrConflict, stored)
	}
	return nil
}
